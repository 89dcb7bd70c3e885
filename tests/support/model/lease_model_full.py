"""The full reference model, which adds sessions, cached responses and all other records to the claims model."""

import copy
from dataclasses import replace
from functools import lru_cache
from typing import Any

from lessor.core import limits
from lessor.core.state.machine import Outcome
from lessor.core.wire.codec import decode
from lessor.core.wire.commands import (
    ANY_VERSION,
    KEEP,
    REQUEST_NUMBERS_PER_ATTACH,
    Adopt,
    AlterNamespace,
    Amend,
    AttachSession,
    Break,
    Cancel,
    Claim,
    CloseSession,
    Command,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    Describe,
    DropNamespace,
    EndSession,
    EraseRegister,
    GetRegister,
    HeldBy,
    KeepAlive,
    ListBreakable,
    ListClaims,
    NamespaceConfig,
    OpenSession,
    Operation,
    PathIsFree,
    Pin,
    Ping,
    PurgeRegisters,
    PutRegister,
    RegisterHasVersion,
    Release,
    Renew,
    RenewMany,
    ResizeSemaphore,
    TokenHeld,
    Transact,
    Unblock,
    Unpin,
    UpdateSemaphore,
    Upgrade,
    Validate,
    Withdraw,
)
from lessor.core.wire.entries import Batch, Entry, Lead
from lessor.core.wire.resources import Mode
from lessor.core.wire.results import (
    Breakable,
    Cancelled,
    ClaimInfo,
    ClaimPage,
    ClaimStatus,
    Declined,
    Done,
    Failed,
    KeepAliveResult,
    NotHeld,
    Pong,
    Purged,
    Register,
    Released,
    Result,
    SessionClosed,
    SessionOpened,
    Transacted,
    Valid,
    VersionMismatch,
)
from lessor.core.wire.traits import QUERIES

from .lease_model import GONE, HELD, V1_TEXTS, WAITING, ClaimsModel, ModelClaim, ModelOutcome, ModelSession, failed
from .naive_queues import Path, overlap

STEP_ORDER: dict[type, int] = {Release: 1, Unpin: 2}
"""Steps that end grants run last in a transaction."""


def as_cached_in_v1(result: Result) -> Result:
    """Version 1 stores a cause as text, and not whether a grant is pinned."""
    if isinstance(result, Transacted):
        return Transacted(tuple(map(as_cached_in_v1, result.results)))
    return (
        replace(result, pinned=False, cause="", reason=V1_TEXTS.get(result.cause, ""))
        if isinstance(result, ClaimStatus)
        else result
    )


