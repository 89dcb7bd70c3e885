"""The replicated state machine: applies log entries to the lease clock and all records.

The state depends only on the log. What it guarantees (docs/protocol.md, "Time" and "Claims"):
- A batch of another term than the highest `Lead` before it has no effect, nor has a `Lead` lower than that one.
- Everything due at or before a batch's time stamp ends before the batch's commands run, in the order of deadlines.
- Only its holder or an operator ends a grant early. A grant without a ttl also ends with its session (P4).
- No token is used twice, and every token is larger than all before it (P5).
- Overlapping claims are granted in the order of the log (P7), and a claim that ended leaves all queues (P10).
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any, Final

from .. import limits
from ..ballot import NO_BALLOT
from ..errors import Corrupt, ForeignDatabase, InvariantBroken, Malformed
from ..wire import causes, versions
from ..wire.access import Allow, ListKeys, Revoke
from ..wire.codec import decode_trusted, dumps, to_list
from ..wire.commands import (
    DEFAULT_NAMESPACE,
    PING_NUMBERS,
    QUERIES,
    SESSIONLESS,
    Adopt,
    AlterNamespace,
    Amend,
    AttachSession,
    Break,
    Cancel,
    Claim,
    Command,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    DropNamespace,
    EndSession,
    EraseRegister,
    KeepAlive,
    OpenSession,
    Operation,
    Pin,
    Ping,
    PurgeRegisters,
    PutRegister,
    Release,
    Renew,
    ResizeSemaphore,
    Step,
    Transact,
    Unpin,
    UpdateSemaphore,
    Upgrade,
)
from ..wire.compat import as_first_release
from ..wire.entries import Batch, Entry, Lead, Members, NoOp, Voter
from ..wire.results import (
    NAMESPACE_IN_USE,
    NO_SUCH_NAMESPACE,
    SESSION_EXPIRED,
    Cancelled,
    ClaimPage,
    ClaimStatus,
    Done,
    KeptAlive,
    NotHeld,
    Pong,
    Released,
    Result,
    SessionClosed,
    SessionOpened,
)
from .access import Access, all_visible
from .claims import Claims
from .context import Context, Outcome, failed
from .deadlines import NAME_OPENS, SESSION_ENDS, Deadline, Deadlines
from .deadlocks import Deadlocks
from .namespaces import Namespaces
from .pins import Pins
from .queries import Queries
from .record_checks import check_records
from .records import RECORD_KINDS, ClaimRecord, StateHeader
from .redaction import Redaction
from .registers import Registers
from .semaphores import Semaphores
from .sessions import Session, Sessions
from .snapshot_reader import read_snapshot
from .space import Space
from .tombstones import ALL_NAMESPACES, EndedLeases
from .transactions import Transactions

__all__ = ["LeaseState", "Outcome", "Session"]

_RELEASED: Final = Released()


class LeaseState:
    """The state after `applied_upto` slots. The same log gives the same bytes of `snapshot()` on every node (P1)."""

    def __init__(self, header: StateHeader | None = None) -> None:
        """Start empty, or with the header of a state whose records are restored afterwards."""
        self.header = header if header is not None else StateHeader()
        self.context = Context(self.header)
        self._deadlines = Deadlines()
        self.namespaces = Namespaces(self.context)
        self.ended_leases = EndedLeases(self.context)
        self.pins = Pins(self.context)
        self.sessions_open = Sessions(self.context, self._deadlines)
        self.claims = Claims(
            self.context, self._deadlines, self.sessions_open, self.namespaces, self.ended_leases, self.pins
        )
        self.semaphores = Semaphores(self.context, self.claims, self.namespaces)
        self.registers = Registers(self.context, self.claims, self.namespaces)
        self._deadlocks = Deadlocks(self.claims)
        self._transactions = Transactions(self.claims, self.pins, self.registers, self.semaphores)
        self.queries = Queries(
            self.context,
            self.sessions_open,
            self.claims,
            self.ended_leases,
            self.pins,
            self.semaphores,
            self.registers,
            self.namespaces,
        )
        self.history = self.queries.history
        self.access = Access(self.context, self.registers, self.claims, self.sessions_open)
        self._space = Space(self.context, self.claims, self.pins, self.registers, self.semaphores, self.access)
        self._redaction = Redaction(self.claims, self.ended_leases)
        self._strict = False
        self._handlers: dict[type, Callable[[Any, Session], Result]] = {
            Claim: lambda one, session: self.claims.claim(one, session, strict=self._strict),
            Cancel: self._cancel,
            Amend: self.claims.amend,
            Renew: lambda one, session: self.claims.renew(one.token, one.ttl_ms, session.record.session),
            Release: self._release,
            Break: self._break,
            Adopt: lambda one, session: self.claims.adopt(one.token, session),
            CreateSemaphore: lambda one, _: self.semaphores.create(one, strict=self._strict),
            UpdateSemaphore: lambda one, _: self.semaphores.update(one),
            ResizeSemaphore: lambda one, _: self.semaphores.resize(one),
            DeleteSemaphore: lambda one, _: self.semaphores.delete(one),
            Pin: self._pin,
            Unpin: self._unpin,
            CreateNamespace: lambda one, _: self.namespaces.create(one),
            AlterNamespace: lambda one, _: self.namespaces.alter(one),
            DropNamespace: self._drop_namespace,
            PutRegister: lambda one, _: self.registers.put(one),
            EraseRegister: lambda one, _: self.registers.erase(one),
            PurgeRegisters: lambda one, _: self.registers.purge(one),
            Transact: self._transact,
            Allow: lambda one, _: self.access.allow(one),
            Revoke: lambda one, _: self.access.revoke(one),
        }

    def discard(self) -> None:
        """Let the memory be freed as soon as nobody refers to this state. Nothing can be applied to it any more.

        Its parts refer to each other. Otherwise only Python's cycle collector could free them, which stops every thread
        and never checks the objects that a node started with.
        """
        self._handlers.clear()
        self.claims.find_deadlock = lambda _: None

    # --- reading -----------------------------------------------------------------------------------------------------

    @property
    def applied_upto(self) -> int:
        """The last slot applied."""
        return self.header.applied_upto

    @property
    def clock_ms(self) -> int:
        """The lease clock."""
        return self.header.clock_ms

    @property
    def revision(self) -> int:
        """The number of events so far."""
        return self.header.revision

    @property
    def sessions(self) -> int:
        """How many sessions are open."""
        return len(self.sessions_open)

    @property
    def held(self) -> int:
        """How many claims are granted."""
        return len(self.claims.by_token)

    @property
    def waiting(self) -> int:
        """How many claims wait."""
        return len(self.claims.all) - self.held

    def next_deadline_ms(self) -> int:
        """Return the next deadline on the lease clock, 0 if there is none."""
        return self._deadlines.next_ms(self._outdated)

    # --- applying ----------------------------------------------------------------------------------------------------

    def apply(self, slot: int, entry: Entry, *, answering: bool = True) -> Outcome:
        """Apply the entry of the next slot. Queries run only on the node that answers them.

        Raises:
            InvariantBroken: the slot is not the next one, or the clock would go back.
            Corrupt: a command in the entry cannot be read.
        """
        header = self.header
        if slot != header.applied_upto + 1:
            raise InvariantBroken(f"slot {slot} cannot follow slot {header.applied_upto}")
        header.applied_upto = slot
        context = self.context
        context.outcome = outcome = Outcome()
        context.wall_ms = 0
        match entry:
            case Batch():
                context.wall_ms = entry.wall_ms
                if entry.term == header.term != NO_BALLOT:
                    self._apply_batch(entry, answering)
            case Lead(ballot):
                if ballot > header.term:
                    header.term = ballot
                    header.base_ms = header.clock_ms
                    context.tally.leaders += 1
                    self._add_grace()
            case Members(epoch):
                if epoch != header.members.epoch + 1:
                    raise InvariantBroken(f"the members of epoch {epoch} cannot follow those of {header.members.epoch}")
                header.members = Members(epoch, _with_incarnations(entry.voters, header.members.voters))
                self.context.who, self.context.address = entry.who, entry.address
                self.context.emit("members_changed", path=tuple([str(voter.node) for voter in entry.voters]))
            case NoOp():
                pass
        spare = len(self._deadlines) - 1000
        if spare > 0 and spare > 2 * (len(self.claims.all) + self.sessions + len(self.ended_leases)):
            self._deadlines.prune(self._outdated)
        self.claims.prune()
        self.history.add(outcome.events)
        return outcome

    def _apply_batch(self, batch: Batch, answering: bool) -> None:  # noqa: FBT001 - private
        context, header = self.context, self.header
        context.who = context.address = ""
        self._advance_clock(header.base_ms + batch.elapsed_ms)
        context.tally.batch_commands.observe(len(batch.commands))
        answers = context.outcome.answers
        for command in self._read(batch.commands):
            context.who, context.address = command.who, command.address
            context.owner = command.who if command.limited else ""
            result = self._execute(command, answering)
            if answering:
                if command.limited:
                    result = self._redaction.redact(result, command.operation, self.access.sight(command.who))
                answers.append((command.tag, result if context.codes else as_first_release(result)))

    def _read(self, encoded: tuple[bytes, ...]) -> list[Command]:
        """Decode commands. The leader's gateway has checked them, and the journal has a checksum of each entry."""
        try:
            commands = decode_trusted(encoded)
        except Malformed as error:
            raise Corrupt(f"a command in slot {self.applied_upto} cannot be read: {error}") from error
        for command in commands:
            if type(command) is not Command:
                raise Corrupt(f"a command in slot {self.applied_upto} is a {type(command).__name__}")
        return commands

    def _execute(self, command: Command, answering: bool) -> Result:  # noqa: FBT001 - private
        operation: Any = command.operation
        once = type(operation) in self._handlers  # its response is kept for retries
        if not once:
            if isinstance(operation, Upgrade):
                return self._upgrade(operation)
            if isinstance(operation, SESSIONLESS):
                return self._execute_without_session(command, answering)
        sessions, number = self.sessions_open, command.number
        session = sessions.get(command.session)
        refused = SESSION_EXPIRED if session is None else session.refuses(number, command.proof)
        if session is None or refused:
            return failed(refused)
        sessions.touch(session, command.acked_below)
        if once:
            result = sessions.kept(session, number)
            if result is None:
                self._strict = command.strict
                context = self.context
                if command.limited or context.size.full:
                    result = self._refusal(command)
                if result is None:
                    result = self._run(operation, session)
                if not context.codes:
                    result = as_first_release(result)
                sessions.keep(session, number, result)
            return result
        if command.limited and (refusal := self.access.refusal(command.who, operation, command.session)):
            return refusal
        if isinstance(operation, Ping):
            return self._ping(operation.claims if answering else (), session)
        return SessionClosed(self._end_session(session, "session_closed"))

    def _upgrade(self, upgrade: Upgrade) -> Result:
        header = self.header
        _require_known(upgrade.version)
        changed = upgrade.version > header.version
        if changed:
            header.version = upgrade.version
            header.cluster = header.cluster or upgrade.cluster
            if upgrade.voters:
                voters = _with_incarnations(header.members.voters, upgrade.voters) or upgrade.voters
                header.members = Members(header.members.epoch, voters)
        return Done(changed)

    def _refusal(self, command: Command) -> Result | None:
        operation = command.operation
        if command.limited and (
            refused := self.access.refusal(command.who, operation, command.session)
            or self._space.refusal_over_quota(operation)
        ):
            return refused
        return self._space.refusal_when_full(operation) if self.context.size.full else None

    def _execute_without_session(self, command: Command, answering: bool) -> Result:  # noqa: FBT001
        refused = self.access.refusal(command.who, command.operation) if command.limited else None
        if refused is not None:
            return refused
        match command.operation:
            case OpenSession() as operation:
                # the default namespace always accepts sessions, so that the first namespace can be created
                absent = operation.namespace != DEFAULT_NAMESPACE and not self.namespaces.created(operation.namespace)
                if command.strict and absent:
                    return failed(NO_SUCH_NAMESPACE, "no_namespace", name=(operation.namespace,))
                return self.sessions_open.open(operation)
            case AttachSession() as operation:
                opened = self.sessions_open.attach(operation)
                return self.queries.attached(opened) if answering and isinstance(opened, SessionOpened) else opened
            case KeepAlive(pings):
                return self._keep_alive(pings)
            case EndSession(number):
                session = self.sessions_open.get(number)
                broken = self.header.version >= versions.ENDED_SESSION_BREAKS
                ended = self._end_session(session, "session_closed", broken=broken) if session is not None else 0
                return SessionClosed(ended)
            case ListKeys() as query:
                return self.access.page(query) if answering else ClaimPage((), 0, 0)
            case look:
                assert isinstance(look, QUERIES)
                if not answering:
                    return ClaimPage((), 0, 0)
                return self.queries.answer(look, self.access.sight(command.who) if command.limited else all_visible)

    def _run(self, operation: Operation, session: Session) -> Result:
        return self._handlers[type(operation)](operation, session)

    # --- time --------------------------------------------------------------------------------------------------------

    def _advance_clock(self, clock_ms: int) -> None:
        if clock_ms < self.header.clock_ms:
            raise InvariantBroken(f"the lease clock would go back from {self.header.clock_ms} to {clock_ms} ms")
        self.header.clock_ms = clock_ms
        for deadline_ms, kind, number in self._deadlines.due(clock_ms):
            if kind == SESSION_ENDS:
                self._end_if_due(number, deadline_ms)
            elif kind == NAME_OPENS:
                lapsed = self.ended_leases.opened(number)
                if lapsed is not None and lapsed.namespace != ALL_NAMESPACES:
                    self.claims.open(lapsed.claim, lapsed.namespace, lapsed.resources)
            else:
                self.claims.due(number, kind, deadline_ms)
        self.ended_leases.sweep()

    def _end_if_due(self, number: int, deadline_ms: int) -> None:
        session = self.sessions_open.get(number)
        if session is None:
            return
        if session.record.expires_at_ms > deadline_ms:  # kept alive in the meantime
            self._deadlines.add(session.record.expires_at_ms, SESSION_ENDS, number)
        else:
            self.context.tally.lateness_ms.observe(self.clock_ms - deadline_ms)
            self._end_session(session, "session_expired")

    def _outdated(self, deadline: Deadline) -> bool:
        _, kind, number = deadline
        if kind == SESSION_ENDS:
            return self.sessions_open.get(number) is None
        if kind == NAME_OPENS:
            return self.ended_leases.record(number) is None
        return self.claims.outdated(number, kind)

    def _add_grace(self) -> None:
        records = self.namespaces.table.records()
        grace_ms = {each.name: each.config.session_grace_ms for each in records if each.config.session_grace_ms}
        self.sessions_open.add_grace(grace_ms)

    # --- sessions ----------------------------------------------------------------------------------------------------

    def _keep_alive(self, pings: tuple[int, ...]) -> Result:
        if len(pings) % PING_NUMBERS:
            raise Corrupt(f"signs of life in slot {self.applied_upto} do not come in fours")
        keep = self.sessions_open.keep_alive
        places = range(0, len(pings), PING_NUMBERS)
        return KeptAlive(tuple([keep(*pings[place : place + PING_NUMBERS]) for place in places]))

    def _ping(self, claims: Sequence[int], session: Session) -> Pong:
        left = limits.WAITERS_COUNTED_MAX
        status: list[ClaimStatus] = []
        for claim in dict.fromkeys(claims):
            status.append(self.claims.status_for(claim, session, left))
            left = max(0, left - status[-1].waiters_ahead)
        return Pong(session.record.expires_at_ms, tuple(status))

    def _end_session(self, session: Session, kind: str, *, broken: bool = False) -> int:
        """End a session and its claims, and return how many grants ended. `broken`: an operator ended it."""
        ended = self.claims.end_of_session(session, kind, broken=broken)
        self.sessions_open.remove(session)
        record = session.record
        self.context.emit(
            kind, session=record.session, namespace=record.namespace, cause=causes.SESSION_ENDED if broken else ""
        )
        return ended

    # --- operations on several parts ---------------------------------------------------------------------------------

    def _cancel(self, operation: Cancel, session: Session) -> Cancelled:
        return self.claims.cancel(operation.claim, session)

    def _release(self, operation: Release, session: Session) -> Result:
        claim = self.claims.granted(operation.token)
        if claim is None:
            return NotHeld()
        self.claims.end(claim, "released", notify=claim.session != session.record.session)
        return _RELEASED

    def _break(self, operation: Break, session: Session) -> Result:  # noqa: ARG002 - every part is called like this
        claim = self.claims.granted(operation.token)
        if claim is None:
            return NotHeld()
        self.claims.end(claim, "broken", notify=True, why=operation.reason)
        return Released()

    def _pin(self, operation: Pin, session: Session) -> Result:  # noqa: ARG002
        pinned = bool(self.pins.of(operation.namespace, operation.path))
        done = self.pins.pin(operation)
        if not pinned and self.pins.of(operation.namespace, operation.path):
            self.claims.pinned(operation.namespace, operation.path)
        return done

    def _unpin(self, operation: Unpin, session: Session) -> Result:  # noqa: ARG002
        done = self.pins.unpin(operation)
        if done.changed and not self.pins.of(operation.namespace, operation.path):
            self.claims.unpinned(operation.namespace, operation.path)
        return done

    def _transact(self, operation: Transact, session: Session) -> Result:
        declined = self._transactions.first_refusal(operation)
        if declined is not None:
            return declined
        return self._transactions.run(operation, lambda step: self._run_step(step, session))

    def _run_step(self, step: Step, session: Session) -> Result:
        if isinstance(step, Renew):  # the answer goes to another session, so notify the holder in any case
            return self.claims.renew(step.token, step.ttl_ms, 0)
        return self._run(step, session)

    def _drop_namespace(self, operation: DropNamespace, session: Session) -> Result:
        """Remove a namespace, with `force` also everything in it except sessions: their clients find it empty."""
        name = operation.name
        tables = (self.semaphores.table, self.pins.table, self.registers.table)
        claims = self.namespaces.claims.get(name, 0)
        records = [record for table in tables for record in table.records() if record.namespace == name]
        used = (claims or records) and self.header.version >= versions.SPACE_IS_RECOVERABLE
        if not used and not self.namespaces.created(name):
            return failed(NO_SUCH_NAMESPACE, "namespace_not_created", name=(name,))
        others = sum(one.record.namespace == name and one is not session for one in self.sessions_open.every())
        if (claims or records or others) and not operation.force:
            return failed(NAMESPACE_IN_USE, "namespace_used", claims, len(records), others, name=(name,))
        for record in list(self.pins.table.records()):
            if record.namespace == name:
                self.pins.table.drop((name, record.path))
        # the last first, so that ending one claim grants no other
        for claim in [claim for claim in reversed(self.claims.records()) if claim.namespace == name]:
            if claim.claim in self.claims.all:
                kind = "broken" if claim.token else "cancelled"
                self.claims.end(claim, kind, causes.NAMESPACE_DROPPED, notify=True)
        for semaphore in self.semaphores.table.records():
            if semaphore.namespace == name:
                self.semaphores.drop((name, semaphore.path))
        for register in self.registers.table.records():
            if register.namespace == name:
                self.registers.table.drop((name, register.path))
        self.namespaces.drop(name)
        return Done(changed=True)

    # --- records and snapshots ---------------------------------------------------------------------------------------

    @property
    def tables(self) -> dict[str, Any]:
        """The parts with records, by the names of their tables: see `records.RECORD_KINDS`.

        Each has `record(number)`, `records()` and `changed`.
        """
        return {
            "sessions": self.sessions_open,
            "claims": self.claims,
            "lapses": self.ended_leases,
            "semaphores": self.semaphores.table,
            "pins": self.pins.table,
            "registers": self.registers.table,
            "namespaces": self.namespaces.table,
        }

    def count_changes(self) -> int:
        """Return how many records the next save has to write or delete."""
        return sum(len(table.changed) for table in self.tables.values())

    def take_changes(self, count: int) -> dict[str, list[int]]:
        """Return the numbers of up to `count` changed records by table, and no longer count them as changed."""
        taken = {}
        for name, table in self.tables.items():
            taken[name] = numbers = list(islice(table.changed, count))
            count -= len(numbers)
            for number in numbers:
                del table.changed[number]
        return taken

    def forget_changes(self) -> None:
        """Count no record as changed."""
        for table in self.tables.values():
            table.changed.clear()

    def snapshot(self) -> bytes:
        """Return the whole state as bytes, the same on every node that applied the same slots."""
        return dumps(self.plain())

    def plain(self) -> list[Any]:
        """Return the whole state as plain lists, numbers, strings and bytes: the contents of a snapshot."""
        rows = [list(map(to_list, table.records())) for table in self.tables.values()]
        return [to_list(self.header), *rows]

    @classmethod
    def restore(cls, data: bytes | bytearray) -> "LeaseState":
        """Return the state of a snapshot.

        Raises:
            Malformed: the bytes are not the snapshot of a consistent state.
        """
        header, rows, events = read_snapshot(data)
        state = cls.from_records(header, *rows)
        state.history.restore(events, state.revision)
        return state

    @classmethod
    def from_records(cls, header: Any, *rows: list[Any]) -> "LeaseState":
        """Return the state of these records, in the order of `RECORD_KINDS`. Lists at the end may be missing.

        Raises:
            Malformed: records are of the wrong kind or contradict each other.
            ForeignDatabase: a newer release wrote them, with rules that this one does not know.
        """
        if isinstance(header, StateHeader):
            _require_known(header.version)
        given = [*rows, *([] for _ in range(len(RECORD_KINDS) - len(rows)))]
        sessions, claims, lapses, semaphores, pins, registers, namespaces = check_records(header, *given)
        state = cls(header)
        for record in namespaces:
            state.namespaces.table.put(record.name, record)
        for record in sessions:
            state.sessions_open.add(Session(record, {reply.number: reply.result for reply in record.replies}))
        for record in semaphores:
            state.semaphores.restore(record)
        for record in pins:
            state.pins.table.put((record.namespace, record.path), record)
        for record in registers:
            state.registers.table.put((record.namespace, record.path), record)
        state.access.restore()
        state._restore_claims(claims, lapses)
        state.forget_changes()
        return state

    def _restore_claims(self, claims: list[Any], lapses: list[Any]) -> None:
        """Restore what is held, in the order of the tokens, then queue waiting claims in the order of arrival."""
        for record in lapses:
            self.ended_leases.restore(record)
            if record.closed_until_ms:
                self._deadlines.add(record.closed_until_ms, NAME_OPENS, record.number)
        closed = [record for record in lapses if record.closed_until_ms and record.namespace != ALL_NAMESPACES]
        granted = [claim for claim in claims if claim.token]
        for record in sorted((*closed, *granted), key=lambda record: record.token):
            if isinstance(record, ClaimRecord):
                self.claims.add(record)
            else:
                self.claims.keep_closed(record)
        for claim in claims:
            if not claim.token:
                self.claims.add(claim)
        self.claims.restored()


def _with_incarnations(voters: tuple[Voter, ...], recorded: tuple[Voter, ...]) -> tuple[Voter, ...]:
    """Fill in the incarnations of founders. A change may have been planned before the upgrade that recorded them."""
    known = {voter.node: voter.incarnation for voter in recorded if not voter.since}
    return tuple([replace(voter, incarnation=voter.incarnation or known.get(voter.node, 0)) for voter in voters])


def _require_known(version: int) -> None:
    if version > versions.LATEST:
        raise ForeignDatabase(
            f"the cluster's state has version {version}, this release of lessor knows versions up to "
            f"{versions.LATEST}: install the newer release on this node, too"
        )
