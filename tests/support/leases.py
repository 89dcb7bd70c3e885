"""Drives a state machine in tests (sessions, claims, time), and checks its consistency."""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.state.containers.deadlines import LEASE_ENDS, LOCK_DELAY_ENDS, SESSION_ENDS, WAIT_ENDS
from lessor.core.state.containers.steps import finish
from lessor.core.state.machine import Outcome, StateMachine
from lessor.core.state.persistence.record_checks import check_conflicts, check_records
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Revoke, Right
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    FOREVER,
    KEEP,
    REQUEST_NUMBERS_PER_ATTACH,
    Adopt,
    AlterNamespace,
    Amend,
    AttachSession,
    Break,
    Cancel,
    Claim,
    ClearMarks,
    CloseSession,
    Command,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    Describe,
    DropNamespace,
    EraseRegister,
    ListClaims,
    NamespaceConfig,
    OpenSession,
    Operation,
    Pin,
    Ping,
    PurgeRegisters,
    PutRegister,
    Release,
    Renew,
    Unblock,
    Unpin,
    UpdateSemaphore,
    Upgrade,
    derive_proof,
)
from lessor.core.wire.entries import Batch, Entry, Lead, Members, Voter
from lessor.core.wire.events import Event
from lessor.core.wire.requests import Notice
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimInfo, ClaimPage, ClaimPhase, ClaimStatus, Pong, Result, SessionOpened

from .marks import mark

NAMESPACE = "default"


class StateDriver:
    """A state machine under a single leader, with a manual clock. Each entry takes the next slot."""

    def __init__(self, state: StateMachine | None = None, version: int = versions.LATEST) -> None:
        self.state = StateMachine() if state is None else state
        self.term = self.state.header.term
        self.elapsed_ms = self.state.clock_ms - self.state.header.base_ms
        self.log: list[Entry] = []
        self.events: list[Event] = []
        self.notices: list[Notice] = []
        self.last_number = 0
        if state is None:
            self.lead()
            if version > versions.FIRST:
                self.apply(Batch(self.term, 0, (encode(Command(0, 0, 0, 0, Upgrade(version, 77))),)))

    # --- the log -----------------------------------------------------------------------------------------------------

    def apply(self, entry: Entry) -> Outcome:
        outcome = self.state.apply(self.state.applied_upto + 1, entry)
        self.log.append(entry)
        self.events += outcome.events
        self.notices += outcome.notices
        return outcome

    def lead(self) -> None:
        """Elect the next leader; its own time starts at 0."""
        self.term = Ballot(self.term.counter + 1, self.term.counter % 3 + 1)
        self.elapsed_ms = 0
        self.apply(Lead(self.term))

    def batch(self, *commands: Command) -> list[Result]:
        outcome = self.apply(Batch(self.term, self.elapsed_ms, tuple(encode(command) for command in commands)))
        assert [tag for tag, _ in outcome.responses] == [command.tag for command in commands]
        return [result for _, result in outcome.responses]

    def advance(self, ms: int) -> None:
        """Advance the clock and apply an empty batch."""
        self.elapsed_ms += ms
        self.batch()

    def command(self, session: int, operation: Operation, number: int = 0, acked_below: int = 0) -> Command:
        """Build a command from the session's owner, with the given request number or the next one."""
        self.last_number += 1
        existing = self.state.open_sessions.get(session)
        proof = derive_proof(existing.record.key) if existing is not None else 0
        return Command(self.last_number, session, number or self.last_number, acked_below, operation, proof=proof)

    def execute(self, session: int, operation: Operation, number: int = 0, acked_below: int = 0) -> Result:
        """Apply one operation in its own batch and return its response."""
        return self.batch(self.command(session, operation, number, acked_below))[0]

    # --- client operations -------------------------------------------------------------------------------------------

    def session(self, timeout_ms: int = 10_000, key: bytes = b"") -> int:
        """Open a session with a new key, or with the given one."""
        key = key or (self.last_number + 1).to_bytes(16, "big")
        opened = self.execute(0, OpenSession(key, timeout_ms, ""))
        assert isinstance(opened, SessionOpened)
        return opened.session

    def claim(
        self,
        session: int,
        name: str,
        *,
        ttl_ms: int = 0,
        wait_ms: int = 0,
        detached: bool = False,
        namespace: str = NAMESPACE,
    ) -> Any:
        return self.execute(
            session, claim(name, ttl_ms=ttl_ms, wait_ms=wait_ms, detached=detached, namespace=namespace)
        )

    def cancel(self, session: int, number: int) -> Result:
        return self.execute(session, Cancel(number))

    def renew(self, session: int, token: int, ttl_ms: int = 0) -> Result:
        return self.execute(session, Renew(token, ttl_ms))

    def release(self, session: int, token: int) -> Result:
        return self.execute(session, Release(token))

    def close(self, session: int) -> Result:
        return self.execute(session, CloseSession())

    def ping(self, session: int, *claims: int) -> Pong:
        pong = self.execute(session, Ping(claims))
        assert isinstance(pong, Pong)
        return pong

    def release_everything(self) -> None:
        """Release, delete and close everything."""
        state, session = self.state, self.session()
        for pin in state.pins.table.records():
            for entity in pin.entities:
                self.execute(session, Unpin(pin.namespace, pin.path, entity))
        for register in state.registers.table.records():
            state.registers.table.drop((register.namespace, register.path))  # its current holder could do this
        while held := list(state.claims.by_token):
            self.release(session, held[0])
        for semaphore in state.semaphores.table.records():
            self.execute(session, DeleteSemaphore(semaphore.namespace, semaphore.path, force=True))
        for record in state.open_sessions.records():
            if record.session != session:
                self.close(record.session)
        for namespace in state.namespaces.table.records():
            self.execute(session, DropNamespace(namespace.name, force=True))
        self.close(session)
        self.advance(limits.LOCK_DELAY_MS_MAX)
        self.advance(limits.TOMBSTONE_RETENTION_MS)

    def describe(self, name: str, namespace: str = NAMESPACE) -> ClaimPage:
        page = self.execute(0, Describe(namespace, (name,)))
        assert isinstance(page, ClaimPage)
        return page

    def list_claims(self, namespace: str = "", after: int = 0, limit: int = 100) -> ClaimPage:
        page = self.execute(0, ListClaims(namespace, after, limit))
        assert isinstance(page, ClaimPage)
        return page

    def holder(self, name: str) -> ClaimInfo | None:
        """Return the claim that holds the name, or None."""
        claims = self.describe(name).claims
        return claims[0] if claims and claims[0].phase == ClaimPhase.HELD else None

    def holding_token(self, name: str) -> int:
        """Return the token of the name's holder, or 0."""
        existing = self.holder(name)
        return existing.token if existing else 0

    def pop_event_kinds(self) -> list[str]:
        """Return the kinds of the events since the last call."""
        kinds = [event.kind for event in self.events]
        self.events.clear()
        return kinds

    def pop_notices(self, session: int) -> list[ClaimStatus]:
        """Return the notices sent to the session since the last call."""
        statuses = [notice.status for notice in self.notices if notice.session == session]
        self.notices = [notice for notice in self.notices if notice.session != session]
        return statuses


