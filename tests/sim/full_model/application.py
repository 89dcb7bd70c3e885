"""The workload of a full-model world: every operation of the lease model, on a few names."""

from dataclasses import dataclass, field, replace
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

from lessor.client.errors import SessionStolen, Unavailable
from lessor.client.sansio.records import Acquire, LeaseRecord, LeaseTerms
from lessor.core.wire.commands import (
    ANY_VERSION,
    FOREVER,
    Adopt,
    AlterNamespace,
    Amend,
    AttachSession,
    Break,
    Claim,
    ClaimAny,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    Describe,
    DescribeNamespace,
    DropNamespace,
    EraseRegister,
    GetRegister,
    HeldBy,
    ListClaims,
    ListRecords,
    NamespaceConfig,
    PathIsFree,
    Pin,
    PurgeRegisters,
    PutRegister,
    ReadEvents,
    RegisterHasVersion,
    Release,
    Renew,
    TokenHeld,
    Transact,
    Unpin,
    UpdateSemaphore,
    Validate,
)
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import RECORD_KINDS, ClaimStatus, DeadlockDetected, Denied, Purged, Transacted
from lessor.core.wire.validation import get_step_target

from ...support.inspections import random_inspection
from ..application import Application
from ..clock import MS
from ..history import Op, Verdict
from .end_session import maybe_end_session
from .intruder import draw_stale_attach, intrude
from .shared_state import ACTIONS, NAMESPACES, PATHS, POOLS, SEMAPHORES, SharedState, Ticket
from .tasks import Task, start_task

if TYPE_CHECKING:
    from ..client import SimClient

PENDING_MAX = 4
WRONG_KEY = b"0123456789abcdef"
UNKNOWN_TOKEN = 10**9
"""A token that is never granted."""


@dataclass(slots=True)
class _Grant:
    """What the application knows about one of its leases."""

    op: Op
    claim: Claim | ClaimAny
    record: LeaseRecord
    chain: Task | None = field(default=None)


