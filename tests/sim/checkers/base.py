"""The base of checkers: each has a promise and hooks that are called while a world runs."""

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from lessor.core.effects import Role, Send
from lessor.core.state.machine import LeaseState, Outcome
from lessor.core.wire.entries import Entry
from lessor.core.wire.events import Event

if TYPE_CHECKING:
    from ..client import SimClient
    from ..history import Op
    from ..node import Node
    from ..world import World


_as_json = json.JSONEncoder(default=lambda data: {"bytes": data.hex()}, check_circular=False).encode


def exactly(state: LeaseState) -> str:
    """Return a text that is equal for two states if and only if their snapshots are, in two thirds of the time."""
    return _as_json(state.plain())


class Violated(AssertionError):
    """A promise was broken; the text says which, when and how."""

    def __init__(self, promise: str, what: str) -> None:
        """Store the number of the promise, or the name of the check."""
        super().__init__(f"{promise}: {what}")
        self.promise = promise


class Checker:
    """Watches a world. A subclass defines the hooks that it needs; the others cost nothing."""

    promise = ""
    wide: ClassVar[bool | None] = None
    """True: only for wide worlds. False: only for narrow ones, whose claims are exclusive and for one name."""

    def __init__(self, world: "World") -> None:
        """Watch `world` from its start."""
        self.world = world

    def fail(self, what: str) -> Violated:
        """Return the failure, to be raised."""
        return self.world.violated(self.promise, what)

    def founded(self) -> None:
        """The log starts from a state that an operator has made, not from the empty one."""

    def started(self, node: "Node") -> None:
        """A node has started from its disk."""

    def committed(self, node: "Node", writes: Sequence[Any]) -> None:
        """A transaction of a journal is on the disk."""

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

    def began(self, op: "Op") -> None:
        """A client's program has started a call."""

    def ended(self, op: "Op") -> None:
        """A call of a client's program has ended."""

    def hostile(self, node: "Node", what: str, reached: Sequence[Any], counted: int, error: Exception | None) -> None:
        """A node has read a hostile packet: what reached a role, and what was counted."""

    def role_failed(self, node: "Node", role: Role, error: Exception) -> None:
        """A core has raised an error, so the node ends."""

    def took_for_member(self, node: "Node", sender: "Node") -> None:
        """A node reads a packet as that of a member."""

    def gave_way(self, node: "Node") -> None:
        """A node stops for good, since a cluster knows its number with another directory."""

    def second_cluster_runs(self, node: "Node") -> None:
        """A cluster that was founded by accident still runs, long after the members could reach it."""

    def unserved(self, for_us: int, fault: str) -> None:
        """One machine is faulty, a majority is healthy, and nothing was granted for this long."""

    def finished(self) -> None:
        """The world has converged, and every client has closed."""


HOOKS = tuple(name for name in vars(Checker) if not name.startswith("_") and name not in ("promise", "fail", "wide"))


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
    began: list[Checker]
    ended: list[Checker]
    hostile: list[Checker]
    role_failed: list[Checker]
    took_for_member: list[Checker]
    gave_way: list[Checker]
    second_cluster_runs: list[Checker]
    unserved: list[Checker]
    finished: list[Checker]

    def __init__(self, checkers: Sequence[Checker]) -> None:
        """Sort the checkers by their hooks."""
        for name in HOOKS:
            using = [checker for checker in checkers if getattr(type(checker), name) is not getattr(Checker, name)]
            setattr(self, name, using)
