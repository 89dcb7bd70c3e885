"""Cuts a log entry into steps, each with the records before and after it, for the checks in `mark_rules`.

A step is one command, a session's return, or the work that an entry does before or after its commands. Only records are
copied, so the checks do not depend on the indexes of the code that they judge.
"""

import re
from collections.abc import Iterator
from copy import copy
from dataclasses import dataclass, replace
from fractions import Fraction
from typing import Any, NamedTuple
from unittest import mock

from lessor.core.state.machine import Outcome, StateMachine
from lessor.core.state.records import ClaimRecord
from lessor.core.wire import causes, versions
from lessor.core.wire.commands import Claim, Command, Complete, CompleteLate, ReadResult, Release
from lessor.core.wire.entries import Batch, Entry
from lessor.core.wire.events import Event, expand_runs
from lessor.core.wire.results import ClaimStatus, Completed, Released, StoredResult, Transacted

Name = tuple[str, tuple[str, ...]]
"""A namespace and a path."""


class Mark(NamedTuple):
    name: Name
    units: int
    ends_at_ms: int
    claim: int
    session: int  # that may withdraw it
    owner: str
    fingerprint: bytes = b""
    result: bytes = b""

    @property
    def is_counter(self) -> bool:
        return bool(self.units) and not self.session


def is_period(name: Name) -> bool:
    return len(name[1]) > 1 and re.fullmatch(r"quota-(month|day|[1-9]\d*ms)@[-\d:.TZ]+", name[1][-1]) is not None


def list_marks(state: StateMachine) -> dict[int, Mark]:
    return {
        mark.token: Mark(
            (mark.namespace, mark.path),
            mark.units,
            mark.ends_at_ms,
            mark.claim,
            mark.session,
            mark.owner,
            mark.fingerprint,
            mark.result,
        )
        for mark in state.tables["marks"].records()
    }


def is_marked(marks: dict[int, Mark], name: Name) -> bool:
    return any(mark.name == name and not mark.units for mark in marks.values())


def count_units(marks: dict[int, Mark], name: Name) -> int:
    return sum(mark.units for mark in marks.values() if mark.name == name)


def list_names(claim: Any) -> list[Name]:
    return [(claim.namespace, resource.path) for resource in claim.resources]


class Limit(NamedTuple):
    """What a claim for marks asks of one name."""

    name: Name
    cost: int
    units_max: int
    window_ms: int

    @property
    def rank(self) -> tuple[Fraction, Name]:
        """Lower for a stricter limit, which admits fewer such claims per unit of time."""
        return Fraction(self.units_max, self.cost * self.window_ms), self.name

    def fits(self, marks: dict[int, Mark], at_ms: int = 0) -> bool:
        used = sum(mark.units for mark in marks.values() if mark.name == self.name and mark.ends_at_ms > at_ms)
        return used + self.cost <= self.units_max


def list_limits(claim: Any) -> list[Limit]:
    windows_ms = getattr(claim, "windows_ms", ()) or [claim.mark_ms] * len(claim.resources)
    pairs = zip(claim.resources, windows_ms, strict=True)
    return [Limit((claim.namespace, item.path), item.count, item.limit, window_ms) for item, window_ms in pairs]


def find_limit(claim: Any, event: Event) -> Limit:
    return next(limit for limit in list_limits(claim) if limit.name == (event.namespace, event.path))


def list_places(claim: ClaimRecord) -> list[Limit]:
    """Return the limits in whose queues a waiter stands unless it is hopeless, strictest first."""
    places = [limit for bit, limit in enumerate(list_limits(claim)) if claim.queues & 2**bit or not claim.windows_ms]
    return sorted(places, key=lambda limit: limit.rank) if places[1:] else places


class Move(NamedTuple):
    """A waiter for permits has arrived, changed queues, stepped out or stepped back in. No event shows where it is."""

    revision: int
    claim: ClaimRecord


