"""A leader without a network: the real gateway, learner and lease tables, with checks on all that they produce.

Whatever the gateway submits is chosen. A follower applies the same entries without responding, and is replaced by a
snapshot from time to time.
"""

from collections import Counter, deque
from collections.abc import Callable
from typing import Any

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.effects import ClientConnection, Role
from lessor.core.gateway import Gateway
from lessor.core.gateway.host_reports import HostReport
from lessor.core.members.peer_policy import NodeSettings
from lessor.core.paxos.learner import Learner
from lessor.core.state.commands.access import all_visible
from lessor.core.state.machine import StateMachine
from lessor.core.state.snapshots import SnapshotJob, make_snapshot
from lessor.core.wire import versions
from lessor.core.wire.codec import decode, encode
from lessor.core.wire.commands import Command, ListMarks, Transact
from lessor.core.wire.entries import Batch, Entry, Lead
from lessor.core.wire.events import EventOrRun, expand_runs
from lessor.core.wire.messages import Applied, Chosen, Events, Leadership, SaveSlice, SaveState, Submit, Tick, Vote
from lessor.core.wire.requests import Response
from lessor.core.wire.results import (
    Cancelled,
    DeadlockDetected,
    Declined,
    Denied,
    Done,
    Failed,
    KeyedClaim,
    NotHeld,
    Purged,
    RenewedMany,
    Throttled,
    VersionMismatch,
)
from lessor.storage.directory import DataDirectory

from ...support.leases import check_consistent
from ...support.model.mark_rules import check_restore
from ...support.model.mark_steps import Moment, apply_in_steps, is_period
from ...support.model.permit_rules import list_violations
from ...support.saves import SavedRows
from .snapshots import to_bytes
from .timelines import EPOCH_MS


def has_succeeded(operation: Any, result: Any) -> bool:
    match result:
        case Failed() | Declined() | Denied() | DeadlockDetected() | NotHeld() | Throttled() | VersionMismatch():
            return False
        case Done(outcome) | Cancelled(outcome) | Purged(outcome):
            return bool(outcome)
        case RenewedMany(_, skipped):
            return len(skipped) < len(operation.tokens)
        case _:
            return True


def check_readable(message: Any) -> None:
    """Check that a message fits in a packet and can be decoded."""
    data = encode(message)
    assert len(data) < limits.PACKET_BYTES_MAX
    assert decode(data) == message


def check_mark_listings(state: StateMachine) -> None:
    """Check that the pages of `ListMarks` add up to the records that still count."""
    moment = Moment(state)
    marks = moment.list_current_marks()
    for namespace, path in {mark.name for mark in moment.marks.values()}:
        units = [mark.units for mark in marks.values() if mark.name == (namespace, path)]
        page = state.queries.evaluate(ListMarks(namespace, path, False, 0, 1), all_visible)
        periods = [mark for mark in marks.values() if mark.units and is_period(mark.name)]
        in_periods = [mark for mark in periods if (mark.name[0], mark.name[1][:-1]) == (namespace, path)]
        assert (page.count, page.units) == (len(units) + len(in_periods), sum(units))
        pages = [state.queries.evaluate(ListMarks(namespace, path[:1], True, 0, 2), all_visible)]
        while cursor := pages[-1].cursor:
            pages.append(state.queries.evaluate(ListMarks(namespace, path[:1], True, cursor, 2), all_visible))
        below = [token for token, mark in marks.items() if (mark.name[0], mark.name[1][0]) == (namespace, path[0])]
        assert [mark.token for page in pages for mark in page.marks] == below


