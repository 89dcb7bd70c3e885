# Generated from client/aio/default_semaphore.py by tools/make_blocking.py: edit that file, then run `make format`.
"""The semaphore that uses the default client."""

from typing import Literal, cast

from ..durations import Duration
from ..errors import BadRequest
from ..resources import Name
from .default_client import default_client
from .lease import OnLost
from .recipes.semaphore import Semaphore


def semaphore(
    name: Name,
    limit: int | None = None,
    *,
    timeout: Duration | None = None,
    ttl: Duration | None = 30.0,
    data: bytes = b"",
    max_hold: Duration | None = None,
    progress_timeout: Duration | None = None,
    on_lost: OnLost | None = None,
    keeper: Literal["process"] | None = None,
) -> Semaphore:
    """Let at most `limit` blocks or calls run at the same time, on all hosts. Use it in `with` or to decorate.

    >>> with lessor.semaphore("partner-api", 3, timeout=2) as lease:
    ...     print(lease.held)
    True

    Args:
        name: a name, or a path such as `("api", "eu")`. It shares its units with `lessor.units` of the same name.
        limit: the number of units. Leave it out for a semaphore that `lessor semaphore create` has created, whose limit
            can be changed while it is in use.
        timeout: how long a block, a decorated function or `acquire()` waits for a unit. None waits forever, and 0 does
            not wait. A web request should wait for only a few seconds.
        ttl: how long a unit stays taken after its holder has died.
        data: stored with the lease and visible to other clients.
        max_hold: the maximum total time to hold a unit.
        progress_timeout: renew a unit only as long as `lease.progress()` is called at least this often. A decorated
            function gets no lease on which to call it, so use a block, or `max_hold`.
        on_lost: see `lessor.lock`.
        keeper: see `Client.acquire`.

    Raises:
        AcquireTimeout, Unavailable, ServiceBusy, NotAllowed: on entry, as for `lessor.lock`.
        LimitDiffers: on entry, if the current holders or waiters gave another `limit`, as they do during a deploy that
            changes it, unless that also changes the name. Also if you give a `limit` for a semaphore that was
            created with a command.
        NoSuchSemaphore: on entry, if there is no `limit`, and the semaphore has not been created.
        LeaseLost: on exit, if the unit was lost during the block.
        BadRequest: an argument is invalid.

    Like `lessor.lock`, it uses the default client, and connects when it is first acquired. You can create it at
    import time, and share it between threads, tasks and event loops. A function that it decorates can be pickled.

    The options apply to blocks and decorated functions, and are the defaults of `acquire`, `try_acquire` and
    `try_acquire_free`. The last two never wait for a unit, so they ignore the semaphore's `timeout`.

    For a name that depends on a function's arguments, use
    `@lessor.lock(lambda user: lessor.units(("exports", user), 1, limit))`.
    """
    if isinstance(cast("object", name), int) or callable(name):
        raise BadRequest(
            'a semaphore needs a fixed name, as in lessor.semaphore("exports", 3); for one that depends on a '
            'function\'s arguments, use @lessor.lock(lambda user: lessor.units(("exports", user), 1, 3))'
        )
    return default_client().semaphore(
        name,
        limit,
        timeout=timeout,
        ttl=ttl,
        data=data,
        max_hold=max_hold,
        progress_timeout=progress_timeout,
        on_lost=on_lost,
        keeper=keeper,
    )
