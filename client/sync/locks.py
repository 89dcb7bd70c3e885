# Generated from client/aio/locks.py by tools/make_blocking.py: edit that file, then run `make format`.
"""The calls that return a lock. Each is a function, which `LockingClient` binds as a method.

This module does not import `Client`, so that a program that only takes a lock does not load the recipes.
"""

import functools
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Literal, NoReturn, cast, overload

from ...core.wire.resources import Resource
from ..durations import Duration
from ..errors import BadRequest
from ..resources import Name, ResourceSpec, check_not_lock, flatten_resources, read, to_path, write
from ..shared.acquire_options import NO_NAME, AcquireOptions, parse_acquire_options, pick_options
from ..shared.client_ref import ClientRef
from ..shared.decorators.functions import ensure_finished, prepare_decorator
from ..shared.methods import as_method
from .lease import Lease, OnLost
from .lease_client import LeaseClient, refer_to
from .lock import Lock
from .reentrant_lock import NestingLock
from .try_lock import TryLock, reject_name_function
lazy from ..shared.pool import parse_pool
lazy from .pool_lock import PoolLock


class _NamedByArguments:
    """A lock whose name depends on the arguments of the function that it decorates."""

    def __init__(
        self, name: Callable[..., ResourceSpec], client: ClientRef[LeaseClient], options: AcquireOptions[Lease]
    ) -> None:
        check_not_lock(name)
        if options.terms.progress_ms:
            raise BadRequest(
                "progress_timeout cannot be used if the name is a function, because nothing could call "
                "lease.progress(); use max_hold, or take the lock inside the function"
            )
        self._name, self._client, self._options = name, client, options

    def __call__[F: Callable[..., Any]](self, function: F | None = None, /, *_: object, **__: object) -> F:
        if function is None or not (isinstance(cast("object", function), classmethod) or callable(function)):
            # The name function is really the function that was meant to be decorated.
            raise BadRequest('the decorator needs a name, as in @lessor.lock("report")')
        name_of = prepare_decorator(function, self._name, allow_async=False)
        assert name_of is not None
        client, options = self._client, self._options

        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            with Lock(client, options.with_name(name_of(args, kwargs))):
                return ensure_finished(function, function(*args, **kwargs))

        return cast("F", wrapper)

    def __enter__(self) -> NoReturn:
        raise BadRequest("a lock whose name is a function can only be used as a decorator; pass the name itself")

    def __exit__(self, *_: object) -> None:
        """Never called. Without it, the statement would fail with a less helpful error."""


# The order matters to Jedi, which would otherwise pick the `Callable` overload for a plain name.
@overload
def lock(
    name: ResourceSpec,
    *,
    ttl: Duration | None = ...,
    timeout: Duration | None = ...,
    data: bytes = ...,
    max_hold: Duration | None = ...,
    progress_timeout: Duration | None = ...,
    on_lost: OnLost | None = ...,
    keeper: Literal["process"] | None = ...,
    guards_rows: bool = ...,
    holder: str | None = ...,
    detached: bool = ...,
    auto_renew: bool = ...,
    wait_for_release: bool = ...,
    client: LeaseClient | None = ...,
) -> Lock: ...


@overload
def lock[F: Callable[..., Any]](
    name: Callable[..., ResourceSpec],
    *,
    ttl: Duration | None = ...,
    timeout: Duration | None = ...,
    data: bytes = ...,
    max_hold: Duration | None = ...,
    on_lost: OnLost | None = ...,
    keeper: Literal["process"] | None = ...,
    guards_rows: bool = ...,
    holder: str | None = ...,
    detached: bool = ...,
    auto_renew: bool = ...,
    wait_for_release: bool = ...,
    client: LeaseClient | None = ...,
) -> Callable[[F], F]: ...


