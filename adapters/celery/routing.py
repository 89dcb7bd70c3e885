"""Shows a message to the adapter once every base class and the application's `send_task` have added their headers.

Celery routes a message just before it builds it. A signal would be too late, because it cannot stop the sending, and
the result backend has already been told.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


class _Router:
    def __init__(self, router: Any, on_routed: Callable[[dict[str, Any]], None]) -> None:
        self._router = router
        self.on_routed: Callable[[dict[str, Any]], None] | None = on_routed

    def route(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        routed: dict[str, Any] = self._router.route(*args, **kwargs)
        on_routed, self.on_routed = self.on_routed, None
        if on_routed is not None:
            on_routed(routed)
        return routed


@contextmanager
def intercepting(router: Any, on_routed: Callable[[dict[str, Any]], None]) -> Iterator[object]:
    """Yield a router that passes the options of its first message to `on_routed`, which may change them or raise."""
    interceptor = _Router(router, on_routed)
    try:
        yield interceptor
    finally:
        interceptor.on_routed = None  # a base class may have put off the sending, and nobody would catch a duplicate
