"""P6 for the full lease model: responses match effects, transactions are atomic, former owners have no effect."""

from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from lessor.core.state.machine import Outcome
from lessor.core.state.records import ClaimRecord
from lessor.core.wire.commands import (
    REQUEST_NUMBERS_PER_ATTACH,
    Adopt,
    Amend,
    AttachSession,
    Break,
    Command,
    DeleteSemaphore,
    DropNamespace,
    EndSession,
    EraseRegister,
    HeldBy,
    KeepAlive,
    OpenSession,
    PathIsFree,
    Pin,
    PutRegister,
    RegisterHasVersion,
    Release,
    ReportDisconnects,
    TokenHeld,
    Transact,
    Unpin,
    UpdateSemaphore,
    derive_proof,
)
from lessor.core.wire.entries import Entry
from lessor.core.wire.resources import Mode
from lessor.core.wire.results import (
    SESSION_EXPIRED,
    SESSION_STOLEN,
    Declined,
    Done,
    Failed,
    KeepAliveResult,
    Purged,
    Register,
    Released,
    SessionOpened,
    Transacted,
)
from lessor.core.wire.traits import SESSIONLESS

from ...checkers.base import Checker
from .view import Deduplicator, View, paths_overlap, slot_views

if TYPE_CHECKING:
    from lessor.core.wire.events import Event

    from ...world import World

UNAMBIGUOUS_EVENTS = ("written", "erased", "pinned", "unpinned", "semaphore_updated")
"""Events that are caused by one kind of operation only."""


class AtomicTransactions(Checker):
    """Compares the effects that a slot's responses report with its events."""

    guarantee = "P6"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.deduplicator = Deduplicator()
        self.seen: dict[tuple[int, int], None] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        before, after = slot_views(self.world)
        # A lock delay ends without an event, before the slot's commands are executed.
        delayed = [tombstone for tombstone in before.tombstones if tombstone.closed_until_ms > after.clock_ms]
        self._check_conditions(outcome, replace(before, tombstones=delayed))
        expected: Counter[tuple[Any, ...]] = Counter()
        released: list[int] = []
        purged = 0
        for command, result in self.deduplicator.executed(self.world.ledger.commands, outcome):
            parts = [(command.operation, result)]
            if isinstance(command.operation, Transact):
                results = result.results if isinstance(result, Transacted) else ()
                parts = list(zip(command.operation.steps, results, strict=bool(results)))
            for operation, step_result in parts:
                expected.update(_implied_events(operation, step_result))
                if isinstance(operation, Release) and isinstance(step_result, Released):
                    released.append(operation.token)
                if isinstance(step_result, Purged):
                    purged += step_result.count
        events = [event for event in outcome.events if event.kind in UNAMBIGUOUS_EVENTS]
        by_purge = [event for event in events if event.kind == "erased" and not event.token]
        if purged != len(by_purge):
            raise self.fail(f"in slot {slot} {purged} registers were reported as purged, but {len(by_purge)} were")
        actual = Counter((event.kind, event.namespace, event.path) for event in events if event not in by_purge)
        if expected != actual:
            raise self.fail(f"in slot {slot} the responses say {dict(expected)}, but the events are {dict(actual)}")
        ended = [
            event.token for event in outcome.events if event.kind == "released" or self.world.ledger.is_report(event)
        ]
        if any(token not in ended for token in released):
            raise self.fail(f"in slot {slot} tokens {released} were reported as released, but {ended} were released")

    def _check_conditions(self, outcome: Outcome, before: View) -> None:
        """Check a transaction's conditions if it is alone in its slot and no deadline fired just before it."""
        commands = self.world.ledger.commands
        retries = [self._is_retry(command) for command in commands if isinstance(command.operation, Transact)]
        due = ("expired", "session_expired", "timed_out", "granted", "cancelled")  # may have happened before it
        if len(commands) != 1 or any(event.kind in due for event in outcome.events):
            return
        operation, result = commands[0].operation, outcome.responses[0][1]
        if not isinstance(operation, Transact) or retries[0]:
            return
        unmet = [index for index, check in enumerate(operation.checks) if not _passes(check, before)]
        if isinstance(result, Transacted) and unmet:
            raise self.fail(f"{operation} was executed although check {unmet[0]} failed")
        if isinstance(result, Declined) and result.part == "check" and result.index not in unmet:
            raise self.fail(f"{operation} was declined for check {result.index}, which passed")

    def _is_retry(self, command: Command) -> bool:
        key = (command.session, command.number)
        seen = key in self.seen
        self.seen[key] = None
        return seen


def _passes(check: Any, view: View) -> bool:
    """Return whether a check of a transaction passes."""
    match check:
        case TokenHeld(token):
            return any(claim.token == token for claim in view.claims.values() if claim.token)
        case HeldBy(namespace, path, holder):
            return any(
                claim.token and claim.namespace == namespace and claim.holder == holder and resource.path == path
                for claim in view.claims.values()
                for resource in claim.resources
            )
        case PathIsFree(namespace, path):
            return not any(
                held.namespace == namespace and paths_overlap(resource.path, path)
                for held in view.held
                for resource in held.resources
            )
        case RegisterHasVersion(namespace, path, version):
            record = view.registers.get((namespace, path))
            return bool((record.version if record is not None else 0) == version)
        case _:
            return False


