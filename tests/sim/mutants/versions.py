"""Mutants of the way in which a cluster reaches the baseline, and then the latest state version."""

from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Final
from unittest import mock

from lessor.core.gateway import gateway
from lessor.core.paxos import progress
from lessor.core.paxos.progress import VersionUpgrade
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.codec import decode, encode
from lessor.core.wire.entries import Voter

from ..checkers.p12_progress import MajorityProgress
from ..checkers.state_versions import StateVersions
from ..late_founder import AFTER_FAULTS, DURING_FAULTS
from .registry import _mutant, _replacing

ABSENT: Final = {"late_founder": AFTER_FAULTS, "nodes": 3}


@_mutant("clients are served below the baseline", StateVersions, 60, changes=ABSENT)
def _served_below_baseline() -> Iterator[None]:
    with mock.patch.object(gateway, "versions", SimpleNamespace(**vars(versions) | {"BASELINE": versions.FIRST})):
        yield


@_mutant("a majority raises the version beyond the baseline", StateVersions, 10, changes=ABSENT)
def _majority_goes_beyond_baseline() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        return lambda reports, members: original(reports, members) and versions.LATEST

    with _replacing(progress, "_find_target", wrap):
        yield


@_mutant("the upgrade of a majority lists the members", StateVersions, 10, changes=ABSENT)
def _majority_lists_voters() -> Iterator[None]:
    def list_voters(data: bytes, members: tuple[int, ...]) -> bytes:
        command = decode(data)
        voters = command.operation.voters or tuple(Voter(member, "") for member in members)
        return encode(replace(command, operation=replace(command.operation, voters=voters)))

    def wrap(original: Any) -> Any:
        def tick(self: VersionUpgrade, now_ms: int, version: int, members: tuple[int, ...], *rest: Any) -> list[bytes]:
            return [list_voters(data, members) for data in original(self, now_ms, version, members, *rest)]

        return tick

    with _replacing(VersionUpgrade, "tick", wrap):
        yield


@_mutant("a late founder is never recorded", StateVersions, 10, changes=ABSENT | {"late_founder": DURING_FAULTS})
def _late_founder_not_recorded() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def upgrade(self: StateMachine, command: Any) -> Any:
            return original(self, replace(command, voters=()) if self.header.version >= versions.BASELINE else command)

        return upgrade

    with _replacing(StateMachine, "_upgrade", wrap):
        yield


@_mutant("the baseline waits for all members", MajorityProgress, 20, changes=ABSENT | {"majority": 1})
def _baseline_waits_for_all() -> Iterator[None]:
    with mock.patch.object(progress, "quorum", lambda count: count):
        yield