def claim(name: str, *, ttl_ms: int = 0, wait_ms: int = 0, detached: bool = False, namespace: str = NAMESPACE) -> Claim:
    return Claim(namespace, (Resource((name,)),), f"holder of {name}", b"", ttl_ms, wait_ms, detached)


def sample_history() -> StateDriver:
    """Return a history with every kind of event."""
    leases = StateDriver()
    anna, ben, carl = leases.session(timeout_ms=1000), leases.session(timeout_ms=60_000), leases.session()
    leases.claim(anna, "x", ttl_ms=1500)
    leases.claim(ben, "x", wait_ms=400)
    leases.claim(ben, "x", wait_ms=FOREVER)
    leases.claim(carl, "x", ttl_ms=2000, wait_ms=FOREVER, detached=True)
    leases.advance(500)
    leases.renew(ben, 1)
    leases.claim(anna, "y")
    leases.claim(anna, "x", wait_ms=FOREVER)
    leases.lead()
    leases.advance(1200)
    leases.advance(800)
    leases.cancel(ben, 3)
    leases.claim(ben, "z", namespace="other", ttl_ms=100)
    leases.close(carl)
    leases.advance(100)
    _add_other_operations(leases, ben)
    return leases


def _add_other_operations(leases: StateDriver, ben: int) -> None:
    """Extend the history with everything other than claims on plain names."""
    location = ("n", ("a", "b"))
    leases.execute(ben, CreateNamespace("n", NamespaceConfig(lock_delay_ms=500)))
    leases.execute(ben, AlterNamespace("n", NamespaceConfig(lock_delay_ms=700, default_ttl_ms=KEEP)))
    leases.execute(ben, CreateSemaphore("n", ("s",), 3, b""))
    leases.execute(ben, UpdateSemaphore("n", ("s",), b"new"))
    several = (Resource(("a",)), Resource(("s",), Mode.COUNT, 2))
    held = leases.execute(ben, Claim("n", several, "ben", b"", 1000, 0, detached=False))
    assert isinstance(held, ClaimStatus)
    leases.execute(ben, Amend(held.claim, count=1))
    leases.execute(ben, Pin("n", ("a",), "e"))
    written: Any = leases.execute(ben, PutRegister(*location, held.token, 0, b"kept"))
    leases.execute(ben, EraseRegister(*location, held.token, written.version))
    leases.execute(ben, PutRegister(*location, held.token, 0, b"again"))
    leases.execute(ben, PurgeRegisters(*location, below=True))
    leases.execute(ben, Unpin("n", ("a",), "e"))
    carl = leases.session(timeout_ms=60_000)
    leases.execute(0, AttachSession(carl, leases.last_number.to_bytes(16, "big"), 1, 60_000, "again"))
    leases.execute(carl, Adopt(held.token), number=REQUEST_NUMBERS_PER_ATTACH + 1)
    leases.execute(ben, Break(held.token, "it hangs"))
    leases.execute(ben, Unblock(held.claim, "its host is off"))
    leases.execute(ben, DeleteSemaphore("n", ("s",), force=True))
    leases.execute(ben, DropNamespace("n", force=True))
    leases.execute(ben, Allow("ann", b"k" * 32, (Grant(Right.HOLD, "n", ()),)))
    leases.execute(ben, Revoke("ann", b"", ()))
    leases.apply(Members(1, (Voter(1, "tcp://10.0.0.1:7411"),), "ann", "192.0.2.7"))
    leases.advance(700)
    leases.batch(Command(0, 0, 0, 0, Upgrade(versions.MARKS, 77)))
    leases.execute(ben, mark("done"))
    leases.execute(ben, ClearMarks(NAMESPACE, (), True, "a replay"))


