"""The table of idempotency keys, which follows their claims. `commands/keyed_claims.py` has the rules."""

from ... import limits
from ...wire.codec import INT_MAX
from ...wire.results import ClaimStatus
from ..containers.sorted_set import SortedSet
from ..context import Context
from ..records import ClaimRecord, KeyRecord
from .sessions import Sessions
from .table import Table

PREFIX_BYTES = 16
"""Keys are indexed by this much of their hash, which is all that the paths of some `key_registers` have."""


class IdempotencyKeys:
    def __init__(self, context: Context, sessions: Sessions) -> None:
        self.table: Table[KeyRecord] = Table(context.size)
        self.by_claim: dict[int, KeyRecord] = {}
        self.skips_absent = False
        """Whether to pass over waiters without a request. Set while serving those behind an uncollected grant."""
        self._context = context
        self._sessions = sessions
        self._by_prefix: dict[bytes, tuple[KeyRecord, ...]] = {}
        self._ended = SortedSet()

    def find_all(self, key: bytes) -> tuple[KeyRecord, ...]:
        """Return a key's records, oldest first. Clients that cannot see each other's namespaces each have their own."""
        return self._by_prefix.get(key[:PREFIX_BYTES], ())

    def insert(self, record: KeyRecord) -> None:
        self.table.put(record.number, record)
        self._by_prefix[record.key[:PREFIX_BYTES]] = (*self.find_all(record.key), record)
        if record.claim:
            self.by_claim[record.claim] = record
        else:
            self._ended.update([_order_of(record)])

    def forget_old(self) -> None:
        """Drop the keys that are past their retention, and the oldest of a full table, while the budget lasts."""
        context = self._context
        while context.budget > 0 and (first := self._ended.first()) is not None:
            if first >> 64 > context.clock_ms and len(self.table) <= limits.IDEMPOTENCY_KEYS_MAX:
                return
            self._ended.discard(first)
            self._drop(first & INT_MAX)
            context.budget -= 1

    def on_ended(self, claim: ClaimRecord) -> None:
        """Keep the key of a lease that a caller may know. Any other claim does not use up its key."""
        record = self.by_claim.pop(claim.claim)
        if claim.is_uncollected:
            self.notify(record, ClaimStatus.gone(claim.claim))
            self._drop(record.number)
        else:
            retire(record, claim, self._context.clock_ms)
            self.table.put(record.number, record)
            self._ended.update([_order_of(record)])

    def _drop(self, number: int) -> None:
        record = self.table.drop(number)
        prefix = record.key[:PREFIX_BYTES]
        if others := tuple([other for other in self._by_prefix.pop(prefix) if other is not record]):
            self._by_prefix[prefix] = others

    # --- requests that are waiting -----------------------------------------------------------------------------------

    def set_listeners(self, record: KeyRecord, sessions: tuple[int, ...]) -> None:
        record.listeners = tuple(dict.fromkeys(sessions))[-limits.IDEMPOTENCY_LISTENERS_MAX :]
        self.table.put(record.number, record)

    def is_listening(self, session: int, claim: int) -> bool:
        return claim in self.by_claim and session in self.by_claim[claim].listeners

    def is_awaited(self, record: KeyRecord, heard_ms: int = 0) -> bool:
        """Return whether a request waits for a key's claim, in a responsive client that was heard from since then."""
        sessions = (one.record for one in map(self._sessions.get, record.listeners) if one is not None)
        return any(not one.unresponsive_since_ms and self._sessions.last_heard_ms(one) >= heard_ms for one in sessions)

    def notify(self, record: KeyRecord, status: ClaimStatus) -> None:
        for session in record.listeners:
            self._context.notify(session, status)

    def plan_notice(self, waiter: ClaimRecord) -> bool:
        """Return whether a notice is to report a waiter's coming grant. If so, make a short lease outlast its loss."""
        record, clock_ms = self.by_claim[waiter.claim], self._context.clock_ms
        heard_ms = clock_ms - limits.IDEMPOTENCY_GRACE_MS // 2  # a client that waits polls more often
        if waiter.ttl_ms > limits.IDEMPOTENCY_NOTICE_TTL_MS_MAX or not self.is_awaited(record, heard_ms):
            return False
        if waiter.ttl_ms < limits.IDEMPOTENCY_NOTICE_KEPT_MS:
            record.ends_at_ms = clock_ms + limits.IDEMPOTENCY_NOTICE_KEPT_MS
            self.table.put(record.number, record)
        return True

    def acknowledge(self, claim: int) -> None:
        """Let a lease end with its TTL, since a client knows of it."""
        if (record := self.by_claim.get(claim)) is not None and record.ends_at_ms:
            record.ends_at_ms = 0
            self.table.put(record.number, record)

    def should_pass_over(self, waiter: ClaimRecord) -> bool:
        """Return whether a waiter whose turn has come must let others go first, until its next request."""
        # Without this, callers that use a new key for each short wait would always be behind their own abandoned
        # claims, and none of them would ever get the lock.
        return self.skips_absent and not self.is_awaited(self.by_claim[waiter.claim])

    def dismiss_listeners(self, claim: int) -> None:
        """Make the requests that are waiting for a claim ask again."""
        self.notify(record := self.by_claim[claim], ClaimStatus.gone(claim))
        self.set_listeners(record, ())


def retire(record: KeyRecord, lease: ClaimRecord, clock_ms: int) -> None:
    """Make a key's record stand for a lease that has ended."""
    record.claim, record.listeners, record.token = 0, (), lease.token
    record.ends_at_ms = max(clock_ms, lease.since_ms + limits.IDEMPOTENCY_RETENTION_MS)


def _order_of(record: KeyRecord) -> int:
    return record.ends_at_ms << 64 | record.number
