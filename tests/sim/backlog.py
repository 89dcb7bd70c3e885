"""The work that a log entry leaves to later ones, as docs/internals/protocol.md allows in "Bounded work".

Other checkers ask here what may still be unfinished. `BoundedWork` checks that the state had the right to leave it.
"""

from typing import TYPE_CHECKING, Final

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import ClaimRecord, Sweep
from lessor.core.wire import causes
from lessor.core.wire.events import Event

from .waiting.pool_work import PoolWork

if TYPE_CHECKING:
    from .waiting.turns import Turns

ENDINGS: Final = ("released", "expired", "broken", "cancelled", "timed_out")
SESSION_ENDINGS: Final = ("session_closed", "session_expired")
WAITS_FULFILLED: Final = (causes.FREE, causes.MARKED, causes.ALREADY_MARKED)


def has_backlog(state: StateMachine) -> bool:
    """Return whether a state has unfinished work. It does not ask the deadline heap, which that would change."""
    return bool(state.header.sweeps or state.header.grant_from or list_due(state, state.clock_ms))


def covers(sweep: Sweep, claim: ClaimRecord) -> bool:
    """Return whether a claim belongs to the session, namespace or semaphore that is being swept."""
    if sweep.session:
        return claim.session == sweep.session
    if claim.namespace != sweep.namespace or claim.claim > sweep.last_claim:
        return False
    is_on_path = not claim.watermark and any(resource.path == sweep.path for resource in claim.resources)
    return is_on_path or sweep.cause == causes.NAMESPACE_DROPPED


def is_pinned(state: StateMachine, claim: ClaimRecord) -> bool:
    """Return whether any path of a claim is pinned."""
    pins = [(pin.namespace, pin.path) for pin in state.tables["pins"].records()]
    return any((claim.namespace, resource.path) in pins for resource in claim.resources)


def _survives(state: StateMachine, sweep: Sweep, claim: ClaimRecord) -> bool:
    """Return whether a sweep will only detach a claim. See "Sessions and TTLs" in docs/reference/guarantees.md."""
    if not (sweep.session and claim.token):
        return False
    if sweep.cause == causes.SESSION_EXPIRED:
        return is_pinned(state, claim) or (not claim.unconfirmed and bool(claim.detached or claim.ttl_ms))
    if sweep.cause == causes.HOLDER_DIED and is_pinned(state, claim):
        return True
    return claim.detached and not claim.unconfirmed


def list_due(state: StateMachine, clock_ms: int) -> list[tuple[int, str, int]]:
    """Return the time, kind and number of each deadline up to `clock_ms`, going by the records alone."""
    sweeps = state.header.sweeps
    due = [
        (claim.ends_at_ms, "lease" if claim.token else "waiter", claim.claim)
        for claim in state.claims.by_number.values()
        if 0 < claim.ends_at_ms <= clock_ms
        and not (claim.token and is_pinned(state, claim))
        and not any(covers(sweep, state.claims.pools.expand(claim)) for sweep in sweeps if not sweep.session)
    ]
    due += [
        (record.expires_at_ms, "session", record.session)
        for session in state.open_sessions.in_order()
        if (record := session.record).expires_at_ms <= clock_ms
        and not any(sweep.session == record.session for sweep in sweeps)
    ]
    due += [
        (tombstone.closed_until_ms, "lock delay", tombstone.number)
        for tombstone in state.tombstones.records()
        if 0 < tombstone.closed_until_ms <= clock_ms
    ]
    due += [  # no world pins a mark
        (mark.ends_at_ms, "mark", mark.token) for mark in state.marks.records() if mark.ends_at_ms <= clock_ms
    ]
    return due