def sample_listing() -> StateDriver:
    """Return a state with five records of each kind that can be listed, in the namespaces `odd` and `even`."""
    leases = StateDriver()
    anna, *_ = (leases.session(timeout_ms=600_000) for _ in range(2))
    for number in range(5):
        namespace = "odd" if number % 2 else "even"
        if number < 3:
            opening = OpenSession(bytes([number + 1]) * 16, 600_000, "", namespace)
            leases.execute(0, opening)
        leases.execute(anna, CreateSemaphore(namespace, ("s", str(number)), 2, b""))
        leases.execute(anna, Pin(namespace, ("p", str(number)), "e"))
        held = leases.claim(anna, f"r{number}", namespace=namespace)
        leases.execute(anna, PutRegister(namespace, (f"r{number}",), held.token, 0, b""))
    for name in ("odd", "even", "third", "fourth"):
        leases.execute(anna, CreateNamespace(name, NamespaceConfig()))
    return leases


def replay_log(log: Iterable[Entry], *, responding: bool = True) -> StateMachine:
    """Return the state that another node reaches with the same log."""
    state = StateMachine()
    for slot, entry in enumerate(log, start=1):
        state.apply(slot, entry, responding=responding)
    return state


def check_consistent(state: StateMachine) -> None:
    check_waiters_are_blocked(check_records_and_indexes(state))


