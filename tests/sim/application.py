"""The workload of a simulated client: it acquires, holds, renews, releases, cancels and hands over leases."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from lessor.client.sansio.records import Acquire, LeaseRecord, LeaseTerms
from lessor.client.states import LeaseState, Loss
from lessor.core.errors import LessorError
from lessor.core.wire.commands import FOREVER, Claim, Describe, Release, Renew
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Denied, NotHeld

from .clock import MS
from .history import Op, Verdict

if TYPE_CHECKING:
    from .client import SimClient

NAMESPACE = "default"
PENDING_MAX = 3
TICKETS_MAX = 8

BURST = "burst"
"""The prefix of leases that are neither renewed nor released, so that they end together: by TTL or with the session."""

BURST_TTLS_MS = (100, 100, 100, 300, 0)


class Application:
    """The application running in one client process."""

    def __init__(self, client: "SimClient") -> None:
        self.client = client
        self.world = client.world
        self.acquiring: dict[int, tuple[Op, Acquire]] = {}
        self.open_calls: dict[int, Op] = {}  # calls without an outcome yet
        self.holding: dict[int, tuple[Op, LeaseRecord]] = {}
        self.tickets: list[tuple[str, int, int]] = []  # old tokens: name, token, ttl
        self.losses = 0
        self.draining = False  # start nothing new, release what is granted
        self.closed = False
        self._schedule_action()

    def restart(self) -> None:
        """Restart as a new process that has recovered its predecessor's tokens from a file."""
        self.tickets += [(op.name, token, op.ttl_ms) for token, (op, _) in self.holding.items()]
        self.acquiring, self.open_calls, self.holding = {}, {}, {}
        self.closed = False
        self._schedule_action()

    # --- actions -----------------------------------------------------------------------------------------------------

    def _schedule_action(self) -> None:
        world = self.world
        after_us = int(world.options.think_ms * MS * (0.1 + 1.8 * world.random()))
        world.call_at(world.now_us + after_us, self._act, self.client.generation)

    def _act(self, generation: int) -> None:
        client, world = self.client, self.world
        if not client.alive or generation != client.generation or self.draining or self.closed:
            return
        if world.now_us < client.paused_until_us:
            world.call_at(client.paused_until_us + 1, self._act, generation)
            return
        options, roll = world.options, world.random()
        client.protocol.now_ms = client.now_ms
        if options.ticket_share and roll < options.ticket_share and (self.tickets or world.tickets):
            self._use_ticket()
        elif self.acquiring and world.random() < options.cancel_share:
            self._cancel(world.rng.choice(list(self.acquiring)))
        elif options.close_share and world.random() < options.close_share:
            self.close()
        elif self.holding and world.random() < 0.15:
            self._renew(*world.rng.choice(list(self.holding.values())))
        elif world.random() < 0.05:
            client.protocol.call(
                Describe(NAMESPACE, ("a",)), on_done=_ignore, deadline_ms=client.now_ms + options.request_timeout_ms
            )
        elif len(self.acquiring) < PENDING_MAX:
            self._acquire()
        client.wake()
        if not self.closed:
            self._schedule_action()

    def _acquire(self) -> None:
        options, rng = self.world.options, self.world.rng
        try_only = rng.random() < options.try_share
        ttl_ms = rng.choice(options.ttls_ms)
        wait_ms = 0 if try_only else rng.choice(options.waits_ms)
        self._acquire_name("abc"[rng.randrange(options.names)], ttl_ms, wait_ms)
        for name in self._list_free_siblings():
            self._acquire_name(name, ttl_ms, 0)
        if options.burst and not any(op.name.startswith(BURST) for op, _ in self.holding.values()):
            ttl_ms = rng.choice(BURST_TTLS_MS)
            for index in range(options.burst):
                self._acquire_name(f"{BURST}{self.client.number}.{index}", ttl_ms, 0)

    def _list_free_siblings(self) -> list[str]:
        held = [lease.path[0] for lease in self.client.protocol.leases.values() if lease.path]
        names = [f"own{self.client.number}.{index}" for index in range(self.world.options.siblings)]
        return [name for name in names if name not in held]

    def _acquire_name(self, name: str, ttl_ms: int, wait_ms: int) -> None:
        client, world = self.client, self.world
        options, rng, now = world.options, world.rng, client.now_ms
        op = self._begin("acquire", name, ttl_ms=ttl_ms, wait_ms=wait_ms)
        op.holder = f"c{client.number}#{op.number}"
        world.history.acquires[op.holder] = op
        claim = Claim(
            NAMESPACE,
            (Resource((op.name,)),),
            op.holder,
            b"",
            ttl_ms,
            FOREVER if wait_ms < 0 else wait_ms,
            bool(ttl_ms) and rng.random() < options.detached_share,
        )
        deadline = None if wait_ms < 0 else now + (wait_ms or options.request_timeout_ms)
        acquire = client.protocol.acquire(
            claim,
            on_done=lambda outcome: self._on_acquired(op, claim, outcome),
            deadline_ms=deadline,
            terms=LeaseTerms(auto_renew=rng.random() < options.renew_share and not name.startswith(BURST)),
        )
        if op.verdict is Verdict.PENDING:
            self.acquiring[op.number] = (op, acquire)

    def _on_acquired(self, op: Op, claim: Claim, outcome: Any) -> None:
        self.acquiring.pop(op.number, None)
        if not isinstance(outcome, LeaseRecord):
            self._end(op, outcome, Verdict.NOT_DONE if isinstance(outcome, Denied) else None)
            return
        op.token = outcome.token
        self._end(op, outcome, Verdict.DONE)
        world = self.world
        outcome.on_change = self._on_lease_changed
        if self.draining or self.closed:
            self._schedule_release(0, outcome.token)
            self.holding[outcome.token] = (op, outcome)
        elif claim.detached and world.random() < 0.4:
            # another application has the ticket now, and this one forgets the lease
            self.forget(outcome)
            world.tickets.append((op.name, op.token, op.ttl_ms))
            world.mark("a ticket handed over")
        else:
            self.holding[outcome.token] = (op, outcome)
            self._schedule_release(int(world.options.hold_ms * MS * 2 * world.random()), outcome.token)

    def forget(self, lease: LeaseRecord) -> None:
        self.client.protocol.leases.pop(lease.token, None)
        self.client.protocol._leases._active.pop(lease, None)

    def _on_lease_changed(self, record: LeaseRecord) -> None:
        """Handle a lease that was lost or released, or that entered or left jeopardy."""
        if not record.has_ended:
            self.world.mark("a lease in jeopardy")
            return
        held = self.holding.pop(record.token, None)
        if held is None:
            return
        op, _ = held
        if record.state is LeaseState.LOST:
            op.lost_us = self.world.now_us
            self.losses += 1
            self.world.mark("a lease called lost")
            if record.loss is Loss.REPLACED:
                self.world.mark("a lease lost with its cluster")
            if not record.reason:
                raise self.world.violation_error(
                    "P8", f"client {self.client.number} lost token {record.token} without a reason"
                )
        if not self.world.replacement.is_former(self.client, record):
            self.tickets.append((op.name, record.token, op.ttl_ms))
        del self.tickets[:-TICKETS_MAX]

    def _schedule_release(self, after_us: int, token: int) -> None:
        self.world.call_at(self.world.now_us + after_us, self._release, token, self.client.generation)

    def _release(self, token: int, generation: int) -> None:
        client, world = self.client, self.world
        held = self.holding.get(token)
        if held is None or generation != client.generation or not client.alive or self.closed:
            return
        if world.now_us < client.paused_until_us:
            world.call_at(client.paused_until_us + 1, self._release, token, generation)
            return
        op, record = held
        if not self.draining and op.name.startswith(BURST):
            return
        if not self.draining and not record.auto_renew and op.ttl_ms and world.random() < 0.5:
            return  # let it expire
        client.protocol.now_ms = client.now_ms
        release = self._begin("release", op.name, token=token)
        client.protocol.release(
            record, on_done=lambda outcome: self._end(release, outcome), deadline_ms=self._deadline()
        )
        client.wake()

    def _renew(self, op: Op, record: LeaseRecord) -> None:
        if op.ttl_ms and not record.has_ended:
            renew = self._begin("renew", op.name, token=record.token, ttl_ms=op.ttl_ms)
            self.client.protocol.renew(
                record, 0, on_done=lambda outcome: self._end(renew, outcome), deadline_ms=self._deadline()
            )

    def _cancel(self, number: int) -> None:
        op, acquire = self.acquiring.pop(number)
        op.abandoned = True
        self.client.protocol.abandon(acquire)
        self.world.mark("an acquire given up")
        if op.verdict is Verdict.PENDING:
            self._end(op, None, Verdict.UNKNOWN)

    def _use_ticket(self) -> None:
        """Renew or release a lease using a stale or handed-over token."""
        world, rng = self.world, self.world.rng
        name, token, ttl_ms = rng.choice(self.tickets + world.tickets[-TICKETS_MAX:])
        self.world.mark("an old token used")
        if ttl_ms and rng.random() < 0.4:
            op = self._begin("renew", name, token=token, ttl_ms=ttl_ms)
            operation: Renew | Release = Renew(token, 0)
        else:
            op = self._begin("release", name, token=token)
            operation = Release(token)
            if token not in self.holding:
                world.released_by_others[token] = None
        self.client.protocol.dispatch(
            operation, on_done=lambda outcome: self._end(op, outcome), deadline_ms=self._deadline()
        )

    def close(self, timeout_ms: int = 0) -> None:
        """Close the client; during the fault phase it soon reopens."""
        if self.closed:
            return
        client, world = self.client, self.world
        self.closed = True
        client.protocol.now_ms = client.now_ms
        op = self._begin("close", "")
        generation = client.generation

        def done(outcome: Any) -> None:
            self._end(op, outcome)
            if not self.draining:
                world.call_at(world.now_us + 20 * MS, self._reopen, generation)

        deadline_ms = client.now_ms + (timeout_ms or world.options.request_timeout_ms)
        client.protocol.close(on_done=done, deadline_ms=deadline_ms)
        world.mark("a client closed")
        client.wake()

    def _reopen(self, generation: int) -> None:
        client = self.client
        if client.alive and client.generation == generation and not self.draining:
            client.die()
            client.restart()

    def wind_down(self) -> None:
        """Stop starting calls and release all leases, so that the world can converge."""
        self.draining = True
        for token in list(self.holding):
            self._schedule_release(0, token)

    # --- the history -------------------------------------------------------------------------------------------------

    def _deadline(self) -> int:
        return self.client.now_ms + self.world.options.request_timeout_ms

    def _begin(self, kind: str, name: str, *, token: int = 0, ttl_ms: int = 0, wait_ms: int = 0) -> Op:
        world = self.world
        op = Op(len(world.history.ops), self.client.number, kind, name, world.now_us, "", ttl_ms, wait_ms, token)
        world.history.ops.append(op)
        if token in self.holding:
            op.from_former_cluster = world.replacement.is_former(self.client, self.holding[token][1])
        self.open_calls[op.number] = op
        for checker in world.hooks.call_started:
            checker.call_started(op)
        return op

    def _end(self, op: Op, outcome: Any, verdict: Verdict | None = None) -> None:
        self.open_calls.pop(op.number, None)
        if op.verdict is not Verdict.PENDING:
            if op.abandoned:
                return
            raise self.world.violation_error("P6", f"a call completed twice: {op}, then {outcome}")
        if verdict is None:
            if isinstance(outcome, LessorError):
                verdict = Verdict.UNKNOWN if outcome.indefinite else Verdict.NOT_DONE
            elif isinstance(outcome, BaseException):
                raise outcome
            else:
                verdict = Verdict.NOT_DONE if isinstance(outcome, NotHeld) else Verdict.DONE
        op.end_us, op.verdict, op.result = self.world.now_us, verdict, outcome
        if self.world.trace is not None:
            self.world.trace.append(f"{self.world.now_us / 1000:10.3f} {op}")
        if not op.from_former_cluster:
            for checker in self.world.hooks.call_ended:
                checker.call_ended(op)


def _ignore(_: Any) -> None:
    """Ignore an outcome that nobody waits for."""


Done = Callable[[Any], None]
