"""A state machine whose timeline can be queried."""

from dataclasses import replace
from typing import Any

from lessor.core.wire.codec import decode, encode
from lessor.core.wire.commands import FOREVER, Claim
from lessor.core.wire.entries import Batch, Entry
from lessor.core.wire.inspection import ReadTimeline, Scope
from lessor.core.wire.resources import Resource

from .access import Service as AccessService

EPOCH_MS = 1_800_000_000_000
HOUR_MS = 3_600_000


class Service(AccessService):
    """A state whose batches carry a wall-clock time. `ann` may see the paths under (a, b) in namespace n."""

    wall_ms = EPOCH_MS

    def apply(self, entry: Entry) -> Any:
        return super().apply(replace(entry, wall_ms=self.wall_ms) if isinstance(entry, Batch) else entry)

    def advance(self, ms: int) -> None:
        self.wall_ms += ms
        super().advance(ms)

    def acquire(self, holder: str, *resources: Resource | str, ttl_ms: int = 0, wait_ms: int = FOREVER) -> Any:
        wanted = tuple(Resource(tuple(item.split("/"))) if isinstance(item, str) else item for item in resources)
        return self.execute(self.admin, Claim("n", wanted, holder, b"", ttl_ms, wait_ms, detached=False))

    def query(self, operation: Any, key_name: str = "") -> Any:
        """Run a query, and check that a client can decode the result."""
        result = self.execute_as(key_name, operation) if key_name else self.execute(0, operation)
        assert decode(encode(result)) == result
        return result

    def timeline(self, *path: str, lanes: int = 20, key_name: str = "") -> Any:
        return self.query(ReadTimeline(Scope("n" if path else "", path, 24 * HOUR_MS), lanes), key_name)
