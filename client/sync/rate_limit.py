# Generated from client/aio/rate_limit.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A limit on how often something may start, as an exact sliding window of permits."""

from __future__ import annotations

import functools
import sys
import warnings
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, TypeVar, cast

from ...core.text import format_name
from ...core.wire.commands import FOREVER, Claim
from ...core.wire.results import ClaimStatus, Throttled
from ..clock import now_ms
from ..durations import Duration, mark_to_milliseconds
from ..errors import AcquireTimeout, BadRequest, LockMisused, expect
from ..resources import Name, to_exact_resource, to_resource_template, units
from ..sansio.records import DEFAULT_TERMS, AcquireResult
from ..shared import telemetry
from ..shared.acquire_options import AcquireOptions, parse_acquire_options
from ..shared.client_ref import ClientRef
from ..shared.functions import ensure_finished, prepare_decorator
from ..shared.recipes import check_count
from ..shared.waiting import Wait
from ..shared.wrong_api import BlockingOnly
from .connection import BlockingConnection
from .lease import Lease
from .lease_client import LeaseClient

F = TypeVar("F", bound=Callable[..., Any])

RECENT_WINDOWS_MAX: Final = 1024
"""How many names' `per` a client remembers. A request checks its limits in quick succession, so few are enough."""

_LONG_WAIT: Final = (
    ". That is more than one window, so calls are waiting, a restore has paused all grants, or the name is also used "
    "with a longer `per`; each limit needs a name of its own"
)


def rate_limit(
    name: Name | Callable[..., Name],
    limit: int,
    *,
    per: Duration,
    cost: int = 1,
    timeout: Duration | None = None,
    client: LeaseClient | None = None,
) -> RateLimit:
    """Let at most `limit` blocks or calls start in any period of length `per`. Use it in `with` or to decorate.

    Waiters are served in order. A permit counts from when it is given, however long the block takes, and even if the
    block raises. The result can be reused, and shared by threads and tasks.

    If a waiter stalls until its permit is older than both `per` and four round trips, it queues for another.

    Args:
        name: a name or a path. In a decorator, it may be a function of some or all of the decorated one's arguments.
            Each limit needs its own name. Limits on different names are independent, even if one is below the other.
        limit: the number of units in a window. It is not stored, so a deploy may change it.
        per: the length of the window, from 0.1 seconds to 366 days.
        cost: how many units each block or call uses.
        timeout: how long to wait for a permit. None waits forever, and 0 does not wait.
        client: the client to use instead of the default one.

    Raises:
        AcquireTimeout: on entry, if there was no permit in time. `retry_after` is the number of seconds until there is
            room. It is None only if `indefinite` is set, which means an outage instead of a refusal.
        Unavailable, ServiceBusy, ClusterTooOld: on entry. The block does not run.
        BadRequest: an argument is invalid, or `cost` is above `limit`.

    Warns:
        RuntimeWarning: the result is dropped without having been used, so nothing was limited; or the client uses
            one name with two values of `per`.

    >>> with lessor.rate_limit(("api", "alice"), 100, per="1m", timeout=30):
    ...     print("calling the API")
    calling the API
    """
    if check_count("cost", cost) > check_count("limit", limit):
        raise BadRequest(f"a cost of {cost} can never fit in a limit of {limit}; split the work, or raise the limit")
    resource = units(to_resource_template(name).path, cost, limit)
    options: AcquireOptions[Lease] = parse_acquire_options(resource, None, timeout, allow_async=False)
    return RateLimit(
        ClientRef(LeaseClient) if client is None else client._ref(),  # noqa: SLF001 - package-private
        name if callable(name) else None,
        replace(options, outlives_task=True),
        mark_to_milliseconds(per, "per"),
    )


