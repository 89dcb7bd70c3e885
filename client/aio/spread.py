"""Shares shards among the replicas of a program, so that each runs on one of them."""

import asyncio
import inspect  # asyncio only
from collections.abc import Awaitable, Callable, Iterable

from ..durations import Duration
from ..errors import BadRequest
from ..resources import Name
from ..shared.spread.spread_options import check_handler, find_list_function, parse_terms
from .lease_client import LeaseClient, refer_to
from .shard import Shard
from .spread_runner import SpreadRunner

# mypy infers T only if the union has a single `Callable`.
type Shards[T] = (
    Iterable[T]
    | Callable[
        [],
        Iterable[T]
        | Awaitable[Iterable[T] | None]  # asyncio only
        | None,
    ]
)
"""The names of the shards, or a function that returns them."""


async def spread[T](
    name: Name,
    shards: Shards[T],
    handler: Callable[[Shard[T]], Awaitable[object]],
    *,
    capacity: int | None = None,
    ttl: Duration | None = 30.0,
    settle: Duration = 5.0,
    overdue_after: Duration | None = None,
    until: asyncio.Event | None = None,
    client: LeaseClient | None = None,
) -> None:
    """Run `handler(shard)` for this process's share of the shards, until the call is interrupted or `until` is set.

    >>> async def example(client):
    ...     done, followed = asyncio.Event(), []
    ...     async def follow(shard):
    ...         followed.append(shard.name)
    ...         done.set()
    ...         await shard.sleep()
    ...     await lessor.aio.spread("feeds", ["news"], follow, settle=0, until=done)
    ...     print(followed)
    >>> run(example)
    ['news']

    Args:
        name: the name of the whole job. Use it, and the names below it, for nothing else.
        shards: up to 10,000 strings, integers, UUIDs, dates, or tuples of those. It may also be a function that returns
            them, which is called again every five seconds. If that function raises, or later returns an invalid list,
            the error is logged and the last list stays. Three failures in a row, or a call that takes over two minutes,
            then make the spread `failing`. A replica runs only the shards that it lists itself. A new shard starts once
            all replicas list it, or after six seconds at most.
        handler: does the work of one shard.
        capacity: the most shards that this replica runs. A warning says how many are left without an owner.
        ttl: how long the shards of a replica that has died stay idle. An outage stops the handlers after one to two
            thirds of it, and they then have the last third in which to end.
        settle: how long a new replica waits before it takes shards from those that stay. In a deploy, the replica that
            it replaces should stop within this time, or some shards move twice.
        overdue_after: the longest acceptable time between two calls of `shard.lease.progress()`. A handler that takes
            longer makes the spread `failing` until its next call, but it keeps its shard, and is not stopped. The time
            runs across the handler's restarts. It begins again when the shard moves, or after an outage has stopped
            the handler. Make it longer than a step plus the TTL, or a step that waits for lessor in an outage can be
            reported. It is checked every five seconds, and does not shorten the report of repeated exceptions.
        until: an event that ends the call.
        client: the client to use instead of the default one.

    Raises:
        BadRequest: an argument or the first list is invalid, for example because it has a path and one below it.
        NotAllowed, KeyRefused, NoSuchNamespace: the service has refused this replica at the start. An outage or a later
            refusal is logged instead, and the call keeps trying.
        ClientClosed: the client was closed before the call, or has failed.

    All processes that make this call with the same `name` are its replicas. Each shard runs on one of them, under a
    lease on `(*name, "shards", *item)`. With equal lists and capacities, their loads differ by at most one. When a
    replica joins or leaves, only the shards that must move are stopped. A successor queues for a shard while the old
    owner still holds it, so allow two claims for each shard in a quota. The leases on `members`, `lists` and `plan`
    below `name` are the spread's own.

    Until a crashed replica's leases have expired, the next replica to start counts as its replacement, and takes no
    shards from the others. A replica that crashes in a loop therefore normally gets none, but scaling up can be delayed
    by one `ttl`.

    A handler must return soon after `shard.active` has become false. That happens when its shard moves, when its lease
    is in jeopardy, and when the call ends. The lease is released only after the handler has ended, so a handler that
    does not stop keeps its shard from running elsewhere. After ten seconds, a warning names that shard. A handler that
    raises or returns unasked is restarted on the same replica, after a delay that grows from 1 to 30 seconds. Each
    distinct failure is logged with a traceback, and its repetitions are counted.

    Handlers start with a copy of the caller's context, as tasks do. In the blocking API, each run of a handler or of
    the list's function has its own Flask-SQLAlchemy session, and a handler's Django connections are closed after it.

    In asyncio, each handler runs in a task, which is cancelled when it must stop. Cancel the call to end it.

    When the call ends, each handler works on for up to five seconds, until a successor is ready for its shard. Closing
    the client, or exiting, stops the handlers at once. In each case, the call waits for them to end. At exit, that is
    too late for executors and `multiprocessing`, so end the call first.

    If the call is on the main thread and SIGTERM has its default action, that signal ends every spread in the process,
    which then exits with status 143. `finally` clauses run, but ten seconds after the handlers have ended, the process
    is ended by force. A second SIGTERM kills it. Ctrl-C also waits for the handlers, so repeat it if one is stuck.
    `on_lost="terminate"` on another lock still ends the process at once. With `keeper="process"`, use
    `on_lost="kill"` instead, because the keeper cannot tell this use of SIGTERM from a handler of yours.

    The list's function runs in a thread of its own. A conflict between two replicas' lists, over 10,000 shards between
    them, or a full quota only causes a warning, and the running shards keep running. It is harmless if a short outage
    logs that the lease on `(*name, "plan")` was lost.

    A shard that kills its process, for example by running out of memory, stops its neighbors too. The replica's
    replacement inherits the same shards, so they hardly run until you fix that one or remove it from the list.
    """
    check_handler(handler, allow_async=True)
    function = find_list_function(shards, allow_async=True)
    if until is not None and not callable(getattr(until, "is_set", None)):
        raise BadRequest(f"until must be an event, got {until!r:.80}")
    if until is not None and not inspect.iscoroutinefunction(until.wait):  # asyncio only
        raise BadRequest("until must be an asyncio.Event; from another thread, set it with loop.call_soon_threadsafe")
    client = refer_to(client).get()
    terms = parse_terms(
        name,
        namespace=client.namespace,
        holder=client.holder,
        capacity=capacity,
        ttl=ttl,
        settle=settle,
        overdue_after=overdue_after,
    )
    await SpreadRunner(client._connection, terms, handler).run(shards, function, until)
