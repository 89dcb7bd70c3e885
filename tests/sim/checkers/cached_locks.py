"""P3 and P7 for cached locks: a block is protected by its lease, and the lease is not kept from others for long."""

from typing import TYPE_CHECKING

from lessor.client.sansio.extensions.lease_cache import REVIEW_INTERVAL_MS_MIN
from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import LeaseState
from lessor.core.limits import CONTENDED_TENURE_MS_MAX

from ..cached_lock import CachedApplication
from .base import Checker

if TYPE_CHECKING:
    from ..client import SimClient


class CachedBlocks(Checker):
    """Blocks run one at a time, start with a third of the TTL to spare, and never have their lease released."""

    guarantee = "P3"
    full_model = False

    def block_started(self, client: "SimClient", record: LeaseRecord, *, reused: bool) -> None:
        assert isinstance(client.app, CachedApplication)
        if client.app.lock.running > 1:
            raise self.fail(f"client {client.number} runs two blocks at once")
        left_ms = client.protocol.safe_until_ms(record) - client.now_ms if client.considers_held(record) else 0
        if left_ms < (record.ttl_ms or self.world.options.session_timeout_ms) // 3:
            raise self.fail(f"client {client.number} starts a block with {left_ms} ms left of token {record.token}")

    def client_turn(self, client: "SimClient") -> None:
        app = client.app
        if not isinstance(app, CachedApplication) or app.closed or not app.lock.running or app.lock.lease is None:
            return
        token = app.lock.lease.token
        if app.lock.lease.state is LeaseState.RELEASED and token not in self.world.released_by_others:
            raise self.fail(f"client {client.number} released token {token} during a block")


class CachedTenure(Checker):
    """A lease serves no block after its tenure, and an unused one is released in time."""

    guarantee = "P7"
    full_model = False

    def block_started(self, client: "SimClient", record: LeaseRecord, *, reused: bool) -> None:
        assert isinstance(client.app, CachedApplication)
        lock = client.app.lock
        age_ms = client.now_ms - lock.granted_ms
        tenure_ms = min(lock.tenure_ms, CONTENDED_TENURE_MS_MAX) if record.contended else lock.tenure_ms
        if reused and age_ms >= tenure_ms:
            raise self.fail(f"client {client.number} reuses token {record.token} after {age_ms} ms")

    def client_turn(self, client: "SimClient") -> None:
        if not isinstance(client.app, CachedApplication):
            return
        lock = client.app.lock
        if lock.turns or lock.queued_steps or lock.lease is None or lock.lease.has_ended:
            return
        due_ms = min(lock.used_ms + max(lock.idle_ms, REVIEW_INTERVAL_MS_MIN), lock.granted_ms + lock.tenure_ms)
        wake_at_ms = client.protocol.wake_at_ms()
        if wake_at_ms is None or wake_at_ms > max(client.now_ms, 0 if lock.lease.contended else due_ms):
            raise self.fail(f"client {client.number} keeps the unused token {lock.lease.token} for too long")
