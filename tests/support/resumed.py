"""Leases that one client acquires and another one resumes with their tickets."""

from contextlib import suppress
from typing import Any

from lessor import LeaseLost

from .patience import longer


async def is_renewed(owner: Any, heir: Any) -> bool:
    """Return whether the client that resumes a lease renews it in the background.

    A lease may be lost because the machine stalls. Then one with a longer ttl is tried.
    """
    for ttl in longer(1.0):
        lease = await owner.acquire("renewed", ttl=ttl)
        with suppress(LeaseLost):
            taken = await heir.resume(lease.ticket())
            before = taken.expire_time_unsafe()
            while taken.held and taken.expire_time_unsafe() < before + 100:
                await heir.validate(taken.token)
            if await taken.release():
                return True
    return False