def lock[F: Callable[..., Any]](
    name: ResourceSpec | Callable[..., ResourceSpec],
    *,
    ttl: Duration | None = 30.0,
    timeout: Duration | None = None,
    data: bytes = b"",
    max_hold: Duration | None = None,
    progress_timeout: Duration | None = None,
    on_lost: OnLost | None = None,
    keeper: Literal["process"] | None = None,
    guards_rows: bool = True,
    holder: str | None = None,
    detached: bool = False,
    auto_renew: bool = True,
    wait_for_release: bool = True,
    client: LeaseClient | None = None,
) -> Lock | Callable[[F], F]:
    """Return a lock for use in `with` or as a decorator. It connects when it is first acquired.

    >>> with lessor.lock("report", timeout=60) as lease:
    ...     print(lease.held)
    True
    >>> @lessor.lock(lambda user_id: ("users", user_id), timeout=60)  # one lock for each user
    ... def charge(user_id, amount):
    ...     return f"charged {amount}"
    >>> print(charge(42, 100))
    charged 100

    Args:
        name: a name, a path such as `("users", 42)`, or `lessor.units(...)` to limit concurrency. `"users/42"` is a
            name, not that path. In a decorator, it may be a function of some or all of the decorated one's arguments.
        ttl: how long the lock outlives a holder that has died. redis-py calls this `timeout`. The lock is only sure to
            survive a pause or an outage that is shorter than two thirds of the TTL.
        timeout: how long to wait for the lock. None waits forever, and 0 does not wait. A web request should wait for
            only a few seconds.
        data: stored with the lease and visible to other clients.
        max_hold: the maximum total time to hold the lock.
        progress_timeout: renew the lock only as long as `lease.progress()` is called at least this often. A decorated
            function gets no lease, so keep the lock in a variable, and call its `lease.progress()`. That is not
            possible if the name is a function.
        on_lost: a function to call with the lease if it is lost, or "terminate" or "kill" to signal this process.
        keeper: see `Client.acquire`.
        guards_rows: pass False if the lock protects no rows of a database, but something else, such as a partner's API.
            Its block may then write in a transaction that commits later.
        holder: see `Client.acquire`.
        detached: see `Client.acquire`.
        auto_renew: see `Client.acquire`.
        wait_for_release: if False, release the lock as `Lease.release(wait=False)` does.
        client: the client to use instead of the default one, which `lessor.configure` or the environment configures.

    Raises:
        AcquireTimeout: on entry, if the lock was not granted in time.
        Unavailable: on entry, if the service did not respond in time. An outage can also raise AcquireTimeout, with
            `indefinite` set. Without a `timeout`, the lock waits until the service is back.
        ServiceBusy, NotAllowed: on entry, if a limit or quota has been reached, or the key may not lock this name.
        LockMisused: on entry, if the caller already holds the lock and would wait forever.
            Also for a write through Django or SQLAlchemy that would commit only after the block.
        LeaseLost: on exit, if the lock was lost during the block.
        BadRequest: an argument is invalid.

    The lock also has `acquire` and `release` methods in the style of `threading.Lock`.

    To protect a whole transaction, use `lessor.adapters.django` or `lessor.adapters.sqlalchemy`.

    This decorator, `once`, `singleton` and `rate_limit` guard a function, a method, a `partial` or a callable object,
    but not a class or a property. The result of `sync_to_async` and an asynchronous `as_view()` count as coroutine
    functions. In an asynchronous Django view, use `method_decorator` on `get` or `post`, not on `dispatch`.

    Only `rate_limit` can decorate a generator or a `@contextmanager`, whose body runs after the call has returned. If
    another decorator hides that a function is asynchronous or a generator, the error comes only when you call it. That
    call has used up its permit or its job's period.

    A signal handler may use the client, and may raise an exception, as Ctrl-C does. To be sure that this releases the
    lock, create the lock in the `with` statement itself. If you call `acquire()` and then enter a `try` block,
    the exception can arrive between the two, and the lock stays held. Exiting a lock by hand without having entered it
    by hand raises LockMisused.
    """
    if callable(name):
        options: AcquireOptions[Lease] = parse_acquire_options(NO_NAME, allow_async=False, **pick_options(locals()))
        return _NamedByArguments(name, refer_to(client), options)
    return Lock(refer_to(client), parse_acquire_options(name, allow_async=False, **pick_options(locals())))


def try_lock(
    name: ResourceSpec,
    *,
    ttl: Duration | None = 30.0,
    timeout: Duration = 0,
    data: bytes = b"",
    max_hold: Duration | None = None,
    progress_timeout: Duration | None = None,
    on_lost: OnLost | None = None,
    keeper: Literal["process"] | None = None,
    guards_rows: bool = True,
    holder: str | None = None,
    detached: bool = False,
    auto_renew: bool = True,
    wait_for_release: bool = True,
    client: LeaseClient | None = None,
) -> AbstractContextManager[Lease | None, None]:
    """Try to take a lock for one `with` block, which gets the lease, or None if the lock is taken.

    >>> with lessor.try_lock("import") as lease:
    ...     print("importing" if lease else "someone else is importing")
    importing

    Raises:
        Unavailable, AcquireTimeout: on entry, if the service did not respond. An outage never yields None.
        LeaseLost: on exit, if the lock was lost during the block.
        BadRequest: an argument is invalid.

    The block runs either way, so it must test the lease. The arguments are those of `lessor.lock`, except that it
    does not wait by default. Unlike in `Client.try_acquire`, a `timeout` is how long to wait for the holder. To skip a
    whole function, use `lessor.singleton`.
    """
    reject_name_function(name)
    return TryLock(Lock(refer_to(client), parse_acquire_options(name, allow_async=False, **pick_options(locals()))))