class LeaseModel(ClaimsModel):
    """The reference model for the whole state machine."""

    def __init__(self) -> None:
        super().__init__()
        self.registers: dict[tuple[str, Path], tuple[int, int, bytes]] = {}  # version, token, data
        self.strict = False

    def apply(self, entry: Entry, outcome: Outcome) -> ModelOutcome:
        """Apply an entry; the real outcome is used only where several are correct."""
        self.slot += 1
        self.outcome = ModelOutcome()
        if isinstance(entry, Lead) and entry.ballot > self.term:
            self.term, self.base_ms = entry.ballot, self.clock_ms
            for session in self.sessions:
                if session.grace_ends_ms:
                    session.unresponsive_since_ms = session.grace_ends_ms = 0
            self.extend_grace()
        elif isinstance(entry, Batch) and entry.term == self.term:
            self.clock_ms, self.wall_ms = self.base_ms + entry.elapsed_ms, entry.wall_ms
            self.handle_deadlines()
            for claim in self.claims:  # after a change of leader, some may be ready
                if not claim.is_observer and self.is_grantable(claim):
                    self.serve(claim)
            self.sweep()
            for data, (_, self.actual) in zip(entry.commands, outcome.responses, strict=True):
                command = decode_command(data)
                self.outcome.responses.append((command.tag, self.respond(command)))
            self.pass_over_absent()
        return self.outcome

    def extend_grace(self) -> None:
        for session in self.sessions:
            grace_ms = self.config(session.namespace).session_grace_ms
            if grace_ms:
                until_ms = self.clock_ms + session.timeout_ms + grace_ms
                session.expires_at_ms = max(session.expires_at_ms, until_ms)

    def sweep(self) -> None:
        """Drop the tombstones that keep no name closed and are past their retention time."""
        late_ms = self.clock_ms - limits.TOMBSTONE_RETENTION_MS
        self.tombstones = [
            tombstone for tombstone in self.tombstones if tombstone.closed_until_ms or tombstone.ended_at_ms > late_ms
        ]

    # --- sessions ----------------------------------------------------------------------------------------------------

    def open_session(self, request: OpenSession) -> Result:
        session = next((session for session in self.sessions if session.key == request.key), None)
        if session is None:
            self.last_session += 1
            until_ms = self.clock_ms + request.timeout_ms
            session = ModelSession(self.last_session, request.key, request.timeout_ms, request.namespace, until_ms)
            self.sessions.append(session)
            self.emit("session_opened", session=session.number, namespace=session.namespace, expires_at_ms=until_ms)
        self.keep_alive(session)
        return SessionOpened(session.number, session.expires_at_ms, session.attach)

    def attach(self, request: AttachSession) -> Result:
        session = self.find_session(request.session)
        if session is None:
            return failed("session_expired")
        rotates = request.new_key != b""
        again = rotates and request.new_key == session.key and request.attach == session.attach
        if not again:
            if session.key != request.key:
                return failed("out_of_sequence" if rotates and request.attach <= session.attach else "wrong_key")
            if request.attach < session.attach or (rotates and request.attach == session.attach):
                return failed("out_of_sequence")
            if any(other.key == request.new_key for other in self.sessions):
                return failed("wrong_key")
        if request.attach > session.attach:
            session.attach, session.responses = request.attach, {}
            session.key = request.new_key or session.key
            session.acked_below = session.refused_below = request.attach * REQUEST_NUMBERS_PER_ATTACH
        session.timeout_ms = request.timeout_ms
        self.keep_alive(session)
        until_ms = session.expires_at_ms
        self.emit("session_attached", session=session.number, namespace=session.namespace, expires_at_ms=until_ms)
        # sessions in these histories have few claims, which fit on the first page
        claims = tuple(self.info(claim) for claim in self.claims if claim.session == session.number)
        return SessionOpened(session.number, session.expires_at_ms, session.attach, claims)

    def keep_alive(self, session: ModelSession, acked_below: int = 0) -> int:
        session.expires_at_ms = max(session.expires_at_ms, self.clock_ms + session.timeout_ms)
        session.acked_below = max(session.acked_below, acked_below)
        session.responses = {
            number: cached for number, cached in session.responses.items() if number >= session.acked_below
        }
        if session.unresponsive_since_ms:
            self.welcome_back(session)
        return session.expires_at_ms

    def keep_alive_many(self, pings: tuple[int, ...]) -> Result:
        until_ms = []
        for session, number, acked_below, proof in zip(*[iter(pings)] * 4, strict=True):
            owner = self.find_session(session)
            refused = self.authenticate(owner, number, proof)
            if owner is None or refused:
                until_ms.append(1 if refused == "session_stolen" else 0)
            else:
                until_ms.append(self.keep_alive(owner, acked_below))
        return KeepAliveResult(tuple(until_ms))

    def authenticate(self, session: ModelSession | None, number: int, proof: int) -> str:
        """Return the error code if the sender is a former owner of the session or never owned it, else ""."""
        if session is None:
            return "session_expired"
        if number < session.attach * REQUEST_NUMBERS_PER_ATTACH:
            return "session_stolen"
        early = number >= (session.attach + 1) * REQUEST_NUMBERS_PER_ATTACH
        return "session_expired" if early or proof != int.from_bytes(session.key) >> 65 else ""

    def own_claim_status(self, number: int, session: ModelSession) -> ClaimStatus:
        for claim in self.claims:
            if claim.number == number and claim.session == session.number:
                return self.with_contention(self.status(claim), claim)
        reason, cause = next(
            ((tombstone.reason, tombstone.cause) for tombstone in self.tombstones if tombstone.number == number),
            ("", ""),
        )
        foreign = next((claim for claim in self.claims if claim.number == number), None)
        return self.with_contention(ClaimStatus(number, GONE, 0, 0, 0, reason=reason, cause=cause), foreign)

    # --- commands ----------------------------------------------------------------------------------------------------

    def respond(self, command: Command) -> Result:
        operation = command.operation
        if isinstance(operation, QUERIES):
            return self.query(operation)
        match operation:
            case OpenSession():
                if command.strict and operation.namespace not in (*self.configs, "default"):
                    return failed("no_such_namespace")
                return self.open_session(operation)
            case AttachSession():
                return self.attach(operation)
            case KeepAlive(pings):
                return self.keep_alive_many(pings)
            case EndSession(number):
                session = self.find_session(number)
                ended = 0 if session is None else self.end_session(session, "session_closed", by_operator=True)
                return SessionClosed(ended)
            case Upgrade(version):
                before, self.version = self.version, max(self.version, version)
                return Done(self.version > before)
            case _:
                pass
        session = self.find_session(command.session)
        refused = self.authenticate(session, command.number, command.proof)
        if session is None or refused:
            return failed(refused)
        self.keep_alive(session, command.acked_below)
        match operation:
            case Ping(claims):
                return Pong(
                    session.expires_at_ms,
                    tuple(self.own_claim_status(number, session) for number in dict.fromkeys(claims)),
                )
            case CloseSession():
                return SessionClosed(self.end_session(session, "session_closed"))
            case Withdraw(numbers):
                for number in sorted(numbers, reverse=True):
                    response = self.respond_once(session, number, lambda: failed("stale_number"))
                    if isinstance(response, ClaimStatus):
                        self.execute(Cancel(response.claim), session)
                return Done(True)
            case _:
                self.strict = command.strict
                return self.respond_once(session, command.number, lambda: self.execute(operation, session))

    def respond_once(self, session: ModelSession, number: int, respond) -> Result:
        if number < session.acked_below:
            return failed("stale_number")
        if number not in session.responses:
            if number < session.refused_below or len(session.responses) >= limits.REPLIES_PER_SESSION_MAX:
                session.refused_below = max(session.refused_below, number + 1)
                return failed("too_many")
            result = respond()
            session.responses[number] = result if self.version > 1 else as_cached_in_v1(result)
        return session.responses[number]

    def execute(self, operation: Operation, session: ModelSession) -> Result:
        match operation:
            case Claim():
                return self.claim(operation, session, strict=self.strict)
            case Cancel(number):
                for claim in self.claims:
                    if claim.number == number and claim.session == session.number:
                        previous_phase = HELD if claim.token else WAITING
                        self.end(claim, "released" if claim.token else "cancelled")
                        return Cancelled(previous_phase)
                return Cancelled(GONE)
            case Amend():
                return self.amend(operation, session)
            case Renew():
                return self.renew(operation, session)
            case RenewMany():
                return self.renew_many(operation, session)
            case Adopt(token):
                return self.adopt(token, session)
            case Release():
                own = self.find_for_holder(operation)
                if not isinstance(own, ModelClaim):
                    return own
                self.end(own, "released", notify=own.session != session.number)
                return Released()
            case Break(token, reason):
                held = self.find_grant(token)
                if held is not None:
                    self.end(held, "broken", notify=True, reason=reason)
                return NotHeld() if held is None else Released()
            case Unblock(number, reason):
                blocking = [item for item in self.tombstones if item.number == number and item.closed_until_ms]
                for tombstone in blocking:
                    self.emit("unblocked", replace(tombstone, session=0), reason=reason)
                    tombstone.closed_until_ms = 0
                    self.trim_tombstones()
                    self.release_names(tombstone)
                return Done(bool(blocking))
            case PurgeRegisters():
                return self.purge(operation)
            case Transact():
                return self.transact(operation, session)
            case CreateNamespace() | AlterNamespace() | DropNamespace():
                return self.execute_on_namespace(operation, session)
            case _:
                return self.execute_on_path(operation)

    # --- semaphores, pins and registers ------------------------------------------------------------------------------

    def execute_on_path(self, operation: Any) -> Result:
        location = (operation.namespace, operation.path)
        match operation:
            case CreateSemaphore(namespace, path, limit, data):
                if self.strict and namespace not in self.configs:
                    return failed("no_such_namespace")
                if location in self.semaphores:
                    return failed("semaphore_exists")
                if self.claims_on(namespace, path):
                    return failed("semaphore_in_use")
                self.semaphores[location] = (limit, data)
                return self.done("semaphore_created", location)
            case UpdateSemaphore(_, _, data):
                if location not in self.semaphores:
                    return failed("no_such_semaphore")
                limit, before = self.semaphores[location]
                self.semaphores[location] = (limit, data)
                return self.done("semaphore_updated", location) if data != before else Done(changed=False)
            case ResizeSemaphore(namespace, path, limit):
                if location not in self.semaphores:
                    return failed("no_such_semaphore")
                before, data = self.semaphores[location]
                if before == limit:
                    return Done(changed=False)
                matching = [
                    resource
                    for claim in self.waiters(namespace)
                    for resource in claim.resources
                    if resource.path == path
                ]
                if any(item.count > limit for item in matching):
                    return failed("semaphore_in_use")
                self.semaphores[location] = (limit, data)
                done = self.done("semaphore_updated", location)
                self.grant_ready(namespace)
                return done
            case DeleteSemaphore(namespace, path, force):
                if location not in self.semaphores:
                    return failed("no_such_semaphore")
                existing = self.claims_on(namespace, path)
                if existing and not force:
                    return failed("semaphore_in_use")
                for claim in reversed(existing):
                    if claim in self.claims:
                        kind = "broken" if claim.token else "cancelled"
                        self.end(claim, kind, "semaphore_deleted", notify=True)
                del self.semaphores[location]
                return self.done("semaphore_deleted", location)
            case Pin(_, _, entity):
                if entity in self.pins.get(location, []):
                    return Done(changed=False)
                if len(self.pins.get(location, [])) >= limits.PINS_PER_NAME_MAX:
                    return failed("too_many")
                first = location not in self.pins
                self.pins.setdefault(location, []).append(entity)
                done = self.done("pinned", location, holder=entity)
                for claim in self.claims_on(*location) if first else ():
                    if claim in self.claims:
                        self.notify_holder(claim, None)
                return done
            case Unpin(_, _, entity):
                return self.unpin(location, entity)
            case PutRegister() | EraseRegister():
                return self.write(operation, location)
            case _:
                raise AssertionError(operation)

    def claims_on(self, namespace: str, path: Path) -> list[ModelClaim]:
        """Return the claims that hold this exact path, then those that wait for it."""
        existing = [*self.holders(namespace), *self.waiters(namespace)]
        return [claim for claim in existing if any(resource.path == path for resource in claim.resources)]

    def done(self, kind: str, location: tuple[str, Path], token: int = 0, holder: str = "") -> Done:
        self.emit(kind, namespace=location[0], path=location[1], token=token, holder=holder)
        return Done(changed=True)

    def unpin(self, location: tuple[str, Path], entity: str) -> Result:
        if entity not in self.pins.get(location, []):
            return Done(changed=False)
        self.pins[location].remove(entity)
        done = self.done("unpinned", location, holder=entity)
        if self.pins[location]:
            return done
        del self.pins[location]
        for claim in self.claims_on(*location):
            overdue = claim in self.claims and claim.token and 0 < claim.ends_at_ms <= self.clock_ms
            if overdue and not self.is_pinned(claim):
                self.end(claim, "expired", "unpinned", notify=True)
            elif claim in self.claims and not self.is_pinned(claim):
                self.notify_holder(claim, None)
        return done

    def write(self, operation: PutRegister | EraseRegister, location: tuple[str, Path]) -> Result:
        claim = self.find_grant(operation.token)
        if claim is None:
            return NotHeld()
        write_paths = [resource.path for resource in claim.resources if resource.mode == Mode.WRITE]
        if claim.namespace != location[0] or not any(location[1][: len(path)] == path for path in write_paths):
            return failed("not_covered")
        version, _, _ = self.registers.get(location, (0, 0, b""))
        if operation.version not in (ANY_VERSION, version):
            return VersionMismatch(version)
        if isinstance(operation, EraseRegister):
            if not version:
                return Done(changed=False)
            del self.registers[location]
            return self.done("erased", location, operation.token, claim.request.holder)
        self.done("written", location, operation.token, claim.request.holder)
        self.registers[location] = (self.revision, operation.token, operation.data)
        return Register(self.revision, operation.token, b"")

    def purge(self, operation: PurgeRegisters) -> Result:
        """Purge in one command; the histories never have enough registers to need a second."""
        top = (operation.namespace, operation.path)
        version, _, _ = self.registers.get(top, (0, 0, b""))
        if operation.version not in (ANY_VERSION, version):
            return VersionMismatch(version)
        under = [location for location in self.registers if (location[0], location[1][: len(top[1])]) == top]
        erased = [location for location in under if operation.below or location == top]
        for location in erased:
            del self.registers[location]
            self.done("erased", location)
        if erased:
            self.done("registers_purged", top)
        return Purged(len(erased), 0)

    # --- transactions ------------------------------------------------------------------------------------------------

    def transact(self, operation: Transact, session: ModelSession) -> Result:
        """Dry-run the steps on a copy of the model, and apply them only if all succeed."""
        for index, check in enumerate(operation.checks):
            if not self.holds(check):
                return Declined("check", index, "")
        trial = copy.deepcopy(self)
        if isinstance(trial.try_steps(operation, session.number), Declined):
            return trial.try_outcome
        return self.try_steps(operation, session.number)

    try_outcome: Result

    def try_steps(self, operation: Transact, session: int) -> Result:
        owner = self.find_session(session)
        assert owner is not None
        numbered = sorted(enumerate(operation.steps), key=lambda step: STEP_ORDER.get(type(step[1]), 0))
        results = {
            index: self.renew(step, None) if isinstance(step, Renew) else self.execute(step, owner)
            for index, step in numbered
        }
        refusals = (Failed, VersionMismatch, NotHeld, ClaimStatus)
        bad = [index for index in sorted(results) if isinstance(results[index], refusals)]
        done: Any = tuple(results[index] for index in sorted(results))
        self.try_outcome = Declined("step", bad[0], "") if bad else Transacted(done)
        return self.try_outcome

    def holds(self, check: Any) -> bool:
        match check:
            case TokenHeld(token):
                return self.find_grant(token) is not None
            case HeldBy(namespace, path, holder):
                existing = [claim for claim in self.claims_on(namespace, path) if claim in self.claims and claim.token]
                return any(claim.request.holder == holder for claim in existing)
            case PathIsFree(namespace, path):
                existing = self.holders(namespace)
                return not any(overlap(resource.path, path) for claim in existing for resource in claim.resources)
            case RegisterHasVersion(namespace, path, version):
                return self.registers.get((namespace, path), (0,))[0] == version
            case _:
                raise AssertionError(check)

    # --- namespaces --------------------------------------------------------------------------------------------------

    def execute_on_namespace(
        self, operation: CreateNamespace | AlterNamespace | DropNamespace, session: ModelSession
    ) -> Result:
        name = operation.name
        if isinstance(operation, CreateNamespace):
            if name in self.configs:
                return failed("namespace_exists")
            self.configs[name] = merge_config(NamespaceConfig(), operation.config)
            self.emit("namespace_created", namespace=name)
            return Done(changed=True)
        tables: list[dict[tuple[str, Path], Any]] = [self.pins, self.semaphores, self.registers]
        used = any(claim.namespace == name for claim in (*self.claims, *self.marks))
        used |= any(location[0] == name for table in tables for location in table)
        if name not in self.configs and not (isinstance(operation, DropNamespace) and used and self.version > 3):
            return failed("no_such_namespace")
        if isinstance(operation, AlterNamespace):
            config = merge_config(self.configs[name], operation.config)
            if 0 < config.ttl_max_ms < config.default_ttl_ms:
                return failed("bad_config")
            if config == self.configs[name]:
                return Done(changed=False)
            self.configs[name] = config
            self.emit("namespace_altered", namespace=name)
            return Done(changed=True)
        used |= any(other.namespace == name and other is not session for other in self.sessions)
        if used and not operation.force:
            return failed("namespace_in_use")
        for claim in [claim for claim in reversed(self.claims) if claim.namespace == name]:
            kind = "broken" if claim.token else "cancelled"
            if claim in self.claims:
                self.end(claim, kind, "namespace_dropped", notify=True)
        for mark in [mark for mark in self.marks if mark.namespace == name]:
            self.end_mark(mark, "namespace_dropped")
        for table in tables:
            for location in [location for location in table if location[0] == name]:
                del table[location]
        self.configs.pop(name, None)
        self.emit("namespace_dropped", namespace=name)
        return Done(changed=True)

    # --- queries -----------------------------------------------------------------------------------------------------

    def query(self, query: Any) -> Result:
        """Return the expected response, or the real one for a query that the model does not cover."""
        match query:
            case ListClaims(namespace, after, limit):
                matching = [w for w in self.claims if w.number > after and namespace in ("", w.namespace)]
                page = tuple(self.info(claim) for claim in matching[:limit])
                upto = page[-1].claim if len(matching) > limit else 0
                return ClaimPage(page, sum(not claim.token for claim in matching[:limit]), upto)
            case Describe(namespace, path):
                assert isinstance(self.actual, ClaimPage)
                overlapping = [w for w in self.claims if w.namespace == namespace and self.touches(w, path)]
                listed = {info.claim: info for info in self.actual.claims}
                assert listed == {claim.number: self.info(claim) for claim in overlapping}, (
                    "all overlapping claims are shown"
                )
                assert len(listed) == len(self.actual.claims), "each claim is shown once"
                waiting = [w for w in self.waiters(namespace) if any(resource.path == path for resource in w.resources)]
                assert self.actual.waiting == len(waiting)
                assert self.actual.revision == self.revision
                return self.actual
            case Validate(token):
                claim = self.find_grant(token)
                return NotHeld() if claim is None else Valid(self.info(claim))
            case ListBreakable(tokens):
                existing = {each.token for each in (*self.claims, *self.marks) if each.token}
                return Breakable(tuple(token for token in tokens if token in existing))
            case GetRegister(namespace, path):
                return Register(*self.registers.get((namespace, path), (0, 0, b"")))
            case _:
                assert self.actual is not None
                return self.actual

    def touches(self, claim: ModelClaim, path: Path) -> bool:
        """Return whether a claim overlaps a path. An observer matches only its own path."""
        if claim.is_observer:
            return claim.resources[0].path == path
        return any(overlap(resource.path, path) for resource in claim.resources)

    def info(self, claim: ModelClaim) -> ClaimInfo:
        is_left_alone = claim.token and claim.detached and not claim.orphaned
        return ClaimInfo(
            claim=claim.number,
            namespace=claim.namespace,
            path=claim.resources[0].path,
            phase=HELD if claim.token else WAITING,
            holder=claim.request.holder,
            session=claim.session,
            token=claim.token,
            ttl_ms=claim.ttl_ms,
            since_ms=claim.since_ms,
            expires_at_ms=self.reported_expiry(claim),
            detached=claim.detached,
            data=claim.request.data,
            resources=claim.resources,
            hold_until_ms=claim.hold_until_ms,
            orphaned=claim.orphaned and not claim.session,
            unresponsive_since_ms=0
            if is_left_alone
            else (self.find_session(claim.session) or claim).unresponsive_since_ms,
            passed_over=claim.passed_over,
        )


def merge_config(config: NamespaceConfig, change: NamespaceConfig) -> NamespaceConfig:
    names = ("default_ttl_ms", "ttl_max_ms", "session_grace_ms", "lock_delay_ms", "claims_max")
    new = {name: getattr(change, name) for name in names}
    return NamespaceConfig(**{n: getattr(config, n) if value == KEEP else value for n, value in new.items()})


@lru_cache(maxsize=1000)
def decode_command(data: bytes) -> Command:
    """Decode a command. The cache is shared by all checkers."""
    command = decode(data)
    assert isinstance(command, Command)
    return command
