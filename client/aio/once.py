"""A decorator that runs a function once for each name, and remembers its success with a mark."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import replace
from typing import Any, Literal, NoReturn, ParamSpec, TypeVar

from ...core.text import format_name
from ...core.wire.validation import check_flag
from ..durations import Duration, mark_to_milliseconds
from ..errors import BadRequest
from ..resources import Name, to_exact_resource, to_resource_template
from ..shared.acquire_options import AcquireOptions, AlreadyMarked, parse_acquire_options
from ..shared.client_ref import ClientRef
from ..shared.functions import prepare_decorator
from ..shared.once import OnceOptions, ensure_done, log
from ..shared.recipes import SKIPPED, Skipped
from .lease import Lease, OnLost
from .lease_client import LeaseClient
from .lock import Lock

P = ParamSpec("P")
R = TypeVar("R")


check_no_transaction: Callable[[], Awaitable[None]] | None = None
"""Lets the Django app refuse a call whose work could be rolled back after it has returned."""


def once(
    name: Name | Callable[..., Name],
    *,
    keep: Duration,
    timeout: Duration | None = None,
    ttl: Duration | None = 30.0,
    data: bytes = b"",
    max_hold: Duration | None = None,
    on_lost: OnLost | None = None,
    keeper: Literal["process"] | None = None,
    cancel_on_loss: bool = False,  # asyncio only
    client: LeaseClient | None = None,
) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Coroutine[Any, Any, R | Skipped]]]:
    """Decorate a function so that it succeeds once for each name. Later calls return `lessor.SKIPPED`.

    The function runs under a lock, which becomes a mark when it returns, even with an error response.
    A concurrent duplicate waits, and runs the function only if the first call raises or dies. A crash just after the
    work, before the mark is set, therefore repeats the work.

    A database transaction must begin and end inside the function, or a rollback could undo work that is marked as
    done. lessor's Django app checks that.

    Args:
        name: a name, a path, or a function that computes one from some or all of the decorated function's arguments.
        keep: how long to remember a success, at most 366 days.
        timeout: how long to wait for a call that is still running. None waits forever.
        ttl: how long the lock outlives a caller that has died.
        data: stored with the lease, but not with the mark.
        max_hold: see `lessor.aio.lock`.
        on_lost: see `lessor.aio.lock`.
        keeper: see `Client.acquire`.
        client: the client to use instead of the default one.

    Raises:
        AcquireTimeout: another call is still running, and may yet fail. Retry later.
        LeaseLost: the function has succeeded, but lost its lock, so a duplicate may have run too. The client still
            tries to set the mark.
        Unavailable, ServiceBusy, ClusterTooOld: the function has not run.
        LockMisused: a Django transaction is open. The function has not run.
        BadRequest: an argument is invalid, or the function returned an exception or unfinished work, such as a future.

    >>> async def example(client):
    ...     @lessor.aio.once(lambda event_id: ("webhook", event_id), keep="3d", timeout=20)
    ...     async def handle(event_id):
    ...         return "handled"
    ...     print(await handle(1), await handle(1), await handle(2))
    >>> run(example)
    handled SKIPPED handled
    """
    check_flag("cancel_on_loss", cancel_on_loss)  # asyncio only
    resource = to_resource_template(name)
    options = parse_acquire_options(
        resource, ttl, timeout, data=data, max_hold=max_hold, on_lost=on_lost, keeper=keeper, allow_async=True
    )
    return _Once(
        ClientRef(LeaseClient) if client is None else client._ref(),  # noqa: SLF001 - package-private
        name if callable(name) else None,
        options,
        mark_to_milliseconds(keep, "keep"),
        cancel_on_loss=cancel_on_loss,  # asyncio only
    )


class _Once:
    """The arguments of `once`, which can be pickled along with the decorated function."""

    def __init__(
        self,
        client: ClientRef[LeaseClient],
        compute_name: Callable[..., Name] | None,
        options: AcquireOptions[Lease],
        keep_ms: int,
        *,  # asyncio only
        cancel_on_loss: bool,  # asyncio only
    ) -> None:
        self._client = client
        self._compute_name = compute_name
        self._options = options
        self._keep_ms = keep_ms
        self._cancel_on_loss = cancel_on_loss  # asyncio only

    def __call__(self, function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R | Skipped]]:
        name = [self._options.resources[0].path] if self._compute_name is None else self._compute_name
        name_of = prepare_decorator(function, name, allow_async=True, skips_repeats=True)

        @functools.wraps(function)
        async def wrapper(*args: P.args, **kwargs: P.kwargs) -> R | Skipped:
            async def work() -> R:
                return ensure_done(function, await function(*args, **kwargs))

            options = self._options
            if name_of is not None:
                options = replace(options, resources=(to_exact_resource(name_of(args, kwargs)),))
            try:
                return await self._run(OnceOptions(options, self._keep_ms), work)
            except AlreadyMarked:
                log.info("skipped %s: it is marked as done", format_name(options.resources[0].path))
                return SKIPPED

        return wrapper

    def _refuse(self, *_: object) -> NoReturn:
        raise BadRequest(
            "once is only a decorator, because it has to skip the work and see it succeed; "
            "move the work into a function, and decorate that with @lessor.aio.once(...)"
        )

    __bool__ = __enter__ = __exit__ = _refuse
    __aenter__ = __aexit__ = _refuse  # asyncio only

    async def _run(self, options: OnceOptions[Lease], work: Callable[[], Awaitable[R]]) -> R:
        if check_no_transaction is not None:
            await check_no_transaction()
        lock = Lock(
            self._client,
            options,
            cancel_on_loss=self._cancel_on_loss,  # asyncio only
        )
        async with lock as lease:
            # An inner `singleton` returns SKIPPED if it has not run the work.
            return await lease._run_and_mark(work, options.keep_ms, unless=SKIPPED)  # noqa: SLF001 - package-private
