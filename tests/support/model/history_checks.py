"""Checks histories against the reference model and against restored nodes, and shrinks failing ones."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from lessor.core.state.machine import Outcome, StateMachine
from lessor.core.wire.commands import (
    Break,
    Cancel,
    CloseSession,
    Complete,
    DeleteSemaphore,
    Describe,
    DropNamespace,
    EndSession,
    ListClaims,
    Operation,
    ReadEvents,
    Release,
    ResizeSemaphore,
    Transact,
    Unpin,
    Upgrade,
    Withdraw,
)
from lessor.core.wire.entries import Batch, Entry
from lessor.core.wire.inspection import Search
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import (
    ClaimPage,
    ClaimStatus,
    Declined,
    EventPage,
    Failed,
    NotHeld,
    Renewed,
    SessionOpened,
    Transacted,
)

from ..backlogs import has_backlog
from ..leases import check_consistent, check_nothing_overdue
from ..old_logs import INSPECTIONS
from ..saves import SavedRows
from .lease_model import failed
from .lease_model_full import LeaseModel, decode_command
from .lease_model_marks import MarksModel
from .naive_queues import can_share, overlap

Run = Callable[[list[Entry], type[StateMachine]], None]


def decode_operations(entry: Entry) -> list[Operation | Upgrade]:
    return [decode_command(data).operation for data in entry.commands] if isinstance(entry, Batch) else []


# --- comparison with the model ---------------------------------------------------------------------------------------


def run_with_model(
    entries: list[Entry], cls: type[StateMachine] = StateMachine, counts: Counter[str] | None = None
) -> None:
    """Run a history, and raise AssertionError (or the state machine's own error) at the first difference."""
    state, model, checker = cls(), MarksModel(), GuaranteeChecker()
    saved = SavedRows(state)
    for slot, entry in enumerate(entries, start=1):
        if slot % 7 == 0:
            state = cls.restore(state.snapshot())
            saved = SavedRows(state)
        outcome = state.apply(slot, entry)
        plain = strip_messages(outcome)
        predicted = model.apply(entry, plain)
        for (tag, response), (_, expected), operation in zip(
            plain.responses, predicted.responses, decode_operations(entry), strict=False
        ):
            assert response == expected, f"the response to command {tag}, {operation}"
        assert len(plain.responses) == len(predicted.responses)
        assert plain.events == predicted.events, "events"
        assert plain.notices == predicted.notices, "notices"
        assert (state.clock_ms, state.revision) == (model.clock_ms, model.revision)
        checker.check(entry, outcome, state.clock_ms)
        check_nothing_overdue(state)
        saved.save_and_check()
        if counts is not None:
            count_coverage(entry, outcome, counts)
    check_matches_model(state, model)


def strip_messages(outcome: Outcome) -> Outcome:
    """Return the outcome without its human-readable messages."""

    def plain(result: Any) -> Any:
        match result:
            case Failed(code):
                return failed(code)
            case Declined(part, index):
                return Declined(part, index, "")
            case Transacted(results):
                return Transacted(tuple(plain(part) for part in results))
            case _:
                return result

    return replace(outcome, responses=[(tag, plain(result)) for tag, result in outcome.responses])


def check_matches_model(state: StateMachine, model: LeaseModel) -> None:
    """Compare the records with the model, since responses do not expose everything."""
    page = state.queries.evaluate(ListClaims("", 0, 500))
    assert isinstance(page, ClaimPage)
    assert page.claims == tuple(map(model.info, model.claims))
    for session, record in zip(model.sessions, state.open_sessions.records(), strict=True):
        cached = {
            reply.number: strip_messages(Outcome([(0, reply.result)])).responses[0][1] for reply in record.replies
        }
        assert (session.number, session.key, session.timeout_ms) == (record.session, record.key, record.timeout_ms)
        assert (session.expires_at_ms, session.acked_below) == (record.expires_at_ms, record.acked_below)
        assert (session.refused_below, session.attach) == (record.refused_below, record.attach)
        assert session.responses == cached
    expected = [
        (
            tombstone.number,
            tombstone.token,
            tombstone.ended_at_ms,
            tombstone.closed_until_ms,
            tombstone.reason,
            tombstone.cause,
        )
        for tombstone in model.tombstones
    ]
    tombstones = state.tombstones.records()
    assert expected == [
        (
            tombstone.claim,
            tombstone.token,
            tombstone.ended_at_ms,
            tombstone.closed_until_ms,
            tombstone.why,
            tombstone.cause,
        )
        for tombstone in tombstones
    ]
    pins = {(record.namespace, record.path): list(record.entities) for record in state.pins.table.records()}
    assert pins == model.pins
    registers = state.registers.table.records()
    assert {
        (record.namespace, record.path): (record.version, record.token, record.data) for record in registers
    } == model.registers
    semaphores = state.semaphores.table.records()
    assert {(record.namespace, record.path): (record.limit, record.data) for record in semaphores} == model.semaphores
    assert {record.name: record.config for record in state.namespaces.table.records()} == model.configs


class GuaranteeChecker:
    """Checks grant order, tokens and deadlines from responses and events alone."""

    def __init__(self) -> None:
        self.last_token = 0
        self.promised_ms: dict[int, int] = {}  # by token
        self.by_session: dict[int, bool] = {}  # by token: whether it lasts as long as its session
        self.session_until_ms: dict[int, int] = {}
        self.queue: dict[int, tuple[str, tuple[tuple[str, ...], ...]]] = {}  # waiting claims in order of arrival
        self.sessions: dict[int, int] = {}  # by waiting claim
        self.suspected_ms: dict[int, int] = {}  # by waiting claim: when a lease of its session first expired

    def check(self, entry: Entry, outcome: Outcome, clock_ms: int) -> None:
        operations = decode_operations(entry)
        client_actions = [
            operation
            for operation in operations
            if isinstance(operation, Release | Complete | Cancel | Withdraw | CloseSession | EndSession | Transact)
        ]
        operator_actions = [
            operation
            for operation in operations
            if isinstance(operation, Break | DropNamespace | DeleteSemaphore | EndSession)
        ]
        unpinned = any(isinstance(operation, Unpin | Transact) for operation in operations)
        expired = {event.session for event in outcome.events if event.kind == "session_expired"}
        for event in outcome.events:
            paths = (event.path, *event.others)
            for number in self.queue if event.kind == "expired" else ():
                if self.sessions[number] == event.session:
                    self.suspected_ms.setdefault(number, clock_ms)
            match event.kind:
                case "granted":
                    assert event.token > self.last_token, "tokens increase (P5)"
                    self.last_token = event.token
                    self.promised_ms[event.token] = event.expires_at_ms
                    self.queue.pop(event.claim, None)
                    for number, (namespace, others) in self.queue.items():
                        before = number < event.claim and namespace == event.namespace
                        overlaps = any(overlap(path, other) for path in paths for other in others)
                        may_be_absent = clock_ms >= self.suspected_ms.get(number, clock_ms) + 500  # the model is exact
                        assert may_be_absent or not (before and overlaps), "no claim overtakes another (P7)"
                case "queued":
                    self.sessions[event.claim] = event.session
                    self.queue[event.claim] = (event.namespace, paths)
                case "cancelled" | "timed_out":
                    self.queue.pop(event.claim, None)
                case "amended" if event.claim in self.queue:
                    self.queue[event.claim] = (event.namespace, paths)
                case "renewed":
                    assert event.expires_at_ms > self.promised_ms[event.token], "renew never shortens (P4)"
                    self.promised_ms[event.token] = event.expires_at_ms
                case "adopted":
                    self.promised_ms[event.token] = event.expires_at_ms
                case "released":
                    assert client_actions, "released without a request (P4)"
                case "broken":
                    assert operator_actions, "broken without an operator request (P4)"
                case "expired":
                    early = clock_ms < self.promised_ms[event.token]
                    assert not early or event.session in expired or unpinned, "expired early (P4)"
                case "session_opened" | "session_attached":
                    self.session_until_ms[event.session] = event.expires_at_ms
                case "session_expired":
                    assert clock_ms >= self.session_until_ms[event.session], "a session expired early (P4)"
                case _:
                    pass
        for _, result in outcome.responses:
            match result:
                case Renewed(expires_at_ms):
                    assert expires_at_ms <= max(self.promised_ms.values()), "a renewal that is not honoured (P4)"
                case SessionOpened(session, expires_at_ms):
                    self.session_until_ms[session] = expires_at_ms
                case _:
                    pass


def check_exclusion(state: StateMachine, resized_at: dict[tuple[str, tuple[str, ...]], int]) -> None:
    """Check that no two claims conflict (P3) and that no grant has taken a semaphore over its limit.

    Holders keep their units when a semaphore shrinks. `resized_at` maps each one to the last token before that.
    """
    held = [claim for claim in state.claims.records() if claim.token]
    units: Counter[tuple[str, tuple[str, ...]]] = Counter()
    limit: dict[tuple[str, tuple[str, ...]], int] = {}
    for index, claim in enumerate(held):
        for held_resource in claim.resources:
            units[claim.namespace, held_resource.path] += held_resource.units
            if held_resource.limit:
                limit[claim.namespace, held_resource.path] = held_resource.limit
            for other in held[:index]:
                for theirs in other.resources if other.namespace == claim.namespace else ():
                    compatible = not overlap(held_resource.path, theirs.path) or can_share(held_resource, theirs)
                    assert compatible, f"claims {claim.claim} and {other.claim} conflict (P3)"
    for semaphore in state.semaphores.table.records():
        limit[semaphore.namespace, semaphore.path] = semaphore.limit
    for key, maximum in limit.items():
        tokens = [claim.token for claim in held for r in claim.resources if (claim.namespace, r.path) == key]
        if max(tokens, default=0) <= resized_at.get(key, 0):
            continue
        exclusive = any(held_resource == Resource(key[1]) for claim in held for held_resource in claim.resources)
        assert exclusive or units[key] <= maximum, f"{units[key]} units of {key} are held, of {maximum}"


# --- comparison with restored nodes ----------------------------------------------------------------------------------


def run_with_restored_nodes(
    entries: list[Entry],
    cls: type[StateMachine] = StateMachine,
    counts: Counter[str] | None = None,
    *,
    postpones: bool = False,
) -> None:
    """Apply a history on four nodes: normal, non-responding, restored halfway, and restored before every entry."""
    normal, follower, once, often = cls(), cls(), cls(), cls()
    resized_at: dict[tuple[str, tuple[str, ...]], int] = {}
    for slot, entry in enumerate(entries, start=1):
        if slot == len(entries) // 2:
            once = cls.restore(normal.snapshot())
        often = cls.restore(often.snapshot())
        outcome, after_one, after_many = (node.apply(slot, entry) for node in (normal, once, often))
        follower.apply(slot, entry, responding=False)
        expected = normalize_outcome(entry, outcome)
        assert normalize_outcome(entry, after_one) == expected, "a restored node has the same outcomes (P1)"
        assert normalize_outcome(entry, after_many) == expected, "so does a node restored before every entry (P1)"
        for node, node_outcome in ((normal, outcome), (once, after_one), (often, after_many)):
            assert not find_false_gaps(node, node_outcome), "retained events are reported as missed"
        state = normal.snapshot()
        assert once.snapshot() == state, "a node that was restored has the same state (P1)"
        assert often.snapshot() == state, "so does a node restored before every entry (P1)"
        assert cls.restore(state).snapshot() == state, "a restored state has the same bytes (P1)"
        check_consistent(normal)
        if not (postpones and has_backlog(normal)):
            check_nothing_overdue(normal)
        resizes = [operation for operation in decode_operations(entry) if isinstance(operation, ResizeSemaphore)]
        resized_at |= {(resize.namespace, resize.path): normal.header.last_token for resize in resizes}
        check_exclusion(normal, resized_at)
        if counts is not None:
            count_coverage(entry, outcome, counts)
    assert follower.snapshot() == normal.snapshot(), "a non-responding node reaches the same state (P1)"


def find_false_gaps(state: StateMachine, outcome: Outcome) -> list[EventPage]:
    """Return the pages that report events as missed although the state still has them after the entry."""
    lost_upto = state.revision - len(state.history)
    return [page for _, page in outcome.responses if isinstance(page, EventPage) and page.missed_upto > lost_upto]


def normalize_outcome(entry: Entry, outcome: Outcome) -> Outcome:
    """Strip what is not replicated from an outcome: old events and intervals, and tree traversal order."""
    responses = list(outcome.responses)
    for index, (operation, (tag, result)) in enumerate(zip(decode_operations(entry), responses, strict=False)):
        if isinstance(operation, ReadEvents):
            assert isinstance(result, EventPage)
            responses[index] = (tag, EventPage((), 0, 0))
        elif isinstance(operation, INSPECTIONS) and not isinstance(operation, Search):
            responses[index] = (tag, NotHeld())
        elif isinstance(operation, Describe):
            assert isinstance(result, ClaimPage)
            claims = tuple(sorted(result.claims, key=lambda info: info.claim))
            responses[index] = (tag, replace(result, claims=claims))
    return replace(outcome, responses=responses)


# --- coverage --------------------------------------------------------------------------------------------------------


def count_coverage(entry: Entry, outcome: Outcome, counts: Counter[str]) -> None:
    """Count what happened, since a run that never reaches an interesting state proves nothing."""
    counts.update(event.kind for event in outcome.events)
    counts["notice"] += len(outcome.notices)
    for _, result in outcome.responses:
        counts[f"Failed {result.code}" if isinstance(result, Failed) else type(result).__name__] += 1
        if isinstance(result, ClaimStatus) and result.waiters_ahead > 1:
            counts["deep queue position"] += 1
    counts.update(f"requested {type(operation).__name__}" for operation in decode_operations(entry))
    if decode_operations(entry) and not outcome.responses:
        counts["straggler"] += 1


# --- shrinking -------------------------------------------------------------------------------------------------------


def find_failure(entries: list[Entry], run: Run, cls: type[StateMachine] = StateMachine) -> BaseException | None:
    try:
        run(entries, cls)
    except Exception as error:  # noqa: BLE001 - a failed check or a crash of the state: both are failures
        return error
    return None


def shrink(entries: list[Entry], run: Run) -> list[Entry]:
    """Reduce a failing history to a minimal one, by removing first entries and then commands."""
    while True:
        for smaller in smaller_histories(entries):
            if find_failure(smaller, run):
                entries = smaller
                break
        else:
            return entries


def smaller_histories(entries: list[Entry]) -> list[list[Entry]]:
    """Return every history with one entry removed, then every history with one command removed."""
    smaller = [entries[:index] + entries[index + 1 :] for index in reversed(range(len(entries)))]
    for index, entry in enumerate(entries):
        if isinstance(entry, Batch):
            for omitted in range(len(entry.commands)):
                fewer = entry.commands[:omitted] + entry.commands[omitted + 1 :]
                smaller.append([*entries[:index], replace(entry, commands=fewer), *entries[index + 1 :]])
    return smaller


def format_entry(entry: Entry) -> str:
    """Format an entry with its commands decoded."""
    if not isinstance(entry, Batch):
        return str(entry)
    commands = "".join(f"\n      {decode_command(data)}" for data in entry.commands)
    return f"Batch of {entry.term}, {entry.elapsed_ms} ms{commands}"