def _implied_events(operation: Any, step_result: Any) -> list[tuple[Any, ...]]:
    changed = isinstance(step_result, Register) or (isinstance(step_result, Done) and step_result.changed)
    kinds = {
        PutRegister: "written",
        EraseRegister: "erased",
        Pin: "pinned",
        Unpin: "unpinned",
        UpdateSemaphore: "semaphore_updated",
    }
    kind = kinds.get(type(operation))
    return [(kind, operation.namespace, operation.path)] if kind is not None and changed else []


class TargetedEffects(Checker):
    """Every claim that is broken, adopted or amended must be the target of a command in that slot, or of a sweep."""

    guarantee = "P6"
    full_model = True

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        before, after = slot_views(self.world)
        for claim in after.claims.values():
            old = before.claims.get(claim.claim)
            if old is not None and not old.pool and old.resources != claim.resources:
                self._check_shrunk(old, claim)
        for event in outcome.events:
            old = before.claims.get(event.claim)
            if event.kind == "broken" and old is not None and self.world.ledger.backlog.was_broken(old):
                continue
            if event.kind in ("broken", "adopted", "amended") and not any(
                _targets(command.operation, event) for command in self.world.ledger.commands
            ):
                raise self.fail(f"claim {event.claim}, token {event.token}, was {event.kind} without a request")

    def _check_shrunk(self, old: ClaimRecord, new: ClaimRecord) -> None:
        """A claim may shrink in place, but never grow."""
        for resource in new.resources:
            previous = next((candidate for candidate in old.resources if candidate.path == resource.path), None)
            shrunk = previous is not None and (
                resource == previous
                or (previous.mode == Mode.WRITE and resource.mode == Mode.READ)
                or (previous.mode == resource.mode == Mode.COUNT and resource.count < previous.count)
            )
            if not shrunk:
                raise self.fail(f"claim {new.claim} grew from {old.resources} to {new.resources}")
        self.world.mark("a claim made smaller")


def _targets(operation: Any, event: "Event") -> bool:
    match operation:
        case Break(token):
            return event.kind == "broken" and token == event.token
        case EndSession(session):
            return event.kind == "broken" and session == event.session
        case DropNamespace(name, force):
            return event.kind == "broken" and force and name == event.namespace
        case DeleteSemaphore(namespace, path, force):
            return event.kind == "broken" and force and event.concerns(namespace, path, below=False)
        case Adopt(token):
            return event.kind == "adopted" and token == event.token
        case Amend(claim):
            return event.kind == "amended" and claim == event.claim
        case _:
            return False


class SessionTakeover(Checker):
    """A session is taken over only with its key, and its former owner can do nothing with it."""

    guarantee = "P6"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.keys: dict[int, bytes] = {}
        self.attach: dict[int, int] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        slot_views(self.world)
        for command, (_, result) in zip(self.world.ledger.commands, outcome.responses, strict=True):
            operation = command.operation
            if isinstance(operation, OpenSession) and isinstance(result, SessionOpened):
                self.keys[result.session] = operation.key
            elif isinstance(operation, AttachSession) and isinstance(result, SessionOpened):
                self._check_attach(operation, result)
            elif isinstance(operation, KeepAlive) and isinstance(result, KeepAliveResult):
                for index, alive in enumerate(result.expires_at_ms):
                    session, number, _, proof = operation.pings[4 * index : 4 * index + 4]
                    self._check_owner(session, number, proof, operation, served=alive > 1)
            elif not isinstance(operation, (*SESSIONLESS, ReportDisconnects)):
                refused = isinstance(result, Failed) and result.code in (SESSION_EXPIRED, SESSION_STOLEN)
                self._check_owner(command.session, command.number, command.proof, command, served=not refused)

    def _check_attach(self, operation: AttachSession, result: SessionOpened) -> None:
        key, attach = self.keys.get(operation.session), self.attach.get(operation.session, 0)
        repeated = bool(operation.new_key) and (key, attach) == (operation.new_key, operation.attach)
        if key != operation.key and not repeated:
            raise self.fail(f"session {operation.session} was taken over with a wrong key")
        if operation.attach < self.attach.get(operation.session, 0):
            raise self.fail(f"session {operation.session} was taken over out of sequence, as {operation.attach}")
        self.attach[operation.session] = operation.attach
        self.keys[operation.session] = operation.new_key or operation.key

    def _check_owner(
        self, session: int, number: int, proof: int, request: Command | KeepAlive, *, served: bool
    ) -> None:
        attach = self.attach.get(session, 0)
        if number < attach * REQUEST_NUMBERS_PER_ATTACH:
            self.world.mark("a request of a stolen session")
            if served:
                raise self.fail(f"request {number} was executed after session {session} was taken over: {request}")
        elif number >= (attach + 1) * REQUEST_NUMBERS_PER_ATTACH or proof != derive_proof(self.keys.get(session, b"")):
            self.world.mark("a request of an intruder")
            if served:
                raise self.fail(f"request {number} of an intruder was executed in session {session}: {request}")