class CheckedNode:
    def __init__(
        self, directory: DataDirectory, deliver: Callable[[ClientConnection, Any], None], *, strict: bool
    ) -> None:
        self.seen: Counter[Any] = Counter()
        """Counts results and successful commands by type, a transaction's parts as `(Transact, type)`, and events as
        `(kind, cause)`."""
        self.queue: deque[bytes] = deque()
        """The commands that await a slot."""
        self.now_ms, self.wall_offset_ms = 0, EPOCH_MS
        self.term = Ballot(0, 1)
        self._directory, self._deliver = directory, deliver
        self._settings = NodeSettings(1, "test", "1.2.3", {1: "tcp://h1:7411"}, strict)
        self._tables = directory.open_lease_tables()
        self._commands: dict[int, Command] = {}  # chosen, by tag
        self._requests: set[tuple[int, int]] = set()  # sessions and numbers
        self._tokens: dict[tuple[str, bytes], int] = {}  # the last that was reported for each idempotency key
        self._follower = StateMachine()
        self._saved = SavedRows(self._follower)
        self._boot(self._tables.load())

    @property
    def state(self) -> StateMachine:
        return self._learner.state

    def close(self) -> None:
        self._tables.close()

    # --- the log -----------------------------------------------------------------------------------------------------

    def elect(self) -> None:
        """Start a new term, which drops the commands that await a slot."""
        self.queue.clear()
        self.term, self._term_began_ms = Ballot(self.term.counter + 1, 1), self.now_ms
        leadership = Leadership("leader", self.term, 1)
        self._to_learner(leadership)
        self.to_gateway(leadership)
        self.choose(Lead(self.term))

    def commit(self) -> None:
        """Choose a batch of the submitted commands, even if there are none."""
        self.to_gateway(Tick(self.now_ms))
        commands, size = [], 0
        while self.queue and len(commands) < limits.BATCH_COMMANDS_MAX:
            if (size := size + len(self.queue[0])) > limits.BATCH_BYTES_MAX:
                break
            commands.append(self.queue.popleft())
        self._commands |= {command.tag: command for command in map(decode, commands)}
        wall_ms = self.now_ms + self.wall_offset_ms
        self.choose(Batch(self.term, self.now_ms - self._term_began_ms, tuple(commands), wall_ms))

    def choose(self, entry: Entry) -> None:
        slot = self.state.applied_upto + 1
        self._log[slot] = entry
        self._to_learner(Chosen(Vote(slot, self.term, encode(entry))))
        if self._saved.state is not self._follower:
            self._saved = SavedRows(self._follower)
        self._follower_events += self._apply_on_follower(slot, entry)
        self._saved.save_and_check()
        assert self._follower.header == self.state.header, "a follower agrees with the leader (P1)"
        self._to_learner(Tick(self.now_ms))
        if self._snapshot_job is not None:
            self._continue_snapshot(self._snapshot_job)

    # --- routing -----------------------------------------------------------------------------------------------------

    def to_gateway(self, message: Any) -> None:
        for send in self._gateway.step(message).sends:
            if isinstance(send.message, Submit):
                self.queue += send.message.commands
            elif isinstance(send.to, ClientConnection):
                self._deliver(send.to, decode(encode(send.message)))

    def _to_learner(self, message: Any) -> None:
        effects = self._learner.step(message)
        for _, error in self._learner.query_failures:  # a real node only logs it
            raise error
        for write in effects.writes:
            if isinstance(write, SaveSlice):
                self._tables.save_partial(self.state, write.count)
            else:
                assert isinstance(write, SaveState)
                self._tables.save(self.state)
        if self.state.history.archive_reads:
            self._tables.read_archive(self.state)
        for send in effects.sends:
            if isinstance(send.message, Events):
                self._check_events(send.message.events)
            elif send.to.role == Role.GATEWAY:
                if isinstance(send.message, Applied):
                    self._check_applied(send.message)
                self.to_gateway(send.message)

    # --- checks ------------------------------------------------------------------------------------------------------

    def _apply_on_follower(self, slot: int, entry: Entry) -> list[EventOrRun]:
        if self._follower.header.version < versions.MARKS:
            return self._follower.apply(slot, entry, responding=False).emitted
        outcome, steps = apply_in_steps(self._follower, slot, entry, responding=False)
        for step in steps:
            self.seen.update((event.kind, event.cause) for event in step.events)
            for violation in list_violations(step):
                raise AssertionError(f"{violation}, in slot {slot} at {step.command}")
        return outcome.emitted

    def _check_applied(self, applied: Applied) -> None:
        for notice in applied.notices:
            check_readable(notice)
        for tag, result in applied.responses:
            command = self._commands.pop(tag)
            check_readable(Response(command.number, applied.clock_ms, result, applied.cluster, applied.version))
            self.seen[type(result)] += 1
            # A request with a number that was used before may get the cached result of another operation.
            request, operation = (command.session, command.number), command.operation
            is_new = not command.session or request not in self._requests
            self._requests.add(request)
            if is_new and isinstance(result, KeyedClaim) and result.status.token:
                place = operation.claim.namespace, operation.key
                is_same = self._tokens.get(place) == result.status.token  # the first response was withdrawn
                assert is_same or self._tokens.get(place) not in self.state.claims.by_token, "two holders (P6)"
                self._tokens[place] = result.status.token
            if is_new and has_succeeded(operation, result):
                parts = (*operation.checks, *operation.steps) if isinstance(operation, Transact) else ()
                self.seen.update([type(operation), *((Transact, type(part)) for part in parts)])

    def _check_events(self, events: tuple[EventOrRun, ...]) -> None:
        assert list(events) == self._follower_events, "a follower emits the same events (P1)"
        self._follower_events.clear()
        for event in expand_runs(events):
            check_readable(event)

    def start_snapshot(self) -> None:
        """Start a snapshot, which is built in slices between the next entries."""
        self._snapshot_job = self._snapshot_job or make_snapshot(self.state)

    def _continue_snapshot(self, job: SnapshotJob) -> None:
        """Once the snapshot is complete, install it as a lagging node would. That node becomes the follower."""
        if (snapshot := next(job)) is None:
            return
        restored = StateMachine.restore(to_bytes(snapshot))
        for slot in range(snapshot.slot + 1, self.state.applied_upto + 1):
            restored.apply(slot, self._log[slot], responding=False)
        self._check_state(restored)
        self._follower, self._snapshot_job = restored, None

    def _check_state(self, copy: StateMachine) -> None:
        check_consistent(self.state)
        check_mark_listings(self._follower)
        assert copy.snapshot() == self._follower.snapshot() == self.state.snapshot()
        assert copy.access.rules == self.state.access.rules
        assert copy.context.size == self._follower.context.size == self.state.context.size

    # --- restarts ----------------------------------------------------------------------------------------------------

    def restart(self, report: HostReport | None = None) -> None:
        """Check that the reopened store equals the running state, and continue from it."""
        self._tables.save(self.state)
        self._tables.close()
        self._tables = self._directory.open_lease_tables()
        loaded = self._tables.load()
        self._check_state(loaded)
        self._boot(loaded, report)

    def replace_state(self, state: StateMachine) -> None:
        for violation in check_restore(self.state.snapshot(), Moment(state)):
            raise AssertionError(f"check_restore: {violation}")
        self._tables.replace(state)
        self._follower = StateMachine.restore(state.snapshot())
        self._boot(state)

    def _boot(self, state: StateMachine, report: HostReport | None = None) -> None:
        self._follower_events: list[EventOrRun] = []
        self._snapshot_job: SnapshotJob | None = None
        self._log: dict[int, Entry] = {}
        self._commands.clear()
        self._learner = Learner(1, (1,), state)
        self._gateway = Gateway(self._settings, awaits_host=report is not None)
        self.to_gateway(Tick(self.now_ms))
        self.to_gateway(self._learner.summary())
        if report is not None:
            self.to_gateway(report)
        self.elect()