class RateLimit(BlockingOnly):
    """The result of `rate_limit`. It keeps nothing for the permits that it has taken."""

    def __init__(
        self,
        client: ClientRef[LeaseClient],
        compute_name: Callable[..., Name] | None,
        options: AcquireOptions[Lease],
        per_ms: int,
    ) -> None:
        self._client = client
        self._compute_name = compute_name
        self._options = options
        self._per_ms = per_ms
        self._reminder: _Dismissed = _Reminder()

    def __bool__(self) -> bool:
        """Reject `if rate_limit(...):`, which would let everything through."""
        self._dismiss_reminder()
        raise LockMisused("rate_limit takes no permit by itself; enter it in a `with` block, and catch AcquireTimeout")

    def __getstate__(self) -> dict[str, Any]:
        self._dismiss_reminder()  # a copy may be used instead
        return vars(self)

    def __call__(self, function: F) -> F:
        """Decorate a function so that every call takes a permit first."""
        self._dismiss_reminder()
        path = self._options.resources[0].path
        name = [path] if self._compute_name is None else self._compute_name
        name_of = prepare_decorator(function, name, allow_async=False)

        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            self._take_permit(path if name_of is None else to_exact_resource(name_of(args, kwargs)).path)
            return ensure_finished(function, function(*args, **kwargs))

        return cast("F", wrapper)

    def __enter__(self) -> None:
        self._dismiss_reminder()
        if self._compute_name is not None:
            raise BadRequest("a rate limit whose name is a function can only be a decorator; pass the name itself")
        self._take_permit(self._options.resources[0].path)

    def __exit__(self, *_: object) -> None:
        """Do nothing, because a permit ends by itself."""

    def _dismiss_reminder(self) -> None:
        # A finalizer swallows a KeyboardInterrupt, even if it has nothing to do, so a limit that is in use has none.
        self._reminder.__class__ = _Dismissed

    def _take_permit(self, path: tuple[str, ...]) -> None:
        client, tools = self._client.get(), telemetry.instruments
        resources = (replace(self._options.resources[0], path=path),)
        claim = replace(client._make_claim(self._options), resources=resources, mark_ms=self._per_ms)  # noqa: SLF001 - package-private
        _warn_if_name_is_shared(client._connection, claim)  # noqa: SLF001 - package-private
        span = None if tools is None else telemetry.WaitSpan(tools, claim.namespace, resources)
        try:
            _request_permit(client._connection, claim)  # noqa: SLF001 - package-private
        except BaseException as error:
            if span is not None:
                span.fail(error)
            raise
        if span is not None:
            span.end("granted")


class _Dismissed:
    pass


class _Reminder(_Dismissed):
    """Warns if a rate limit is dropped unused, as by a statement that only calls `rate_limit`."""

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:  # globals may be gone at exit
        if not is_finalizing():
            warnings.warn(
                "rate_limit was never used, so nothing was limited; use it in a `with` block or as a decorator",
                RuntimeWarning,
                stacklevel=2,  # the line that dropped it
            )


def _warn_if_name_is_shared(connection: BlockingConnection, claim: Claim) -> None:
    """Report two limits on one name. The service cannot, since they look like a deploy that changes the limit."""
    windows, path = connection.recent_windows, claim.resources[0].path
    if windows is None:
        return
    if len(windows) >= RECENT_WINDOWS_MAX:
        windows.clear()
    if (other_ms := windows.setdefault((claim.namespace, *path), claim.mark_ms)) != claim.mark_ms:
        connection.recent_windows = None  # warn only once, because there may be a name for every user
        per = f"{claim.mark_ms / 1000:.12g}s"
        warnings.warn(
            f"{format_name(path)} has a limit per {other_ms / 1000:.12g}s and one per {per}, which use up each other's "
            f"permits; give each limit its own name, such as {format_name((*path, per))}, and leave the old name "
            "unused, because its permits still count",
            RuntimeWarning,
            stacklevel=4,
        )


def _request_permit(connection: BlockingConnection, claim: Claim) -> None:
    deadline_ms = now_ms() + claim.wait_ms
    while claim.wait_ms:
        try:
            if _wait_for_permit(connection, claim):
                return
        except AcquireTimeout as error:
            if error.indefinite:
                raise
            claim = replace(claim, wait_ms=0)  # only the refusal of a claim that does not wait says when to retry
        else:
            if claim.wait_ms != FOREVER:
                claim = replace(claim, wait_ms=max(0, deadline_ms - now_ms()))
    connection.acquire(claim, DEFAULT_TERMS, convert=functools.partial(_check_permit, claim))


def _wait_for_permit(connection: BlockingConnection, claim: Claim) -> bool:
    """Return False for a stale permit. A stalled process collects those of many windows, and would use all at once."""
    wait, queued = Wait(), list[None]()
    wait.on_queued = functools.partial(queued.append, None)
    permit = connection.acquire(claim, DEFAULT_TERMS, convert=functools.partial(_check_permit, claim), wait=wait)
    return not queued or now_ms() <= connection.protocol.permit_usable_until_ms(permit, claim.mark_ms)


def _check_permit(claim: Claim, result: AcquireResult) -> ClaimStatus:
    if isinstance(result, Throttled):
        (resource,), seconds = claim.resources, result.retry_after_ms / 1000
        hint = _LONG_WAIT if result.retry_after_ms > claim.mark_ms else ""
        raise AcquireTimeout(
            f"{format_name(resource.path)} has reached its limit of {resource.limit} per "
            f"{claim.mark_ms / 1000:.12g} s, counting this call and any that wait; retry in {seconds:.12g} s{hint}",
            retry_after=seconds,
        )
    return expect(result, ClaimStatus)
