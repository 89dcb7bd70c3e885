"""The base class of checkers. Each checks one guarantee through hooks that the world calls as it runs."""

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from lessor.client.sansio.records import LeaseRecord
from lessor.core.effects import Role, Send
from lessor.core.state.machine import Outcome, StateMachine
from lessor.core.state.persistence.saving import to_primitives
from lessor.core.wire.entries import Entry
from lessor.core.wire.events import Event
from lessor.core.wire.requests import Busy

if TYPE_CHECKING:
    from ..client import SimClient
    from ..event_loops import LoopClient, LoopLease
    from ..history import Op
    from ..node import Node
    from ..releases import ReleaseHistory
    from ..world import World


_as_json = json.JSONEncoder(default=lambda data: {"bytes": data.hex()}, check_circular=False).encode


def fingerprint(state: StateMachine) -> str:
    """Return a string that is equal for two states exactly when their snapshots are. A third faster than a snapshot."""
    return _as_json(to_primitives(state))


class Violation(AssertionError):
    """A guarantee was violated. `guarantee` is its number (such as "P3") or the name of the check."""

    def __init__(self, guarantee: str, detail: str) -> None:
        super().__init__(f"{guarantee}: {detail}")
        self.guarantee = guarantee


class Checker:
    """Observes a world. Subclasses override the hooks they need; the other hooks are never called."""

    guarantee = ""
    full_model: ClassVar[bool | None] = None
    """True: full-model worlds only. False: basic worlds only (exclusive claims on single names). None: both."""

    def __init__(self, world: "World") -> None:
        self.world = world

    def fail(self, detail: str) -> Violation:
        """Return a violation for the caller to raise."""
        return self.world.violation_error(self.guarantee, detail)

    def founded(self) -> None:
        """The log starts from a state that an operator has made, not from the empty one."""

    def started(self, node: "Node") -> None:
        """A node has started from its disk."""

    def committed(self, node: "Node", writes: Sequence[Any]) -> None:
        """A journal transaction has been committed."""

    def acceptor_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """An acceptor sends messages."""

    def proposer_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """A proposer sends messages."""

    def learner_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """A learner sends messages."""

    def applied(self, node: "Node", slot: int, entry: bytes) -> None:
        """A node has applied a slot."""

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """A slot was applied for the first time on any node, with this outcome."""

    def events(self, node: "Node", events: Sequence[Event]) -> None:
        """A node has published events."""

    def client_turn(self, client: "SimClient") -> None:
        """A client's engine has run, at the time on its clock."""

    def call_started(self, op: "Op") -> None:
        """An application has started a call."""

    def call_ended(self, op: "Op") -> None:
        """An application's call has ended."""

    def release_ended(self, client: "SimClient", release: "ReleaseHistory", outcome: Any) -> None:
        """The release of a lease that was not known to be lost has ended."""

    def block_started(self, client: "SimClient", record: LeaseRecord, *, reused: bool) -> None:
        """An application has entered a cached lock, on a lease that an earlier block may have used."""

    def hostile(self, node: "Node", kind: str, reached: Sequence[Any], counted: int, error: Exception | None) -> None:
        """A node has read a hostile packet. `reached` got through to a role; `counted` errors were recorded."""

    def role_failed(self, node: "Node", role: Role, error: Exception) -> None:
        """A core has raised an exception, which stops the node."""

    def accepted_as_member(self, node: "Node", sender: "Node") -> None:
        """A node has accepted a packet as coming from a member."""

    def yielded(self, node: "Node") -> None:
        """A node has stopped permanently because an older cluster knows its ID under another incarnation."""

    def second_cluster_survived(self, node: "Node") -> None:
        """A cluster that was founded by accident still runs, long after the members could reach it."""

    def unavailable(self, for_us: int, fault: str) -> None:
        """Nothing has been granted for `for_us`, although only one machine is faulty."""

    def majority_waits(self, for_us: int, healed: Sequence["Node"]) -> None:
        """Nothing has been granted in the `for_us` since a majority was healed."""

    def transferred(self, description: str, sent_bytes: int, size: int, lost_leases: int) -> None:
        """A slow link has carried `sent_bytes` for a transfer of `size` bytes."""

    def still_behind(self, for_us: int) -> None:
        """A healthy node has been catching up under steady traffic for `for_us`."""

    def flooded(self, waited_us: int, lost_leases: int) -> None:
        """A grant took `waited_us` while another client flooded the leader with queries."""

    def outlived(self, led_us: int, ttl_ms: int, leaderless_us: int) -> None:
        """A lease has outlived its holder for `led_us` under a leader, and `leaderless_us` without one."""

    def idle_lease_held(self, led_us: int, ttl_ms: int, elections: int) -> None:
        """A quiet cluster has kept a lease that nobody renews for `led_us` under a leader."""

    def idle_refused(self, busy: Busy) -> None:
        """A slow but idle cluster has refused a request."""

    def idle_call_ended(self, op: "Op", took_us: int, commit_us: int, *, granted: bool) -> None:
        """A call in an idle cluster has ended, `took_us` after it could be sent. `commit_us` is the average commit."""

    def behind_dead_waiter(self, for_us: int, held_ttl_ms: int) -> None:
        """A call still waits `for_us` after the death of the process ahead, which may also have held the lock."""

    def live_waiters_served(self, first: "Op", second: "Op") -> None:
        """One of two calls for a lock has ended, after a disturbance that must not change their order."""

    def loop_observed(self, client: "LoopClient", leases: Sequence["LoopLease"]) -> None:
        """In a healthy cluster, time has passed for a client with an event loop, or that loop's condition changes."""

    def death_reported(self, process: str) -> None:
        """A client has completed its report of this process, and deleted the file."""

    def finished(self) -> None:
        """The world has converged, and every client has closed."""


HOOKS = tuple(
    name for name in vars(Checker) if not name.startswith("_") and name not in ("guarantee", "fail", "full_model")
)


class Hooks:
    """The checkers that define each hook."""

    founded: list[Checker]
    started: list[Checker]
    committed: list[Checker]
    acceptor_sends: list[Checker]
    proposer_sends: list[Checker]
    learner_sends: list[Checker]
    applied: list[Checker]
    outcome: list[Checker]
    events: list[Checker]
    client_turn: list[Checker]
    call_started: list[Checker]
    call_ended: list[Checker]
    release_ended: list[Checker]
    block_started: list[Checker]
    hostile: list[Checker]
    role_failed: list[Checker]
    accepted_as_member: list[Checker]
    yielded: list[Checker]
    second_cluster_survived: list[Checker]
    unavailable: list[Checker]
    majority_waits: list[Checker]
    transferred: list[Checker]
    still_behind: list[Checker]
    flooded: list[Checker]
    outlived: list[Checker]
    idle_lease_held: list[Checker]
    idle_refused: list[Checker]
    idle_call_ended: list[Checker]
    behind_dead_waiter: list[Checker]
    live_waiters_served: list[Checker]
    loop_observed: list[Checker]
    death_reported: list[Checker]
    finished: list[Checker]

    def __init__(self, checkers: Sequence[Checker]) -> None:
        for name in HOOKS:
            overriding = [checker for checker in checkers if getattr(type(checker), name) is not getattr(Checker, name)]
            setattr(self, name, overriding)