def lock_any(
    names: Iterable[Name],
    *,
    ttl: Duration | None = 30.0,
    count: int = 1,
    timeout: Duration | None = None,
    data: bytes = b"",
    max_hold: Duration | None = None,
    progress_timeout: Duration | None = None,
    on_lost: OnLost | None = None,
    keeper: Literal["process"] | None = None,
    guards_rows: bool = True,
    client: LeaseClient | None = None,
) -> Lock:
    """Return a lock that holds any `count` of the names, and waits until that many are free.

    >>> with lessor.lock_any([("gpu", 0), ("gpu", 1)], count=2) as lease:
    ...     print([resource.path for resource in lease.resources])
    [('gpu', '0'), ('gpu', '1')]

    Raises:
        AcquireTimeout: on entry, if too few names were free in time.
        Unavailable, ServiceBusy, ClusterTooOld, DeadlockDetected: on entry. The block does not run.
        LockMisused: on entry, if the caller's own locks leave too few names, so that it would wait forever.
        LeaseLost: on exit, if the lock was lost during the block.
        BadRequest: an argument is invalid.

    `lease.resources` says which they are, and `lease.name` and `lease.path` give the first. A path's segments are
    always strings. The other arguments are those of `lessor.lock`. `locked()` says whether fewer than `count`
    names are without a holder.

    The names are granted in one step. Waiters are served in order, together with plain locks on the same names. The
    exception is a pool of over 1,024 names or 64 KiB: its waiters poll, in no order, and `count` must be 1.
    """
    options: AcquireOptions[Lease] = parse_acquire_options(NO_NAME, allow_async=False, **pick_options(locals()))
    return PoolLock(refer_to(client), options, parse_pool(names), count)


class ReentrantLock(NestingLock):
    """A lock that can be acquired again by the thread that holds it.

    Nested acquisitions return the same lease immediately, and only the outermost release ends it. Reentrancy applies
    only to acquisitions made through the same object; a block that would wait forever for another one raises
    LockMisused.

    `timeout` limits the wait of a `with` statement or a decorated call, which then raises AcquireTimeout. It is
    also the default for `acquire`. See `Client.acquire` for the other arguments. They apply to the one lease that all
    levels share, so `max_hold` counts from the outermost acquisition, and `on_lost` runs once.

    >>> lock = client.reentrant_lock("ledger")
    >>> with lock as outer, lock as inner:
    ...     print(inner is outer, inner.held)
    True True
    >>> print(outer.held)
    False
    """

    def __init__(
        self,
        client: LeaseClient,
        name: Name,
        *,
        ttl: Duration | None = 30.0,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
        guards_rows: bool = True,
    ) -> None:
        given = pick_options(locals())
        super().__init__(client._ref(), parse_acquire_options(Resource(to_path(name)), allow_async=False, **given))


class LockingClient(LeaseClient):
    """A client with the locks, but without the recipes."""

    lock = as_method(lock)
    try_lock = as_method(try_lock)
    lock_any = as_method(lock_any)

    def read_lock(
        self,
        *path: str,
        ttl: Duration | None = 30.0,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
    ) -> Lock:
        """Return a shared lock on a name or path and everything below it.

        Prefer `lessor.lock(lessor.read(...))`, which needs no client.

        >>> with client.read_lock("users") as first, client.read_lock("users", "42") as second:
        ...     print(first.held, second.held, client.try_acquire("users"))
        True True None
        """
        return Lock(self._ref(), parse_acquire_options(read(*path), allow_async=False, **pick_options(locals())))

    def write_lock(
        self,
        *path: str,
        ttl: Duration | None = 30.0,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
        guards_rows: bool = True,
    ) -> Lock:
        """Return an exclusive lock on a name or path and everything below it.

        Prefer `lessor.lock`, which needs no client.

        >>> with client.write_lock("users", "42"):
        ...     print(client.try_acquire(read("users")))
        ...     print(client.try_acquire(read("users", "43")).held)
        None
        True
        """
        return Lock(self._ref(), parse_acquire_options(write(*path), allow_async=False, **pick_options(locals())))

    def lock_all(
        self,
        wants: Sequence[Name | Resource],
        *,
        ttl: Duration | None = 30.0,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
        guards_rows: bool = True,
    ) -> Lock:
        """Return a lock that atomically acquires several names, paths, `read(...)`, `write(...)` or `units(...)`.

        Here `("a", "b")` is two names, whereas for `lock` it is one path. Without a client, use
        `lessor.lock([lessor.write("a"), lessor.write("b")])`.

        >>> with client.lock_all(["ledger", read("catalog")]) as lease:
        ...     print([(resource.path, resource.mode.name) for resource in lease.resources])
        [(('ledger',), 'WRITE'), (('catalog',), 'READ')]
        """
        return Lock(
            self._ref(), parse_acquire_options(flatten_resources(wants), allow_async=False, **pick_options(locals()))
        )

    def reentrant_lock(
        self,
        name: Name,
        *,
        ttl: Duration | None = 30.0,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
        guards_rows: bool = True,
    ) -> ReentrantLock:
        """Return a lock that its holder can acquire repeatedly. See `lessor.recipes.ReentrantLock`.

        Prefer `lessor.lock` unless the blocks are nested.
        """
        return ReentrantLock(self, name, **pick_options(locals()))
