"""An atomic block that holds a lock until the outermost transaction ends."""

import functools
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from types import TracebackType
from typing import Any, NamedTuple, cast

from asgiref.sync import sync_to_async
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, transaction

from ...client.aio.lease import Lease as AsyncLease
from ...client.durations import Duration
from ...client.errors import BadRequest
from ...client.resources import ResourceSpec
from ...client.runtime.process import Finalizer
from ...client.shared.acquire_options import NO_NAME, parse_acquire_options
from ...client.shared.decorators.functions import ensure_finished, is_coroutine_function, prepare_decorator
from ...client.shared.lease import BaseLease
from ...client.shared.marks.transactions import report_transaction
from ...client.sync import default_client
from ...client.sync.lease import Lease
from ...client.sync.task_id import current_task_id
from ...core.wire.resources import Resource
from ...fencing.driver_errors import translate_contention
from ..borrowed_leases import advising_to_borrow
from ..fences import Fences
from ..self_waits import OpenTransaction
from ..transactions import TransactionLeases, exclusive_resources
from .connection import DbApiConnection, guard_for
from .detours import bypass_replicas, bypassing_query_cache, refusing_other_databases
from .internals import WRAPPED_METHODS, check_internals, in_transaction, incompatible, only_test_case_is_open
from .pooler import detect_pooler, reserve_server


def locked_transaction(
    name: ResourceSpec | Lease | AsyncLease | Callable[..., ResourceSpec | Lease | AsyncLease],
    *,
    using: str | None = None,
    ttl: Duration | None = 30.0,
    timeout: Duration | None = None,
    savepoint: bool = True,
    durable: bool = False,
) -> LockedTransaction:
    """Like `django.db.transaction.atomic`, but also hold a lock until the outermost transaction has ended.

    Use it in a `with` statement, which returns the lease, or as a decorator. Read the data that the lock protects
    inside the block. If the lease is lost before the block ends, the block is rolled back and raises LeaseLost.

    Given an exclusive lease instead of a name, this fences the transaction with it, and neither acquires nor releases
    it, so `ttl` and `timeout` do not apply. The outermost transaction must commit while the lease is held and
    exclusive. A takeover by ticket keeps the token, and so is not fenced. MariaDB and MySQL refuse a lease.

    `on_commit` callbacks run after the release. A transaction may lock a name again, or a child after its parent.
    Nested blocks for several databases share the lease, but commit separately, and each only once.

    The ORM refuses a write to another database whose transaction began before the block, as under ATOMIC_REQUESTS.
    Pass that database as `using`, or nest a block for it. Other writes to another database commit within the block, but
    are not fenced. A model that the routers write to the locked database is also read from there, unless the query says
    `.using(...)`.

    In SQLite's IMMEDIATE mode, do not put this inside `atomic`, and exempt views that lock from ATOMIC_REQUESTS. The
    outer transaction would hold SQLite's write lock during the wait, so the lock's holder could not write.

    On PostgreSQL behind PgBouncer, and on first use in a process, the wait for the lock is inside the transaction. For
    other differences between databases, see `lessor.adapters.sqlalchemy.lock_transaction`.

    Args:
        name: a name, a path, a list of `lessor.write(...)`, or a lease. All writers of the data must use the same name.
            In a decorator, this may be a function that takes some or all of the decorated function's arguments.
        using: the alias of the database that the lock protects. For several databases, nest one block for each.
        ttl: see `Client.acquire`.
        timeout: how long to wait for the lock. None waits forever.
        savepoint: as in `atomic`.
        durable: as in `atomic`. It ensures that the block commits when it ends.

    Raises:
        AcquireTimeout, Unavailable: see `Client.acquire`.
        GuardBusy, StaleSnapshot, StaleToken, LeaseLost: retry the outermost transaction from the start.
        LockMisused: the block would wait for another open transaction of its own caller, or writes to another database
            whose transaction began earlier.
        BadRequest: an argument is invalid, or the fence table does not exist.

    Warns:
        RuntimeWarning: the result is dropped without having been used, so nothing was locked.

    Example:
        ```python
        @locked_transaction(lambda account_id: ("account", account_id), timeout=2)
        def deposit(account_id, amount):
            account = Account.objects.get(pk=account_id)
            account.balance += amount
            account.save()
        ```
    """
    target = name if callable(name) or isinstance(name, BaseLease) else exclusive_resources(name)
    # Invalid arguments must fail here, not when the block is entered.
    parse_acquire_options(target if isinstance(target, tuple) else NO_NAME, ttl, timeout, allow_async=False)
    return LockedTransaction(target, using or DEFAULT_DB_ALIAS, ttl, timeout, savepoint=savepoint, durable=durable)


class _Options(NamedTuple):
    using: str
    ttl: Duration | None
    wait: Duration | None
    savepoint: bool
    durable: bool


