"""The asyncio client. It has the same API as the blocking client in `lessor`, with coroutines."""

from . import _refuse_attribute
from .client.aio.client import Client, Lease, Lock, connect
from .client.aio.default_client import default_client
from .client.aio.locks import lock, lock_any, try_lock
from .client.aio.once import once
from .client.aio.permit import Permit
from .client.aio.rate_limit import CombinedRateLimit, RateLimit, rate_limit
from .client.aio.recipes.semaphore import semaphore
from .client.aio.recipes.singleton import singleton
from .client.aio.shard import Shard
from .client.aio.spread import spread
from .client.aio.watch import Watch
from .client.shared.recipes import SKIPPED

__all__ = [
    "SKIPPED",
    "Client",
    "CombinedRateLimit",
    "Lease",
    "Lock",
    "Permit",
    "RateLimit",
    "Shard",
    "Watch",
    "connect",
    "default_client",
    "lock",
    "lock_any",
    "once",
    "rate_limit",
    "semaphore",
    "singleton",
    "spread",
    "try_lock",
]

# Type checkers would accept any attribute of a module that visibly defines `__getattr__`.
globals()["__getattr__"] = lambda name: _refuse_attribute(__name__, name)
