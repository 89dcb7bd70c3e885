"""Mutants that keep a connected majority from serving (P12)."""

from collections.abc import Iterator
from typing import Any, Final
from unittest import mock

from lessor.core.ballot import Ballot
from lessor.core.gateway import Gateway
from lessor.core.members.peer_policy import PeerPolicy
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.proposer import Proposer

from ..checkers.p10_bounds import ResourceBounds
from ..checkers.p12_progress import MajorityProgress
from .member import CHANGING
from .registry import _mutant, _replacing

MAJORITY: Final = CHANGING | {"majority": 1, "clients": 1, "duration_ms": 200, "fault_every_ms": 0, "loss": 0}


@_mutant("a node that has missed a change learns only from its old members", MajorityProgress, 60, changes=MAJORITY)
def _learns_only_from_members() -> Iterator[None]:
    with mock.patch.object(PeerPolicy, "classify", PeerPolicy._classify_by_membership):
        yield


@_mutant("a hello does not say where its sender can be reached", MajorityProgress, 150, changes=MAJORITY)
def _hello_without_addresses() -> Iterator[None]:
    with mock.patch.object(PeerPolicy, "addresses", ()):
        yield


@_mutant("a removed node keeps the change to itself", MajorityProgress, 100, changes=MAJORITY | {"nodes": 4})
def _removed_node_serves_nobody() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def on_fetch(self: Acceptor, *arguments: Any) -> None:
            if self.is_voter:
                original(self, *arguments)

        return on_fetch

    with _replacing(Acceptor, "_on_fetch", wrap):
        yield


@_mutant(
    "a node that has heard of a later epoch never campaigns again",
    MajorityProgress,
    100,
    changes=MAJORITY | {"nodes": 5},
)
def _later_epoch_ends_campaigns() -> Iterator[None]:
    def observe(self: Proposer, ballot: Ballot) -> None:
        self.highest_ballot = max(self.highest_ballot, ballot)

    with mock.patch.object(Proposer, "_observe_ballot", observe):
        yield


@_mutant("the gateway submits every retry of a pending request", ResourceBounds, 100)
def _retries_pile_up() -> Iterator[None]:
    with mock.patch.object(Gateway, "_is_retry", return_value=False):
        yield