class LockedTransaction:
    """The result of `locked_transaction`. Like `atomic`, it can be reused, nested and shared between threads."""

    _is_unused = False  # if `__init__` fails

    def __init__(
        self,
        name: tuple[Resource, ...] | BaseLease | Callable[..., ResourceSpec | BaseLease],
        using: str,
        ttl: Duration | None,
        wait: Duration | None,
        *,
        savepoint: bool = True,
        durable: bool = False,
    ) -> None:
        self._name = name
        self._options = _Options(using, ttl, wait, savepoint, durable)
        self._blocks: dict[int, list[AbstractContextManager[Lease]]] = {}
        self._is_unused = True

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:  # globals may be gone at exit
        if self._is_unused and not is_finalizing():
            warnings.warn(
                "locked_transaction was never used, so nothing was locked; write `with locked_transaction(...):`, or "
                "use it as a decorator",
                RuntimeWarning,
                stacklevel=2,  # the line that dropped it
            )
        elif getattr(self, "_blocks", None) and not is_finalizing():
            warnings.warn(
                "locked_transaction was entered and then dropped, which rolls it back and releases its lock; "
                "write `with locked_transaction(...):`",
                RuntimeWarning,
                stacklevel=2,
            )

    def __getstate__(self) -> dict[str, Any]:
        self._is_unused = False  # a copy may be used instead
        return vars(self)

    def __call__[F: Callable[..., Any]](self, function: F) -> F:
        self._is_unused = False
        if is_coroutine_function(function):
            raise BadRequest(
                "Django's transactions are not asynchronous; decorate a plain function, and call it with sync_to_async"
            )
        paths = [each.path for each in self._name] if isinstance(self._name, tuple) else []
        target = self._name if callable(self._name) else paths
        name_of = prepare_decorator(function, target, allow_async=False) or self._name
        options = self._options

        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            if callable(name_of):
                name = name_of(args, kwargs)
                locked = name if isinstance(name, BaseLease) else exclusive_resources(name)
            else:
                locked = name_of
            with _block(locked, options):
                return ensure_finished(function, function(*args, **kwargs))

        return cast("F", wrapper)

    def __enter__(self) -> Lease:
        self._is_unused = False
        if callable(self._name):
            raise BadRequest(
                "a lock whose name is a function can only be used as a decorator; pass the name itself, or a lease"
            )
        block = _block(self._name, self._options)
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
def _block(target: tuple[Resource, ...] | BaseLease, options: _Options) -> Iterator[Lease]:
    # An asyncio lease passes for a blocking one, because it is never released here.
    resources, given = (
        (target, None) if isinstance(target, tuple) else (exclusive_resources(target), cast("Lease", target))
    )
    connection = connections[options.using]
    hooks = _find_hooks(connection) or _ConnectionHooks(connection)
    connection.ensure_connection()  # in an event loop, this raises before the wait for the lock can block it
    # The connection comes before the lease, or waiters could take all connections from the holder. SQLite has no pool,
    # and beginning a transaction there may lock the whole database, which a waiter must not do.
    is_nested = in_transaction(connection)
    begins_first = connection.vendor != "sqlite" or is_nested
    is_first = not (is_nested or connection.in_atomic_block)  # a test case's transaction has statements too
    with ExitStack() as stack:
        with hooks.leases.excluding_other_greenlets():
            hooks.leases.attribute_to(current_task_id())
            if begins_first:
                stack.enter_context(hooks.atomic(options))
            acquired = None
            if given is None and (missing := hooks.leases.find_missing(resources)):
                reserve_server(connection)
                with advising_to_borrow(missing):
                    acquired = default_client.acquire(missing, options.ttl, options.wait)
            with hooks.leases.sharing(id(connection), resources, acquired, given) as pairs:
                if not begins_first:
                    with translate_contention(pairs[0][1].name):  # BEGIN IMMEDIATE waits for the write lock
                        stack.enter_context(hooks.atomic(options))
                hooks.fences.add(pairs, is_first=is_first)
        report_transaction(functools.partial(_WorkTransaction, connection, hooks))
        detect_pooler(connection)
        leases = {lease for _, lease in pairs}
        bypass_replicas(_is_in_block)
        with bypassing_query_cache(), refusing_other_databases(options.using, _make_is_locked(leases)):
            yield pairs[0][1] if acquired is None else acquired
        for lease in leases:
            lease.check()


def _find_hooks(connection: Any) -> _ConnectionHooks | None:
    return cast("_ConnectionHooks | None", vars(connection).get("_lessor_hooks"))


def _is_in_block(connection: Any) -> bool:
    return (hooks := _find_hooks(connection)) is not None and hooks.depth > 0


def _make_is_locked(leases: set[Lease]) -> Callable[[Any], bool]:
    """Return a test of whether a connection is fenced by these leases, or is in a block that was entered later."""
    depths = {hooks: hooks.depth for hooks in map(_find_hooks, connections.all(initialized_only=True)) if hooks}

    def is_locked(connection: Any) -> bool:
        hooks = _find_hooks(connection)
        return hooks is not None and (hooks.depth > depths.get(hooks, 0) or hooks.is_fenced_by(leases))

    return is_locked