class Moment:
    """A copy of the records that concern marks and waits. The waiter of a pool has all its names."""

    def __init__(self, state: StateMachine) -> None:
        tables, header = state.tables, state.header
        self.clock_ms, self.revision, self.grant_from = header.clock_ms, header.revision, header.grant_from
        self.sweeps, self.version, self.last_claim = header.sweeps, header.version, header.last_claim
        self.marks = list_marks(state)
        self.set_at_ms = {mark.token: mark.since_ms for mark in tables["marks"].records()}
        self.claims: dict[int, ClaimRecord] = {claim.claim: copy(claim) for claim in tables["claims"].records()}
        self.counts = {number: len(claim.resources) for number, claim in self.claims.items()}  # of the names it needs
        for claim in self.claims.values():
            if claim.pool:
                claim.resources = tables["pools"].record(claim.pool).resources
        self.permits = [mark for mark in tables["marks"].records() if mark.units]  # and their waiters, for their sizes
        self.permits += [claim for claim in self.claims.values() if claim.wants_permit]
        sessions = [session.record for session in state.open_sessions.in_order()]
        self.unresponsive = {record.session for record in sessions if record.unresponsive_since_ms}
        self.absent = {record.session for record in sessions if record.is_absent}
        self.listeners = {number: key.listeners for number, key in state.claims.keys.by_claim.items()}
        self.doomed = {number for number, claim in self.claims.items() if self.sweeps and state.claims.is_doomed(claim)}
        self.blocks = [tombstone for tombstone in tables["lapses"].records() if tombstone.closed_until_ms]
        self.is_paused = any(not block.namespace for block in self.blocks)  # after a restore
        self.pins = {(pin.namespace, pin.path) for pin in tables["pins"].records()}
        self.claims_max = {record.name: record.config.claims_max for record in tables["namespaces"].records()}
        self.rules = dict(state.access.rules)
        self.total_bytes, self.bytes_by_owner = state.context.size.total_bytes, dict(state.context.size.bytes_by_owner)
        self.byte_quotas = dict(state.context.byte_quotas)
        self.session_owners = {record.session: record.owner for record in sessions}
        caches = [session.replies.values() for session in state.open_sessions.by_number.values()]
        self.has_cached_result = any(StoredResult in map(type, replies) for replies in caches)
        self.losses = sum(state.context.stats.losses.values())

    def is_due(self, mark: Mark) -> bool:
        return mark.ends_at_ms <= self.clock_ms and (mark.units > 0 or mark.name not in self.pins)

    def list_current_marks(self) -> dict[int, Mark]:
        """Return the marks that count."""
        if self.version < versions.PROMPT_MARK_ENDS:
            return self.marks
        return {token: mark for token, mark in self.marks.items() if not self.is_due(mark)}


@dataclass
class Step:
    before: Moment
    after: Moment
    command: Command | None = None
    result: Any = None
    is_settling: bool = False  # old permits merge, which `counter_rules` checks instead of all other rules
    is_tick: bool = False  # the start of a batch, where deadlines fire
    events: tuple[Event, ...] = ()  # a repeated "marked" is called "extended" or "adjusted" here
    moves: tuple[Move, ...] = ()
    notices: tuple[ClaimStatus, ...] = ()  # of the whole entry

    @property
    def operation(self) -> Any:
        """The operation, without the fingerprint and the result that it may add to a mark."""
        operation = self.command and self.command.operation
        return operation.to_plain() if isinstance(operation, Complete | CompleteLate) else operation

    @property
    def owner(self) -> str:
        """The restricted key that sent the command, if any."""
        return self.command.key_name if self.command and self.command.restricted else ""

    def list_releases(self) -> list[Release]:
        """Return the successful releases, including those in a transaction."""
        if isinstance(self.result, Transacted):
            return [part for part in self.operation.steps if isinstance(part, Release)]
        return (
            [self.operation]
            if isinstance(self.operation, Release) and isinstance(self.result, Released | Completed)
            else []
        )

    def find_request(self, event: Event) -> ClaimRecord | Claim:
        """Return the claim that an event belongs to."""
        return self.before.claims.get(event.claim) or self.operation

    def replay(self) -> Iterator[tuple[Event, dict[int, Mark]]]:
        """Yield each event with the marks that should exist just before it."""
        marks = self.before.marks
        for event in self.events:
            yield event, marks
            marks = self.follow(marks, event)

    def follow(self, marks: dict[int, Mark], event: Event) -> dict[int, Mark]:
        """Return the marks that should exist after an event, going by what their claims asked for."""
        if event.kind == "unmarked":
            return {token: mark for token, mark in marks.items() if token != event.token}
        if event.kind == "extended":
            mark = marks[event.token]
            ends_at_ms = max(mark.ends_at_ms, event.clock_ms + self.operation.ttl_ms)
            return marks | {event.token: mark._replace(ends_at_ms=ends_at_ms)}
        if event.kind == "adjusted":
            mark = marks[event.token]
            return marks | {event.token: mark._replace(units=getattr(self.operation, "units", mark.units))}
        if event.kind != "marked":
            return marks
        request = self.find_request(event)
        if isinstance(request, ClaimRecord):
            session, owner = 0 if request.token else request.session, request.owner
        else:
            session, owner = self.command.session, self.owner
        name, units, _, duration_ms = find_limit(request, event)
        mark = Mark(name, units, event.clock_ms + duration_ms, event.claim, session, owner)
        return marks | {event.token: self._add_result(mark)}

    def _add_result(self, mark: Mark) -> Mark:
        if mark.units or not isinstance(self.result, Completed):
            return mark
        sent = self.command.operation
        return mark._replace(fingerprint=sent.fingerprint, result=b"" if self.result.refusals else sent.data)


