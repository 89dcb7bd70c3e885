"""Mutants that only operator mistakes expose."""

from collections.abc import Iterator
from typing import Any, Final
from unittest import mock

from lessor.core.members import reconfiguration
from lessor.core.members.peer_policy import PeerPolicy
from lessor.core.paxos.progress import VersionUpgrade
from lessor.core.paxos.rollback import Peer, PeerJournals
from lessor.core.wire.messages import VersionReport

from ..checkers.internal_errors import NoInternalErrors
from ..checkers.operator_safety import OperatorSafety
from .member import CHANGING, judge_by_number
from .registry import _mutant, _replacing

MISTAKES: Final = {"careless": 100, "hurried": 1, "nodes": 3, "clients": 1, "duration_ms": 2000, "fault_every_ms": 0}
MANY_CHANGES: Final = MISTAKES | {"loss": 0, "slow": 0, "crash_at_commit": 0, "duration_ms": 5000, "think_ms": 300}


@_mutant("any node with the number of a member is taken for that member", OperatorSafety, 40, changes=MISTAKES)
def _admitted_by_number() -> Iterator[None]:
    with _replacing(PeerPolicy, "classify", judge_by_number):
        yield


@_mutant("an address is stored without a probe", OperatorSafety, 100, changes=MANY_CHANGES)
def _no_probes() -> Iterator[None]:
    with mock.patch.object(reconfiguration, "_find_unprobed_role", return_value=None):
        yield


@_mutant("a cluster that was founded by accident does not give way", OperatorSafety, 100, changes=MISTAKES)
def _no_giving_way() -> Iterator[None]:
    with mock.patch.object(PeerPolicy, "must_yield", return_value=False):
        yield


@_mutant("an established cluster gives way to a stranger", OperatorSafety, 100, changes=MISTAKES)
def _established_gives_way() -> Iterator[None]:
    with mock.patch.object(PeerPolicy, "must_yield", lambda self, age_ms: self.age_ms <= age_ms):
        yield


@_mutant("the version is raised on what members said earlier", OperatorSafety, 100, changes=MISTAKES | {"founding": 0})
def _version_on_stale_report() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def tick(self: VersionUpgrade, *arguments: Any) -> Any:
            for sent_ms, reports in self._queries.items():
                for node, version in self._announced.items():
                    reports.setdefault(node, VersionReport(self._ballot, node, sent_ms, version, 0))
            return original(self, *arguments)

        return tick

    with _replacing(VersionUpgrade, "tick", wrap):
        yield


@_mutant(
    "what was heard of a replaced node's journal is held against its successor",
    NoInternalErrors,
    40,
    changes=CHANGING | {"fault_every_ms": 0, "clients": 1},
)
def _marks_by_node() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def by_node(self: PeerJournals, peer: Peer, *args: Any) -> Any:
            return original(self, (peer[0], 0), *args)

        return by_node

    with _replacing(PeerJournals, "observe", wrap), _replacing(PeerJournals, "record_boot", wrap):
        yield