def check_records_and_indexes(state: StateMachine) -> StateMachine:
    """Check that the records are consistent and that every index matches them. Return a restored copy."""
    assert finish(check_records(state.header, *(table.records() for table in state.tables.values())))
    tables = (state.tables[name].records() for name in ("claims", "lapses", "semaphores"))
    finish(check_conflicts(state.header, *tables, state.marks, state.claims.pools))
    restored = StateMachine.restore(state.snapshot())
    assert restored.snapshot() == state.snapshot()
    assert _frozen_queues(state) == _frozen_queues(restored), "the queues are those of the records (P7, P10)"
    claims = state.claims.records()
    assert state.claims.by_token == {record.token: record.claim for record in claims if record.token}
    assert (state.held, state.waiting) == (restored.held, restored.waiting)
    assert state.held + state.waiting == len(claims)
    sessions = {record.session: record for record in state.open_sessions.records()}
    assert 0 not in sessions, "0 stands for no session"
    assert state.sessions == len(sessions)
    assert state.open_sessions._by_key == {record.key: number for number, record in sessions.items()}
    for number in sessions:
        owned = [record.claim for record in claims if record.session == number]
        assert sorted(state.open_sessions[number].claims) == owned, "a session knows its claims"
        assert list(state.open_sessions[number].waiters) == list(restored.open_sessions[number].waiters)
    assert state.claims.pools._waiter_counts == Counter(record.pool for record in claims if record.pool)
    assert state.claims.pools.waiting_tasks == sum(bool(record.pool and record.chain) for record in claims)
    assert state.open_sessions.unresponsive == restored.open_sessions.unresponsive
    absent = [
        record.claim
        for record in claims
        if (sessions[record.session].is_absent if record.session else record.unresponsive_since_ms)
    ]
    waiting = {record.claim for record in claims if not (record.token or record.watermark)}
    assert sorted(state.claims.passed_over.claims) == [number for number in absent if number in waiting]
    assert state.claims.passed_over.sessions.keys() <= restored.claims.passed_over.sessions.keys()
    chains = [{task: list(chain) for task, chain in machine.claims.by_task.items()} for machine in (state, restored)]
    assert chains[0] == chains[1], "a bounded search gives the same result (P1)"
    assert state.namespaces.claim_counts == restored.namespaces.claim_counts
    assert state.open_sessions.count_by_namespace == restored.open_sessions.count_by_namespace
    for part, other_part in ((state.claims, restored.claims), (state.open_sessions, restored.open_sessions)):
        indexed = [
            (verifier, owner, number)
            for verifier, by_owner in part.by_verifier._numbers.items()
            for owner, numbers in by_owner.items()
            for number in numbers
        ]
        assert sorted(indexed) == sorted(
            (r.verifier, r.owner, getattr(r, "claim", r.session)) for r in part.records() if r.verifier
        )
        assert (
            part.count_by_owner
            == other_part.count_by_owner
            == Counter(record.owner for record in part.records() if record.owner)
        )
    for table, other in zip(state.tables.values(), restored.tables.values(), strict=True):
        if hasattr(table, "_numbers"):
            assert [number for number in table._numbers if table.record(number) is not None] == other._numbers
    for mine, other in ((state.tombstones, restored.tombstones),):
        assert {key: list(numbers) for key, numbers in mine._by_key.items()} == {
            key: list(numbers) for key, numbers in other._by_key.items()
        }
        assert (mine._by_claim, list(mine._records)) == (other._by_claim, list(other._records))
        assert (mine._non_blocking, mine.blocking_by_namespace) == (other._non_blocking, other.blocking_by_namespace)
    keys, other_keys = state.claims.keys, restored.claims.keys
    assert (keys.by_claim, keys._by_prefix) == (other_keys.by_claim, other_keys._by_prefix)
    assert list(keys._ended) == list(other_keys._ended)
    assert _frozen_usage(state) == _frozen_usage(restored), "the reserves follow from the records (P1)"
    taken = state.context.size.total_bytes
    assert taken == restored.context.size.total_bytes, "the counted size follows from the records (P1)"
    assert taken + 200 >= len(state.snapshot()), "no snapshot is larger than counted, except for its header (P10)"
    check_deadlines(state)
    return restored


def check_waiters_are_blocked(state: StateMachine) -> None:
    """Check that no waiter for a lease has been forgotten (P7). Loading a state tolerates that."""
    claims, sweeps = state.claims, state.claims.sweeps
    for record in claims.records():
        if record.token or record.is_observer or record.wants_permit:
            continue
        is_postponed = (
            record.session in sweeps
            or record.session in state.open_sessions.unresponsive
            or record.unresponsive_since_ms
            or sweeps.find_deletion(record)
            or sweeps.is_under_review(record)
            or 0 < state.header.grant_from <= record.claim
        )
        queues = claims.queues[record.namespace]
        names = queues.list_open_names(record.claim, record.pool) if record.pool else record.resources
        unmarked = [name for name in names if not state.marks.find(record.namespace, name.path)]
        free = sum(queues.is_ready(record.claim, (name,)) for name in unmarked)
        assert is_postponed or free < len(record.resources), f"claim {record.claim} is waiting but not blocked"


