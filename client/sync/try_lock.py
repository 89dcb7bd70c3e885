# Generated from client/aio/try_lock.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A context manager that yields None if its lock is taken."""

from types import TracebackType
from typing import TYPE_CHECKING, NoReturn

from ..errors import AcquireTimeout, BadRequest, LockMisused, is_caused_by_nesting
from ..resources import check_not_lock
from ..runtime.with_statement import ExitDescriptor, WithStatement
from ..shared.nesting_warnings import warn_about_nesting
from ..shared.wrong_api import BlockingOnly
from .lease import Lease
from .lock import Lock


def reject_name_function(name: object) -> None:
    """Raise BadRequest for `@try_lock` and for a name that is a function, which only a decorator could call."""
    if callable(name):
        check_not_lock(name)
        raise BadRequest("try_lock is not a decorator; pass the name itself, or use lessor.singleton")


class TryLock(BlockingOnly):
    """One attempt to take a lock. It cannot be reused, so a skipped block can never release another block's lease."""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock
        self._statement = WithStatement()
        self._entry_permit = [None]  # only one caller can take it, because `list.pop` is atomic

    def __bool__(self) -> bool:
        """Reject `if try_lock(...):`, whose body would run without the lock."""
        raise LockMisused("try_lock acquires nothing by itself; enter it in a `with` block, and test its lease")

    def __call__(self, *_: object) -> NoReturn:
        raise BadRequest("try_lock is not a decorator; to skip a whole function, use lessor.singleton")

    def __enter__(self) -> Lease | None:
        statement, call_site = WithStatement.current()
        try:
            self._entry_permit.pop()
        except IndexError:
            raise LockMisused("this try_lock has already been used; call try_lock again for each block") from None
        self._statement.manual = statement.manual
        try:
            return self._lock._enter_statement(self._statement, call_site)
        except AcquireTimeout as error:
            if error.indefinite:  # the service did not respond, so the lock may be free
                raise
            self._statement.entry = None
            if is_caused_by_nesting(error):  # the block will assume that another caller is doing its work
                path = self._lock._options.resources[0].path
                warn_about_nesting("try_lock", path, f"try_lock got no lease, because {error}")
            return None

    if TYPE_CHECKING:

        def __exit__(
            self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
        ) -> None: ...

    else:
        __exit__ = ExitDescriptor()  # only to tell a statement from a direct call

    def _exit_statement(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        **_: object,
    ) -> None:
        if self._statement.entry is not None:
            self._lock._exit_statement(exc_type, error, traceback, self._statement)
