"""Leases that one client acquires and another one resumes with their tickets."""

from contextlib import suppress
from typing import Any

from lessor import LeaseLost

from ..support.timeouts import escalating_timeouts


async def is_renewed(owner: Any, successor: Any) -> bool:
    """Return whether the client that resumes a lease renews it in the background.

    If the lease is lost because the machine stalls, retry with a longer ttl.
    """
    for ttl in escalating_timeouts(1.0):
        lease = await owner.acquire("renewed", ttl=ttl)
        with suppress(LeaseLost):
            resumed = await successor.resume(lease.ticket())
            before = resumed.expire_time_unsafe()
            while resumed.held and resumed.expire_time_unsafe() < before + 100:
                await successor.validate(resumed.token)
            if await resumed.release():
                return True
    return False
