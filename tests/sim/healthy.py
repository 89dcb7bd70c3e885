"""The start of the phases that put load on a healthy world, in which a short lease must survive."""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from lessor.client.sansio.records import LeaseRecord, LeaseTerms
from lessor.core.wire.commands import Claim, ClaimAny
from lessor.core.wire.resources import Resource

from .application import NAMESPACE, Application
from .clock import MS
from .history import Op
from .single_fault import TIMEOUT_MS, ProbeClient, is_settled

if TYPE_CHECKING:
    from .world import World

SHORT_TTL_MS: Final = 3_000


class Loader(Application):
    """An application that acquires leases with data, and keeps them."""

    def _schedule_action(self) -> None:
        """Take no random actions."""

    def acquire(
        self, data_bytes: int, ttl_ms: int = 0, *, name: str = "", wait_ms: int = 0, detached: bool = False
    ) -> None:
        resources = (Resource((name or f"bulk{len(self.world.history.ops)}",)),)
        self.request(Claim(NAMESPACE, resources, "", bytes(data_bytes), ttl_ms, wait_ms, detached))

    def request(self, claim: Claim | ClaimAny) -> Op:
        """Send a claim for one name, with a holder that identifies the call."""
        client = self.client
        client.protocol.now_ms = client.now_ms
        op = self._begin("acquire", claim.resources[0].path[0], ttl_ms=claim.ttl_ms, wait_ms=claim.wait_ms)
        op.holder = f"c{client.number}#{op.number}"
        self.world.history.acquires[op.holder] = op
        claim = replace(claim, holder=op.holder)
        terms = LeaseTerms(auto_renew=not claim.detached)
        client.protocol.acquire(claim, on_done=lambda outcome: self._on_acquired(op, claim, outcome), terms=terms)
        client.wake()
        return op

    def _on_acquired(self, op: Any, claim: Claim | ClaimAny, outcome: Any) -> None:
        self._end(op, outcome)
        if isinstance(outcome, LeaseRecord):
            op.token, outcome.on_change = outcome.token, self._on_lease_changed
            self.holding[outcome.token] = (op, outcome)
            if self.draining:
                self._schedule_release(0, outcome.token)


class HealthyPhase:
    """A stable leader, and a client that keeps renewing a short lease."""

    def __init__(self, world: "World") -> None:
        self.world = world
        world.stop_faults()
        for client in world.clients:
            client.app.wind_down()
        self._wait("all is quiet", lambda: is_settled(world) and not any(c.app.open_calls for c in world.clients))
        world.run_until(world.now_us + 1_000 * MS)  # delayed packets may still start an election
        self._wait("there is one leader and all logs are equal", lambda: is_settled(world))
        self.loader = self._start_loader()
        self.client = self.loader.client
        self.loader.acquire(0, SHORT_TTL_MS)
        self._wait_for_grants()
        (self.leader,) = world.leaders()

    def _start_loader(self) -> Loader:
        world = self.world
        options, world.options = world.options, world.options.replace(session_timeout_ms=TIMEOUT_MS)
        program, world.program = world.program, Loader
        client = ProbeClient(world, world.clients[-1].number + 1)
        world.options, world.program = options, program
        world.clients.append(client)
        assert isinstance(client.app, Loader)
        return client.app

    def _has_leader(self) -> bool:
        """Return whether a term has begun, so that the lease clock runs."""
        return any(node.proposer.ballot == node.learner.state.header.term for node in self.world.leaders())

    def _wait_for_grants(self) -> None:
        self._wait("the leases are granted", lambda: not self.loader.open_calls)

    def _wait(self, description: str, condition: Callable[[], Any]) -> None:
        self.world.wait_until(description, condition, TIMEOUT_MS)
