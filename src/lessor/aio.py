"""The asyncio face of the client: the same names as in `lessor`, awaited."""

from .client.aio.client import Client, Lease, Lock, connect
from .client.aio.watch import Watch

__all__ = ["Client", "Lease", "Lock", "Watch", "connect"]
