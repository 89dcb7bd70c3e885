"""An answer that is looked up once for everybody who asks at about the same time."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

FRESH_S: Final = 1.0
"""For how long the same answer is given: each costs the nodes some time, and every open dashboard asks."""


class Fresh:
    """Keeps the latest answer for a moment."""

    def __init__(self, look_up: Callable[[], Awaitable[dict[str, Any]]]) -> None:
        """Start without an answer."""
        self._look_up = look_up
        self._looking = asyncio.Lock()
        self._answer: dict[str, Any] = {}
        self._until = 0.0

    async def get(self) -> dict[str, Any]:
        """Return the answer of now, or of a moment ago."""
        loop = asyncio.get_running_loop()
        async with self._looking:
            if loop.time() >= self._until:
                self._answer = await self._look_up()
                self._until = loop.time() + FRESH_S
            return self._answer
