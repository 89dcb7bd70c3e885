"""Shows a message to the adapter once every base class and the application's `send_task` have added their headers.

Celery routes a message just before it builds it. A signal would be too late, because it cannot stop the sending, and
the result backend has already been told.
"""

from collections.abc import Callable
from typing import Any, Self


class Interceptor:
    """A router that passes the options of its first message to `on_routed`, which may change them or raise."""

    def __init__(self, router: Any, on_routed: Callable[[dict[str, Any]], None]) -> None:
        self._router = router
        self._on_routed: Callable[[dict[str, Any]], None] | None = on_routed
        self.has_routed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._on_routed = None  # a base class may have put off the sending, and nobody would catch a duplicate

    def route(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        routed: dict[str, Any] = self._router.route(*args, **kwargs)
        if self._on_routed is not None and not self.has_routed:
            self.has_routed = True
            self._on_routed(routed)
        return routed