class _WorkTransaction:
    """Lets `once` undo a transaction that its work has begun by hand, locked, and left open."""

    def __init__(self, connection: Any, hooks: _ConnectionHooks) -> None:
        self._connection, self._hooks = connection, hooks

    def is_open(self) -> bool:
        return self._hooks.leases.is_open(id(self._connection))

    def is_left_open(self) -> bool:
        return self.is_open() and not self._hooks.depth

    def roll_back(self) -> None:
        if self._connection.in_atomic_block:
            self._connection.set_rollback(True)
        else:
            self._connection.rollback()

    async def roll_back_async(self) -> None:
        await sync_to_async(self.roll_back)()


class _ConnectionHooks:
    """Verifies the fences before a connection commits, and releases the leases after its transaction has ended.

    This wraps the connection's methods, because `on_commit` has no counterpart for rollbacks.
    """

    def __init__(self, connection: Any) -> None:
        if not apps.is_installed(__package__):  # the LESSOR setting would be ignored
            raise ImproperlyConfigured(f'add "{__package__}" to INSTALLED_APPS, and run: manage.py migrate')
        check_internals(connection)
        self._connection = connection
        self._guard = guard_for(connection)
        # Each thread has its own connection objects. The default one keeps the leases for all its databases.
        shared = vars(connections[DEFAULT_DB_ALIAS])
        self.leases: TransactionLeases[Lease] = shared.setdefault("_lessor_leases", TransactionLeases())
        self._fences: Fences[Lease] | None = None
        self.depth = 0  # how many locked blocks are open
        wrappers = {name: functools.partial(getattr(self, name), getattr(connection, name)) for name in WRAPPED_METHODS}
        vars(connection).update(wrappers, _lessor_hooks=self)
        # A thread can exit in the middle of a transaction if autocommit is off.
        release = functools.partial(Lease.release, wait=False)
        Finalizer(connection, functools.partial(self.leases.end, id(connection), release))

    @property
    def fences(self) -> Fences[Lease]:
        """The fences of the current transaction. They are not made earlier, as test cases patch idle connections."""
        if self._fences is None:
            self._fences = self._make_fences()
        return self._fences

    def is_fenced_by(self, leases: set[Lease]) -> bool:
        return self._fences is not None and not leases.isdisjoint(self._fences.leases)

    @contextmanager
    def atomic(self, options: _Options) -> Iterator[None]:
        stands_for_transaction = only_test_case_is_open(self._connection)
        self.depth += 1
        try:
            with transaction.atomic(options.using, options.savepoint, options.durable):
                yield
                if stands_for_transaction and not options.savepoint:
                    self._confirm()
        finally:
            self.depth -= 1
            if only_test_case_is_open(self._connection):  # no hook has run if there was no savepoint
                self._end()
        if self._fences is not None and not in_transaction(self._connection):
            self._end()
            raise incompatible(self._connection, "the transaction has ended without a call to commit() or rollback()")

    def commit(self, original: Callable[[], None]) -> None:
        self._connection.validate_no_atomic_block()
        try:
            if self._fences is not None:
                self._fences.verify()
                self._fences.record_commit()
        except BaseException:
            self._connection.rollback()  # `atomic` does that only after a DatabaseError
            raise
        original()
        self._end(committed=True)

    def rollback(self, original: Callable[[], None]) -> None:
        original()  # if this fails, Django closes the connection
        self._end()

    def close(self, original: Callable[[], None]) -> None:
        try:
            original()
        finally:
            self._end()

    def savepoint_commit(self, original: Callable[[str], None], sid: str) -> None:
        if only_test_case_is_open(self._connection):
            try:
                self._confirm()
            except BaseException:
                self._connection.savepoint_rollback(sid)
                raise
        self._end_savepoint(original, sid)

    def _confirm(self) -> None:
        """End a block of a TestCase like a real commit, but without statements, which `assertNumQueries` counts."""
        if self._fences is not None and not self._connection.needs_rollback:
            self._fences.confirm(self._fences.leases)

    def _end_savepoint(self, original: Callable[[str], None], sid: str) -> None:
        original(sid)
        if only_test_case_is_open(self._connection):  # in production, this block would have been the outermost
            self._end()

    savepoint_rollback = _end_savepoint

    def _end(self, *, committed: bool = False) -> None:
        if self._fences is not None:
            self._fences.transaction.close()
        self._fences = None
        self.leases.end(id(self._connection), Lease.release, committed=committed)

    def _make_fences(self) -> Fences[Lease]:
        setup = f"run: manage.py migrate --database {self._connection.alias}"
        file = str(self._connection.settings_dict["NAME"]) if self._connection.vendor == "sqlite" else None
        opened = OpenTransaction(current_task_id(), file)
        return Fences(self._guard, DbApiConnection(self._connection), opened, setup=setup)
