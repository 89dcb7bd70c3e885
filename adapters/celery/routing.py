"""Shows a message to the adapter once every base class and the application's `send_task` have added their headers.

Celery routes a message just before it builds it. A signal would be too late, because it cannot stop the sending, and
the result backend has already been told.
"""

from collections.abc import Callable
from typing import Any, Self

from celery import Task

type Publish = Callable[..., Any]
"""Sends one message, given the option `router`."""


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
        self.send_late: Callable[[Publish], Any] | None = None
        """Set this if a base class has put off the sending, to be given the message when its time has come."""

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


class _LastBase(Task):
    """Comes just before `Task`, where it gets the calls that other base classes have put off, as until a commit."""

    def apply_async(self, *args: Any, **options: Any) -> Any:
        apply_async, interceptor = super().apply_async, options.get("router")
        if isinstance(interceptor, Interceptor) and interceptor.send_late is not None:
            return interceptor.send_late(lambda router: apply_async(*args, **options | {"router": router}))
        return apply_async(*args, **options)


def add_last_base(cls: type, after: type) -> None:
    """Give a task's class that base, if a class that follows `after` could put off the sending.

    Inheriting it would not do, since Python would then put it ahead of those classes. A metaclass could move it, but
    would conflict with theirs.
    """
    order = cls.__mro__
    later = order[order.index(after) + 1 : order.index(Task)]
    if any("apply_async" in vars(each) for each in later) and later[-1] is not _LastBase:
        earlier = [base for base in cls.__bases__ if order.index(base) < order.index(Task)]
        cls.__bases__ = (*earlier, _LastBase, *cls.__bases__[len(earlier) :])
