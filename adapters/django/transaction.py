"""An atomic block that holds a lock until the outermost transaction ends."""

import functools
import inspect
import weakref
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from types import TracebackType
from typing import Any, Final, ParamSpec, TypeVar

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from ...client.durations import Duration
from ...client.errors import BadRequest
from ...client.resources import ResourceSpec
from ...client.shared.acquire_options import parse_acquire_options
from ...client.shared.functions import check_decorated, ensure_finished
from ...client.shared.name_function import NameFunction
from ...client.sync.default_client import DEFAULT_CLIENT
from ...client.sync.lease import Lease
from ...client.sync.task_id import current_task_id
from ..transactions import TransactionLeases, exclusive_resources, fence
from .connection import DbApiConnection, guard_for

P = ParamSpec("P")
R = TypeVar("R")

_ENDS_TRANSACTION: Final = ("commit", "rollback", "close")
_ENDS_SAVEPOINT: Final = ("savepoint_commit", "savepoint_rollback")


def locked_transaction(
    name: ResourceSpec | Callable[..., ResourceSpec],
    *,
    using: str | None = None,
    ttl: Duration | None = 30.0,
    timeout: Duration | None = None,
) -> "LockedTransaction":
    """Like `django.db.transaction.atomic`, but also hold a lock until the outermost transaction has ended.

    Use it in a `with` statement, which returns the lease, or as a decorator. Read the data that the lock protects
    inside the block. If the lease is lost before the block ends, the block is rolled back and raises LeaseLost.

    Args:
        name: a name, a path, or a list of `lessor.write(...)`. All writers of the data must use the same name. In a
            decorator, this may be a function that takes some or all of the decorated function's arguments.
        using: the alias of the database that the lock protects. For several databases, nest one block for each.
        ttl: see `Client.acquire`.
        timeout: how long to wait for the lock. None waits forever.

    Raises:
        AcquireTimeout, Unavailable: see `Client.acquire`.
        GuardBusy, StaleSnapshot, StaleToken, LeaseLost: retry the outermost transaction from the start.
        BadRequest: an argument is invalid, or the fence table does not exist.
    """
    resources = "x" if callable(name) else exclusive_resources(name)
    parse_acquire_options(resources, ttl, timeout, allow_async=False)  # so that invalid arguments fail here
    return LockedTransaction(name if callable(name) else resources, using or DEFAULT_DB_ALIAS, ttl, timeout)


class LockedTransaction:
    """The result of `locked_transaction`. Like `atomic`, it can be reused, nested and shared between threads."""

    def __init__(
        self, name: ResourceSpec | Callable[..., ResourceSpec], using: str, ttl: Duration | None, wait: Duration | None
    ) -> None:
        self._name = name
        self._options = (using, ttl, wait)
        self._blocks: dict[int, list[AbstractContextManager[Lease]]] = {}

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        if inspect.iscoroutinefunction(function):
            raise BadRequest(
                "Django's transactions are not asynchronous; decorate a plain function, and call it with sync_to_async"
            )
        check_decorated(function, allow_async=False)
        name_of = NameFunction(self._name, function) if callable(self._name) else self._name
        options = self._options

        @functools.wraps(function)
        def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
            with _block(name_of(args, kwargs) if callable(name_of) else name_of, *options):
                return ensure_finished(function, function(*args, **kwargs))

        return wrapper

    def __enter__(self) -> Lease:
        if callable(self._name):
            raise BadRequest("a lock whose name is a function can only be used as a decorator; pass the name itself")
        block = _block(self._name, *self._options)
        lease = block.__enter__()
        self._blocks.setdefault(current_task_id(), []).append(block)
        return lease

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        blocks = self._blocks[current_task_id()]
        block = blocks.pop()
        if not blocks:
            del self._blocks[current_task_id()]
        block.__exit__(exc_type, error, traceback)


@contextmanager
def _block(name: ResourceSpec, using: str, ttl: Duration | None, wait: Duration | None) -> Iterator[Lease]:
    resources, connection = exclusive_resources(name), connections[using]
    connection.ensure_connection()  # in an event loop, this raises before the wait for the lock can block it
    guard = guard_for(connection)
    # Each thread has its own connection objects. The default one keeps the leases for all its databases.
    leases: TransactionLeases[Lease] = vars(connections[DEFAULT_DB_ALIAS]).setdefault("_lessor", TransactionLeases())
    _release_after_transactions(connection, leases)
    missing = leases.find_missing(resources)
    acquired = DEFAULT_CLIENT.get().acquire(missing, ttl, timeout=wait) if missing else None
    setup = f'add "lessor.adapters.django" to INSTALLED_APPS, and run: manage.py migrate --database {using}'
    with ExitStack() as stack:
        with leases.sharing(id(connection), resources, acquired) as pairs:
            stack.enter_context(transaction.atomic(using))
            for resource, lease in pairs:
                fence(guard, DbApiConnection(connection), resource, lease, setup=setup)
        yield pairs[0][1] if acquired is None else acquired
        for _, lease in pairs:
            lease.check()


def _release_after_transactions(connection: Any, leases: TransactionLeases[Lease]) -> None:
    """Wrap the methods that end a transaction. `on_commit` would not do: it has no counterpart for rollbacks."""
    if vars(connection).get("_lessor_wrapped"):
        return
    key = id(connection)

    def wrap(name: str) -> Callable[..., None]:
        method = getattr(connection, name)

        def wrapper(*args: Any, **kwargs: Any) -> None:
            try:
                method(*args, **kwargs)
            except BaseException:
                if name == "close":  # after the others, Django goes on to roll back or close
                    leases.end(key, Lease.release)
                raise
            # A TestCase runs inside atomic blocks that never commit, so there the outermost block is a savepoint.
            blocks = connection.atomic_blocks
            if name in _ENDS_TRANSACTION or (blocks and all(block._from_testcase for block in blocks)):  # noqa: SLF001
                leases.end(key, Lease.release)

        return wrapper

    vars(connection).update({name: wrap(name) for name in _ENDS_TRANSACTION + _ENDS_SAVEPOINT}, _lessor_wrapped=True)
    # A thread can exit in the middle of a transaction if autocommit is off.
    weakref.finalize(connection, leases.end, key, lambda lease: lease.release(wait=False))