class FullModelApplication(Application):
    """The application running in one client process of a full-model world."""

    def __init__(self, client: "SimClient") -> None:
        self.saved_session = 0  # the session in this application's session file
        self.attached: dict[int, int] = {}  # how often it attached each session
        self._reset()
        super().__init__(client)

    @property
    def shared(self) -> SharedState:
        shared: SharedState = self.world.shared
        return shared

    def _reset(self) -> None:
        self.grants: dict[int, _Grant] = {}
        self.observing: dict[int, tuple[Op, Acquire]] = {}
        self.adopted: dict[int, None] = {}
        self.versions: dict[tuple[str, tuple[str, ...]], int] = {}

    def restart(self) -> None:
        """Restart as a new process, which often resumes the session that its predecessor saved."""
        self.acquiring, self.open_calls, self.holding = {}, {}, {}
        self._reset()
        self.attached = {}
        self.closed = False
        if (
            self.saved_session in self.shared.session_files
            and not self.draining
            and self.world.random() < self.shared.workload.reattach
        ):
            self._take_over(self.saved_session, "a re-attach after a crash")
        self._schedule_action()

    def _schedule_action(self) -> None:
        """Act twice as often as in a basic world, since there are more kinds of action."""
        world = self.world
        after_us = int(world.options.think_ms * MS * (0.05 + 0.9 * world.random()))
        world.call_at(world.now_us + after_us, self._act, self.client.generation)

    # --- actions -----------------------------------------------------------------------------------------------------

    def _act(self, generation: int) -> None:
        client, world = self.client, self.world
        if not client.alive or generation != client.generation or self.draining or self.closed:
            return
        if world.now_us < client.paused_until_us:
            world.call_at(client.paused_until_us + 1, self._act, generation)
            return
        client.protocol.now_ms = client.now_ms
        self._save_session()
        shared = self.shared
        action = world.rng.choice(shared.workload.actions)
        assert action in ACTIONS
        getattr(self, f"_do_{action}")()
        if generation != client.generation:
            return  # it is another process by now
        client.wake()
        if not self.closed:
            self._schedule_action()

    def _save_session(self) -> None:
        session = self.client.protocol.session
        if session is not None:
            self.saved_session = session.number
            self.attached[self.saved_session] = session.ticket.attach
            self.shared.session_files[self.saved_session] = session.ticket

    def _request(self, kind: str, operation: Any, on_success: Any = None, *, token: int = 0, ttl_ms: int = 0) -> None:
        op = self._begin(kind, "", token=token, ttl_ms=ttl_ms)

        def done(outcome: Any) -> None:
            self._end(op, outcome)
            if on_success is not None and not isinstance(outcome, BaseException):
                on_success(outcome)

        if kind in ("amend", "register") and (grant := self.grants.get(token)):  # as the methods of a `Lease` do
            op.kind = "as holder"
            self.client.protocol.call_as_holder(grant.record, operation, on_done=done, deadline_ms=self._deadline())
        else:
            self.client.protocol.dispatch(operation, on_done=done, deadline_ms=self._deadline())

    def _end(self, op: Op, outcome: Any, verdict: Verdict | None = None) -> None:
        super()._end(op, outcome, verdict)
        if isinstance(outcome, SessionStolen) and not self.closed:
            # it must not continue: a new process starts without its session
            self.closed = True
            self.world.mark("a stolen session reported")
            self.world.call_at(self.world.now_us + 1 * MS, self._restart_without_session, self.client.generation)

    def _restart_without_session(self, generation: int) -> None:
        if self.client.alive and self.client.generation == generation:
            self.client.die()
            self.saved_session = 0
            self.client.restart()

    def _pick_path(self) -> tuple[str, tuple[str, ...]]:
        rng = self.world.rng
        return rng.choice(NAMESPACES), rng.choice(PATHS)

    def _pick_ticket(self) -> Ticket | None:
        """Return a recent or old lease of any application."""
        tickets = self.shared.tickets
        return self.world.rng.choice(tickets[-6:]) if tickets else None

    # --- claims ------------------------------------------------------------------------------------------------------

    def _draw_resources(self) -> tuple[Resource, ...]:
        rng = self.world.rng
        resources: dict[tuple[str, ...], Resource] = {}
        for _ in range(rng.choice((1, 1, 1, 2, 3))):
            if rng.random() < self.shared.workload.counts:
                path = rng.choice(SEMAPHORES)
                limit = 3 if path == ("e",) else 0
                resources[path] = Resource(path, Mode.COUNT, rng.randint(1, 3), limit)
            else:
                path = rng.choice(PATHS)
                resources[path] = Resource(path, Mode.READ if rng.random() < self.shared.workload.reads else Mode.WRITE)
        return tuple(resources.values())

    def _do_acquire(self) -> None:
        if len(self.acquiring) < PENDING_MAX:
            self._start_acquire(self._draw_resources(), self.world.rng.choice(NAMESPACES))
            for name in self._list_free_siblings():
                self._start_acquire((Resource((name,)),), NAMESPACES[0])

    def _do_chain(self) -> None:
        """Acquire one name, and then another while holding the first."""
        if len(self.acquiring) < PENDING_MAX:
            path = self.world.rng.choice((("x",), ("y",), ("x", "1")))
            self._start_acquire((Resource(path),), NAMESPACES[0], start_task(self))

    def _start_acquire(self, resources: tuple[Resource, ...], namespace: str, chain: Task | None = None) -> None:
        client, world = self.client, self.world
        options, rng, now = world.options, world.rng, client.now_ms
        wait_ms = 0 if chain is None and rng.random() < options.try_share else rng.choice(options.waits_ms)
        ttl_ms = rng.choice(options.ttls_ms)
        hold_ms = rng.choice((0, 0, 0, 0, 250, 1000))
        op = self._begin("acquire", "", ttl_ms=min(ttl_ms, hold_ms) if hold_ms else ttl_ms, wait_ms=wait_ms)
        op.holder = f"c{client.number}#{op.number}"
        world.history.acquires[op.holder] = op
        if chain is not None:
            self.shared.tasks[op.holder] = chain.serial
        kind: Any = Claim
        if options.pool_share and rng.random() < options.pool_share:
            resources = tuple(map(Resource, rng.choice(POOLS)))
            kind = partial(ClaimAny, count=rng.choice((1, 1, 1, 2, len(resources))))
        claim = kind(
            namespace,
            resources,
            op.holder,
            b"",
            ttl_ms,
            FOREVER if wait_ms < 0 else wait_ms,
            bool(ttl_ms) and rng.random() < options.detached_share,
            hold_ms,
            chain.number if chain is not None else 0,
        )
        deadline = None if wait_ms < 0 else now + (wait_ms or options.request_timeout_ms)
        acquire = client.protocol.acquire(
            claim,
            on_done=lambda outcome: self._on_claim_result(op, claim, chain, outcome),
            deadline_ms=deadline,
            terms=LeaseTerms(auto_renew=chain is not None or rng.random() < options.renew_share),
        )
        if op.verdict is Verdict.PENDING:
            self.acquiring[op.number] = (op, acquire)

    def _on_claim_result(self, op: Op, claim: Claim | ClaimAny, chain: Task | None, outcome: Any) -> None:
        self.acquiring.pop(op.number, None)
        world = self.world
        if isinstance(outcome, DeadlockDetected):
            world.mark("a deadlock found")
        if chain is not None and chain.first_token and not isinstance(outcome, LeaseRecord):
            self._schedule_release(0, chain.first_token)  # the first lease is useless without the rest
        if not isinstance(outcome, LeaseRecord):
            self._end(op, outcome, Verdict.NOT_DONE if isinstance(outcome, Denied | DeadlockDetected) else None)
            return
        if isinstance(claim, ClaimAny):
            claim = replace(claim, resources=outcome.resources)
        op.token = outcome.token
        self._end(op, outcome, Verdict.DONE)
        outcome.on_change = self._on_lease_changed
        self.holding[outcome.token] = (op, outcome)
        self.grants[outcome.token] = _Grant(op, claim, outcome, chain)
        self.shared.tickets.append(Ticket(claim.namespace, claim.resources, outcome.token, outcome.claim, op.holder))
        hold_us = int(world.options.hold_ms * MS * 2 * world.random())
        if self.draining or self.closed:
            self._schedule_release(0, outcome.token)
        elif chain is None:
            self._schedule_release(hold_us, outcome.token)
        elif not chain.first_token:
            chain.first_token = outcome.token
            path = world.rng.choice((("x", "2"), ("y",), ("y", "1"), ("x",)))
            mode = world.rng.choice((Mode.WRITE, Mode.WRITE, Mode.READ))
            generation = self.client.generation
            world.call_at(world.now_us + hold_us // 4, self._continue_chain, (Resource(path, mode),), chain, generation)
        else:
            self._schedule_release(hold_us, outcome.token)
            self._schedule_release(hold_us, chain.first_token)

    def _continue_chain(self, resources: tuple[Resource, ...], chain: Task, generation: int) -> None:
        client = self.client
        if not client.alive or generation != client.generation or self.closed:
            return
        if self.draining or chain.first_token not in self.holding or self.world.now_us < client.paused_until_us:
            self._schedule_release(0, chain.first_token)
            return
        client.protocol.now_ms = client.now_ms
        self._start_acquire(resources, NAMESPACES[0], chain)
        client.wake()

    def _on_lease_changed(self, record: LeaseRecord) -> None:
        self.grants.pop(record.token, None)
        super()._on_lease_changed(record)

    def _do_cancel(self) -> None:
        if self.acquiring:
            self._cancel(self.world.rng.choice(list(self.acquiring)))

    def _do_renew(self) -> None:
        if self.grants:
            grant = self.world.rng.choice(list(self.grants.values()))
            if grant.claim.ttl_ms and grant.record.token in self.holding:
                bounded = bool(grant.claim.max_hold_ms)  # then no renewal guarantees anything
                op = self._begin("renew", "", token=grant.record.token, ttl_ms=0 if bounded else grant.claim.ttl_ms)
                ttl_ms = self.world.rng.choice((0, grant.claim.ttl_ms))
                self.client.protocol.renew(
                    grant.record, ttl_ms, on_done=lambda outcome: self._end(op, outcome), deadline_ms=self._deadline()
                )

    def _do_amend(self) -> None:
        """Reduce a claim: fewer units, or reading instead of writing; or replace its data."""
        rng = self.world.rng
        claims = [(grant.record.claim, grant.claim.resources) for grant in self.grants.values()]
        claims += [
            (acquire.claim, acquire.operation.resources) for _, acquire in self.acquiring.values() if acquire.claim
        ]
        if claims:
            claim, resources = rng.choice(claims)
            data = rng.random() < 0.3
            counts = any(resource.mode == Mode.COUNT for resource in resources)
            if counts and rng.random() < 0.7:
                amend = Amend(claim, count=rng.randint(1, 3))
            else:
                amend = Amend(claim, to_read=True, replace_data=data, data=b"d" * data)
            token = next((token for token, grant in self.grants.items() if grant.record.claim == claim), 0)
            self._request("amend", amend, token=token)

    def _do_observe(self) -> None:
        """Wait until a held name is free."""
        namespace, path = self._pick_path()
        wait_ms = self.world.rng.choice((0, 400, 2000, FOREVER))
        holder = f"o{self.client.number}"
        claim = Claim(namespace, (Resource(path, Mode.OBSERVE),), holder, b"", 0, wait_ms, detached=False)
        op = self._begin("observe", "")

        def on_done(outcome: Any) -> None:
            waited = self.observing.pop(op.number, None) is not None
            if waited and isinstance(outcome, ClaimStatus):
                self.world.mark("an observer that saw the end")
            self._end(op, outcome)

        deadline = (
            None if wait_ms == FOREVER else self.client.now_ms + (wait_ms or self.world.options.request_timeout_ms)
        )
        acquire = self.client.protocol.acquire(claim, on_done=on_done, deadline_ms=deadline)
        if op.verdict is Verdict.PENDING:
            self.observing[op.number] = (op, acquire)

    def _abandon_observers(self) -> None:
        for op, acquire in list(self.observing.values()):
            op.abandoned = True
            self.client.protocol.abandon(acquire)
            if op.verdict is Verdict.PENDING:
                self._end(op, None, Verdict.UNKNOWN)
        self.observing = {}

    # --- leases of other applications --------------------------------------------------------------------------------

    def _do_ticket(self) -> None:
        ticket = self._pick_ticket()
        if ticket is not None:
            self.world.mark("an old token used")
            if self.world.random() < 0.5:
                self._request("renew", Renew(ticket.token, 0), token=ticket.token)
            else:
                self._release_token(ticket.token)

    def _release_token(self, token: int) -> None:
        if token not in self.holding:
            self.world.released_by_others[token] = None
        op = self._begin("release", "", token=token)
        self.client.protocol.dispatch(
            Release(token), on_done=lambda outcome: self._end(op, outcome), deadline_ms=self._deadline()
        )

    def _do_break(self) -> None:
        ticket = self._pick_ticket()
        if ticket is not None and not maybe_end_session(self):
            self.world.released_by_others[ticket.token] = None
            self._request("break", Break(ticket.token, "it was in the way"), token=ticket.token)

    def _do_adopt(self) -> None:
        """Take over another application's lease, usually a pinned one, which may be overdue."""
        pinned = {(namespace, path): None for namespace, path, _ in self.shared.pinned}
        candidates = [
            ticket
            for ticket in self.shared.tickets[-20:]
            if any((ticket.namespace, resource.path) in pinned for resource in ticket.resources)
        ]
        ticket = self.world.rng.choice(candidates) if candidates and self.world.random() < 0.7 else self._pick_ticket()
        if ticket is None:
            return
        self.shared.adopted[ticket.token] = None

        def done(outcome: Any) -> None:
            if isinstance(outcome, ClaimStatus):
                self.adopted[ticket.token] = None
                after_us = 0 if self.draining else int(self.world.options.hold_ms * MS * 2 * self.world.random())
                self.world.call_at(
                    self.world.now_us + after_us, self._release_adopted, ticket.token, self.client.generation
                )

        self._request("adopt", Adopt(ticket.token), done, token=ticket.token)

    def _release_adopted(self, token: int, generation: int) -> None:
        client = self.client
        if client.alive and generation == client.generation and not self.closed and self.adopted.pop(token, 0) is None:
            client.protocol.now_ms = client.now_ms
            self._release_token(token)
            client.wake()

    # --- sessions ----------------------------------------------------------------------------------------------------

    def _do_steal(self) -> None:
        """Act as a new process that has found the session of another one, which may still be running."""
        files = [session for session in self.shared.session_files if session != self.saved_session]
        if files:
            session = self.world.rng.choice(files[-4:])
            self.client.die()
            self.saved_session = 0
            self.client.restart()
            self.client.protocol.now_ms = self.client.now_ms
            self._take_over(session, "a session stolen")
            self.client.wake()

    def _do_wrong_key(self) -> None:
        if self.shared.session_files:
            ticket = self.world.rng.choice(list(self.shared.session_files.values())[-4:])
            timeout_ms = self.world.options.session_timeout_ms
            self._request("attach", AttachSession(ticket.session, WRONG_KEY, ticket.attach + 1, timeout_ms, "a thief"))
            intrude(self.client, ticket.session)

    def _take_over(self, session: int, mark: str) -> None:
        protocol = self.client.protocol
        protocol._session._ticket = before = self.shared.session_files[session]
        op = self._begin("attach", "")

        def done(outcome: Any) -> None:
            if op.verdict is Verdict.PENDING:
                self._end(op, outcome)
            if isinstance(outcome, Unavailable):
                protocol.recover(on_done=done)  # it may be attached nevertheless, and then its leases must be released
                return
            if isinstance(outcome, BaseException):
                protocol._session._ticket = None  # it belongs to another client by now, or has ended: open a new one
                return
            self._save_session()
            if self.saved_session == session:
                self.shared.superseded[session] = before
                self.world.mark(mark)
                late = draw_stale_attach(self.world, before)
                if late is not None:
                    self._request("attach", late)
            for lease in outcome:
                self._inherit(lease)

        protocol.recover(on_done=done, deadline_ms=self._deadline())

    def _inherit(self, lease: LeaseRecord) -> None:
        """Take ownership of a lease that the previous process left in the session."""
        self.world.mark("a lease inherited with its session")
        op = Op(-1, self.client.number, "inherit", "", self.world.now_us, token=lease.token, verdict=Verdict.DONE)
        lease.on_change = self._on_lease_changed
        self.holding[lease.token] = (op, lease)
        after_us = 0 if self.draining or self.closed else int(self.world.options.hold_ms * MS * self.world.random())
        self._schedule_release(after_us, lease.token)

    # --- pins, registers, semaphores, namespaces ---------------------------------------------------------------------

    def _do_pin(self) -> None:
        """Pin something held, or remove a pin, usually an existing one."""
        rng, pinned, ticket = self.world.rng, self.shared.pinned, self._pick_ticket()
        if pinned and rng.random() < 0.5:
            self._request("pin", Unpin(*pinned.pop(rng.randrange(len(pinned)))))
            return
        namespace, path = self._pick_path()
        if ticket is not None and rng.random() < 0.7:
            namespace, path = ticket.namespace, rng.choice(ticket.resources).path
        pin = (namespace, path, rng.choice("pq"))
        pinned.append(pin)
        self._request("pin", Pin(*pin))

    def _do_register(self) -> None:
        namespace, path, token, version = self._draw_register_write()
        roll = self.world.random()
        if roll < 0.05:
            self._purge(namespace, path[:1], 0)
        elif roll < 0.15:
            self._request("register", EraseRegister(namespace, path, token, version), token=token)
        else:
            data = b"%d" % self.world.rng.randrange(100)
            put = PutRegister(namespace, path, token, version, data)
            remember = partial(self.versions.__setitem__, (namespace, path))
            self._request("register", put, lambda result: remember(getattr(result, "version", 0)), token=token)

    def _purge(self, namespace: str, path: tuple[str, ...], after: int) -> None:
        def continue_purge(result: Any) -> None:
            if isinstance(result, Purged) and result.cursor and not self.closed:
                self._purge(namespace, path, result.cursor)

        self._request("register", PurgeRegisters(namespace, path, below=True, after=after), continue_purge)

    def _draw_register_write(self) -> tuple[str, tuple[str, ...], int, int]:
        """Return namespace, path, token and version for a write that is usually allowed."""
        rng = self.world.rng
        namespace, path = self._pick_path()
        ticket = self._pick_ticket()
        token = ticket.token if ticket is not None else UNKNOWN_TOKEN
        if self.grants and rng.random() < 0.8:
            grant = rng.choice(list(self.grants.values()))
            namespace, token = grant.claim.namespace, grant.record.token
            path = rng.choice(grant.claim.resources).path if rng.random() < 0.8 else path
        known = self.versions.get((namespace, path), 1)
        return namespace, path, token, rng.choice((ANY_VERSION, ANY_VERSION, 0, known, known))

    def _do_transact(self) -> None:
        rng = self.world.rng
        checks: list[Any] = []
        for _ in range(rng.randint(0, 2)):
            namespace, path, token, version = self._draw_register_write()
            ticket = self._pick_ticket()
            checks.append(
                rng.choice(
                    (
                        HeldBy(namespace, path, ticket.holder if ticket is not None else "nobody"),
                        TokenHeld(token),
                        PathIsFree(namespace, path),
                        RegisterHasVersion(namespace, path, version if version != ANY_VERSION else 0),
                    )
                )
            )
        steps: dict[Any, Any] = {}
        for _ in range(rng.randint(1, 3)):
            namespace, path, token, version = self._draw_register_write()
            step: Any = rng.choice(
                (
                    PutRegister(namespace, path, token, version, b"t"),
                    PutRegister(namespace, path, token, ANY_VERSION, b"t"),
                    EraseRegister(namespace, path, token, version),
                    Release(token),
                    Renew(token, 0),
                    Pin(namespace, path, "p"),
                    Unpin(namespace, path, "p"),
                    UpdateSemaphore(namespace, ("s",), b"t%d" % rng.randrange(9)),
                )
            )
            steps[get_step_target(step)] = step
        for step in steps.values():
            if isinstance(step, Release) and step.token not in self.holding:
                self.world.released_by_others[step.token] = None
        op = self._begin("transact", "")

        def done(outcome: Any) -> None:
            if isinstance(outcome, Transacted):
                self.world.mark("a transaction carried out")
            self._end(op, outcome)

        operation = Transact(tuple(checks), tuple(steps.values()))
        self.client.protocol.dispatch(operation, on_done=done, deadline_ms=self._deadline())

    def _do_semaphore(self) -> None:
        rng = self.world.rng
        namespace, path = rng.choice(NAMESPACES), rng.choice((*SEMAPHORES, ("s",), ("x",)))
        taken = [
            ticket.namespace
            for ticket in self.shared.tickets[-6:]
            if any(resource.path == ("s",) for resource in ticket.resources)
        ]
        if taken and rng.random() < 0.3:
            self._request("semaphore", DeleteSemaphore(taken[-1], ("s",), force=True))
            return
        operations = (
            CreateSemaphore(namespace, path, rng.randint(1, 3), b""),
            CreateSemaphore(namespace, path, 3, b""),
            UpdateSemaphore(namespace, path, b"%d" % rng.randrange(9)),
            DeleteSemaphore(namespace, path, force=rng.random() < 0.7),
        )
        self._request("semaphore", rng.choice(operations))

    def _do_namespace(self) -> None:
        rng = self.world.rng
        name = rng.choice(NAMESPACES)
        ttl_max_ms = rng.choice((0, 0, 3000, 10_000))
        config = NamespaceConfig(
            rng.choice((0, 0, 600, 1500)),
            ttl_max_ms,
            rng.choice((0, 300, 1000)),
            rng.choice((0, 200, 800)),
            rng.choice((0, 0, 0, 4)),
        )
        operations = (
            CreateNamespace(name, config),
            CreateNamespace(name, config),
            AlterNamespace(name, config),
            DropNamespace(name, force=rng.random() < 0.6),
        )
        self._request("namespace", rng.choice(operations))

    def _do_query(self) -> None:
        rng = self.world.rng
        namespace, path = self._pick_path()
        ticket = self._pick_ticket()
        token = ticket.token if ticket is not None else UNKNOWN_TOKEN
        queries = (
            Describe(namespace, path),
            ListClaims(rng.choice(("", namespace)), 0, rng.choice((1, 100))),
            Validate(token),
            GetRegister(namespace, path),
            DescribeNamespace(namespace),
            ListRecords(rng.choice(RECORD_KINDS), rng.choice(("", namespace)), 0, rng.choice((1, 50))),
            ReadEvents(namespace, path, rng.random() < 0.5, 0, 20),
        )
        own_rng = Random(self.world.now_us)  # drawing from the world's generator would change what each seed produces
        inspection = random_inspection(own_rng, namespace, path, list(self.world.referee.state.claims.by_number))
        self._request("look", own_rng.choice((rng.choice(queries), inspection)))

    def _do_close(self) -> None:
        self.close()

    # --- the end -----------------------------------------------------------------------------------------------------

    def wind_down(self) -> None:
        super().wind_down()
        if not self.closed:
            self.client.protocol.now_ms = self.client.now_ms
            self._abandon_observers()
            for token in list(self.adopted):
                self._release_adopted(token, self.client.generation)