def _frozen_usage(state: StateMachine) -> Any:
    usage = state.marks.usage
    tables = {"": usage.cluster}, usage._by_namespace, usage._by_owner
    return [
        {
            name: (scope.counts, scope.sizes, scope.result_bytes, scope.waiting, scope.reserved)
            for name, scope in table.items()
        }
        for table in tables
    ]


def _frozen_queues(state: StateMachine) -> Any:
    head = state.claims.passed_over.head

    def freeze(node: Any) -> Any:
        queues = [list(queue.items()) for queue in (node.held, node.waiting, node.observers, node.below_waiting)]
        counts = (node.units, node.shared, node.below_held, node.below_shared, node.below_observers)
        writers = (node.writers, node.below_writers)
        children = {segment: freeze(child) for segment, child in node.children.items()}
        limits = (sorted(node.claim_limits.items()), node.limited_held)
        return (
            queues,
            head(node.waiting),
            head(node.below_waiting),
            counts,
            writers,
            children,
            sorted(node.active),
            limits,
        )

    def freeze_pools(index: Any) -> Any:
        lines = [
            {path: (line.first(), sorted(line.pools)) for path, line in table.items()}
            for table in (index._names, index._ancestors)
        ]
        return lines, {
            number: (list(pool.waiters), index.list_unlocked(number)) for number, pool in index._pools.items()
        }

    def freeze_all(queues: Any) -> Any:
        pools = queues._pools and freeze_pools(queues._pools)
        return freeze(queues._root), queues.limits, pools

    windows = {
        (namespace, path): (
            list(window.waiting),
            head(window.waiting),
            window.units - sum(permit.units for permit in window.permits),
            window.waiting_units,
            window.units_by_session,
            list(window.hopeless or ()),
            window.unfit,
        )
        for namespace, index in state.marks.by_namespace.items()
        for path, window in index.windows.items()
    }
    return {name: freeze_all(queues) for name, queues in state.claims.queues.items()}, windows


def check_deadlines(state: StateMachine) -> None:
    """Check that every deadline that has yet to fire is in the heap."""
    heap: dict[tuple[int, int], int] = {}
    for deadline_ms, kind, number in state.deadlines.heap + state.deadlines.unpruned:
        heap[kind, number] = min(deadline_ms, heap.get((kind, number), deadline_ms))
    due = {
        (SESSION_ENDS, record.session): record.expires_at_ms
        for record in state.open_sessions.records()
        if record.session not in state.claims.sweeps
    }
    for record in state.claims.records():
        if state.claims.sweeps.find_deletion(record):
            continue  # the sweep ends it, so an entry that fires is not scheduled again, even after a renewal
        is_exempt = record.token and state.pins.is_pinned(record)
        if record.ends_at_ms > state.clock_ms or (record.ends_at_ms and not is_exempt):
            due[LEASE_ENDS if record.token else WAIT_ENDS, record.claim] = record.ends_at_ms
    for tombstone in state.tombstones.records():
        if tombstone.closed_until_ms:
            due[LOCK_DELAY_ENDS, tombstone.number] = tombstone.closed_until_ms
    for entry, deadline_ms in due.items():
        assert heap[entry] <= deadline_ms, f"{entry} is due at {deadline_ms} but the heap has a later entry"
    usage = state.marks.usage
    for record in state.marks.records():
        if (
            record.ends_at_ms > state.clock_ms
            or record.units
            or not state.pins.get_entities(record.namespace, record.path)
        ):
            due["mark", record.token], end = record.ends_at_ms, record.ends_at_ms << 64 | record.token
            for scope in usage._ensure_scopes(record):
                assert next(scope.ends.after(end - 1)) == end
    due |= {("grace", item.session): item.grace_ends_ms for item in state.open_sessions.records() if item.grace_ends_ms}
    next_ms = state.next_deadline_ms()
    if state.header.sweeps or state.header.grant_from:
        assert next_ms == max(state.clock_ms, 1), "unfinished work is due at once"
        return
    first_ms = min(due.values(), default=0)
    assert next_ms <= first_ms
    assert bool(next_ms) == bool(first_ms)


def check_nothing_overdue(state: StateMachine) -> None:
    """Check that everything due by the state's clock has ended."""
    for session in state.open_sessions.records():
        assert session.expires_at_ms > state.clock_ms, f"session {session.session} is overdue"
    for record in state.claims.records():
        overdue = 0 < record.ends_at_ms <= state.clock_ms
        assert not overdue or state.pins.is_pinned(record), f"claim {record.claim} is overdue"
