"""Runs a test's coroutine with an asyncio client in a namespace of its own and checks that nothing stays held."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import uvloop

import lessor
from lessor.actors.embedded import Embedded

Client = lessor.aio.Client
Body = Callable[[Client], Coroutine[Any, Any, None]]

TIMEOUT_S = 50.0


LOOPS = {"asyncio": asyncio.SelectorEventLoop, "uvloop": uvloop.new_event_loop}


async def until(condition: Callable[[], Awaitable[Any]], description: str) -> None:
    """Poll until the condition holds."""
    async with asyncio.timeout(TIMEOUT_S):
        while not await condition():
            pass
    assert description


def run_with_client(node: Embedded, namespace: str, body: Body) -> None:
    """Run a body with a client; afterwards nothing may be held or waiting in its namespace."""

    async def main() -> None:
        async with asyncio.timeout(TIMEOUT_S):
            async with lessor.aio.connect(node.endpoints, namespace) as client:
                await body(client)

    asyncio.run(main(), debug=True)
    with lessor.connect(node.endpoints, namespace) as observer:
        assert observer.leases() == [], "nothing held and nobody waiting"
    assert node.failure is None
