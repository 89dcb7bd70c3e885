# Generated from client/aio/default_semaphore.py by tools/make_blocking.py: edit that file, then run `make format`.
"""The semaphore that uses the default client."""

from __future__ import annotations

from typing import cast

from ..durations import Duration
from ..errors import BadRequest
from ..resources import Name
from .default_client import default_client
from .recipes.semaphore import Semaphore


def semaphore(
    name: Name, limit: int | None = None, *, timeout: Duration | None = None, ttl: Duration | None = 30.0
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

    For a lock's other options, use `lessor.lock(lessor.units(name, 1, limit))`. For a name that depends on a
    function's arguments, use `@lessor.lock(lambda user: lessor.units(("exports", user), 1, limit))`.
    """
    if isinstance(cast("object", name), int) or callable(name):
        raise BadRequest(
            'a semaphore needs a fixed name, as in lessor.semaphore("exports", 3); for one that depends on a '
            'function\'s arguments, use @lessor.lock(lambda user: lessor.units(("exports", user), 1, 3))'
        )
    return default_client().semaphore(name, limit, timeout=timeout, ttl=ttl)
