"""The asyncio client. It has the same API as the blocking client in `lessor`, with coroutines."""

from .client.aio.client import Client, Lease, Lock, connect
from .client.aio.default_client import default_client
from .client.aio.default_lock import lock, try_lock
from .client.aio.watch import Watch

__all__ = ["Client", "Lease", "Lock", "Watch", "connect", "default_client", "lock", "try_lock"]