def apply_in_steps(state: StateMachine, slot: int, entry: Entry, **options: bool) -> tuple[Outcome, list[Step]]:
    """Apply an entry. A retry that only gets its stored response is a step without a command."""
    start, execute = Moment(state), state._execute
    is_tick = isinstance(entry, Batch) and entry.term == state.header.term
    steps: list[Step] = []
    moves: list[Move] = []

    def cut(*command_and_result: Any) -> None:
        before = steps[-1].after if steps else start
        steps.append(Step(before, Moment(state), *command_and_result, is_tick=is_tick and not steps))
        steps[-1].moves = tuple(moves)
        moves.clear()

    def observe(command: Command, responding: bool) -> Any:  # noqa: FBT001
        progress = state.revision, state.header.grant_from
        if not steps or moves or (steps[-1].after.revision, steps[-1].after.grant_from) != progress:
            cut()  # the deadlines have fired, or elapsed marks were in the command's way
        session = state.open_sessions.get(command.session)
        was_answered = session is not None and command.number in session.replies
        is_retry = was_answered and type(command.operation) in state._handlers
        result = execute(command, responding or isinstance(command.operation, ReadResult))
        cut(*(() if is_retry else (command, result)))
        return result

    def observe_return(session: Any) -> None:
        on_return(session)
        cut()

    def observe_moves() -> None:
        if not steps:
            cut()
        resume()
        cut()

    def observe_settling() -> Any:
        if not any(is_period((mark.namespace, mark.path)) for mark in state.marks.records()):
            return settle()
        cut()
        awaited = settle()
        cut()
        steps[-1].is_settling = True
        return awaited

    def observe_postponed() -> None:
        if state.claims.keys.by_claim:
            cut()  # so that the next step shows which waiters with keys were postponed
        resume_grants()

    def observe_enqueue(claim: ClaimRecord) -> None:
        enqueue(claim)
        moves.append(Move(state.revision, copy(claim)))

    enqueue, state.marks.enqueue = state.marks.enqueue, observe_enqueue
    settle, state.marks.settle_permits = state.marks.settle_permits, observe_settling
    resume_grants = state.waiters.resume_grants
    on_return, resume = state.open_sessions.on_return, state.absences.resume
    state._execute, state.open_sessions.on_return, state.absences.resume = observe, observe_return, observe_moves
    try:
        with mock.patch.object(state.waiters, "resume_grants", observe_postponed):  # the simulator observes it too
            outcome = state.apply(slot, entry, **options)
    finally:
        del state._execute, state.absences.resume, state.marks.enqueue, state.marks.settle_permits
        state.open_sessions.on_return = on_return
    if not steps or moves or steps[-1].after.revision != state.revision:
        cut()
    events = list(expand_runs(outcome.emitted))
    for step in steps:
        step.notices = tuple(notice.status for notice in outcome.notices)
        step.events = tuple(
            replace(event, kind="adjusted" if event.cause == causes.ADJUSTED else "extended")
            if event.kind == "marked" and event.token in step.before.marks
            else event
            for event in events
            if step.before.revision < event.revision <= step.after.revision
        )
    return outcome, steps
