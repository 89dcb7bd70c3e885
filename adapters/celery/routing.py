"""Shows a message to the adapter once every base class and the application's `send_task` have added their headers.

Celery routes a message just before it builds it. A signal would be too late, because it cannot stop the sending, and
the result backend has already been told.
"""

from collections.abc import Callable
from typing import Any, Self


class Interceptor:
    """A router that passes the options of its first message to `on_routed`, which may change them or raise.

    It does so only inside its block, because nobody would catch the exception later. It calls `on_missed` instead
    if its first message comes after that.
    """

    def __init__(self, router: Any, on_routed: Callable[[dict[str, Any]], None], on_missed: Callable[[], None]) -> None:
        self._router = router
        self._on_routed: Callable[[dict[str, Any]], None] | None = on_routed
        self._on_missed = on_missed
        self.has_routed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._on_routed = None

    def route(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        routed: dict[str, Any] = self._router.route(*args, **kwargs)
        if not self.has_routed:
            if on_routed := self._on_routed:
                self.has_routed = True
                on_routed(routed)
            if self._on_routed is None:  # in another thread, the block may also have ended meanwhile
                self._on_missed()
        return routed