class Backlog:
    """What was unfinished before and after the last slot, and how much work the last batch did."""

    def __init__(self) -> None:
        self.sweeps_before: tuple[Sweep, ...] = ()
        self.sweeps: tuple[Sweep, ...] = ()
        self.doomed: dict[int, int] = {}  # the claims that these sweeps will end, with their tokens
        self.work = 0
        self.is_exhausted = False  # the last batch did enough to have used up the budget of a phase
        self._grant_from = 0
        self._awaits_batch = False  # a new leader has discarded evidence, and only a batch can grant
        self._must_serve = False  # this slot is a batch that has ended nobody's wait
        self._postponed_before: dict[int, None] = {}
        self._postponed: dict[int, None] = {}
        self._sessions: dict[int, int] = {}  # by claim, unless it is detached
        self._waiting: dict[int, None] = {}
        self._delays: dict[int, None] = {}
        self._pools = PoolWork()

    def record(
        self, state: StateMachine, events: list[Event], turns: "Turns", runs: list[int], *, is_batch: bool
    ) -> None:
        """Follow a slot. Only a batch of the current term does any work."""
        self.sweeps_before, self.sweeps = self.sweeps, state.header.sweeps
        self._pools.record(state, events, turns, has_run=self._grant_from > 0)
        scanned = range(self._grant_from, max([state.header.grant_from, *runs]))
        self._grant_from = state.header.grant_from
        self._awaits_batch = not is_batch and (self._awaits_batch or turns.has_discarded)
        self._postponed_before, self._postponed = self._postponed, {}
        self._waiting |= {event.claim: None for event in events if event.kind == "queued"}
        served = [event for event in events if event.kind == "granted" and event.claim in self._waiting]
        self._must_serve = is_batch and not served and not any(event.cause in WAITS_FULFILLED for event in events)
        claims = state.claims.by_number
        if any(number in scanned for number in (*turns.hopeless, *turns.moved, *self._pools.costly)):
            self._must_serve = False  # reviewing or moving a claim, or searching a pool is a step of the run, too
        delays = {record.number: None for record in state.tombstones.records() if record.closed_until_ms}
        self.doomed = {
            number: claim.token
            for sweep in self.sweeps
            for number, claim in claims.items()
            if covers(sweep, state.claims.pools.expand(claim)) and not _survives(state, sweep, claim)
        }
        if is_batch:
            self.work = (
                len(served)
                + turns.work
                + self._pools.work
                + sum(event.kind in (*ENDINGS, *SESSION_ENDINGS, "unmarked") for event in events)
                + self._count_detached(state, events)
                + self._count_deletions(events)
                + len(self._delays.keys() - delays.keys())
                + len(claims) // limits.CLAIMS_SCANNED_PER_WORK
            )
            self.is_exhausted = self.work >= limits.ENTRY_WORK_MAX
        self._sessions = {number: claim.session for number, claim in claims.items() if claim.session}
        self._waiting = {number: None for number, claim in claims.items() if not claim.token}
        self._delays = delays

    def _count_deletions(self, events: list[Event]) -> int:
        """Count the deletions that were completed. Like the end of a session, each is a step even without claims."""
        begun = sum(event.kind in ("namespace_dropped", "semaphore_deleted") for event in events)
        before, after = (sum(not sweep.session for sweep in sweeps) for sweeps in (self.sweeps_before, self.sweeps))
        return begun + before - after

    def _count_detached(self, state: StateMachine, events: list[Event]) -> int:
        """Count the leases that have left an ended session. That has no event."""
        ended = [event.session for event in events if event.kind in SESSION_ENDINGS]
        ended += [sweep.session for sweep in self.sweeps if sweep.session]
        if not ended:
            return 0
        before = self._sessions | {event.claim: event.session for event in events if event.kind == "granted"}
        after = {number: claim.session for number, claim in state.claims.by_number.items()}
        after |= {event.claim: event.session for event in events if event.kind in ENDINGS}
        return sum(session in ended and after[claim] != session for claim, session in before.items())

    def may_wait(self, claim: ClaimRecord) -> bool:
        """Return whether a claim that nothing blocks may still be waiting after the last slot.

        It may if it is about to be swept, or if it is in a postponed run of grants that each batch shortens.
        """
        if claim.claim in self.doomed:
            return True
        self._postponed[claim.claim] = None
        is_neglected = self._must_serve and claim.claim in self._postponed_before
        return (self.is_exhausted or self._awaits_batch) and 0 < self._grant_from <= claim.claim and not is_neglected

    def was_broken(self, claim: ClaimRecord) -> bool:
        """Return whether an operator ended a claim in an earlier slot, and the sweep was unfinished."""
        return any(
            covers(sweep, claim) and sweep.cause not in ("", causes.SESSION_EXPIRED) for sweep in self.sweeps_before
        )

    def was_closed(self, session: int) -> bool:
        """Return whether a client closed this session in an earlier slot, and its sweep was unfinished."""
        return any(sweep.session == session and not sweep.cause for sweep in self.sweeps_before if sweep.session)
