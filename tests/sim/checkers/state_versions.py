"""The rules by which a cluster reaches a state version, from "Versions" in docs/internals/protocol.md."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from lessor.core.ballot import Ballot
from lessor.core.effects import Send
from lessor.core.state.machine import Outcome
from lessor.core.wire import versions
from lessor.core.wire.commands import Upgrade
from lessor.core.wire.entries import Entry
from lessor.core.wire.messages import VersionReport

from .base import Checker

if TYPE_CHECKING:
    from ..node import Node
    from ..world import World


class StateVersions(Checker):
    """Nobody is served below the baseline. Only all the members together can go beyond it, or be recorded."""

    guarantee = "versions"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.reported: dict[tuple[Ballot, int], int] = {}  # the highest version, by term and incarnation

    def proposer_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        for send in sends:
            if type(report := send.message) is VersionReport:
                key = report.ballot, node.incarnation
                self.reported[key] = max(report.version, self.reported.get(key, 0))

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        for execution in self.world.referee.executions:
            operation = execution.command.operation
            if isinstance(operation, Upgrade):
                self._check_upgrade(slot, operation)
            elif execution.version < versions.BASELINE:
                raise self.fail(f"slot {slot} applied {operation} under the rules of version {execution.version}")

    def _check_upgrade(self, slot: int, upgrade: Upgrade) -> None:
        header = self.world.referee.state.header
        members = self.world.member_changes.epochs[header.term.epoch]
        followers = [node for node in members if node.number != header.term.node]
        reported = {node.number: self.reported.get((header.term, node.incarnation), 0) for node in followers}
        if upgrade.voters and not all(reported.values()):
            # Three recorded members make a cluster count as established, so an accidental duplicate would never yield.
            raise self.fail(f"slot {slot} records {upgrade.voters}, although the reports were {reported}")
        if upgrade.version <= versions.BASELINE:
            return
        if any(version < upgrade.version for version in reported.values()):
            raise self.fail(f"slot {slot} raises the version to {upgrade.version}, but the reports were {reported}")
        recorded = [(voter.node, voter.incarnation) for voter in header.members.voters]
        if recorded != sorted((node.number, node.incarnation) for node in members):
            raise self.fail(f"version {upgrade.version} has not recorded the members' incarnations: {recorded}")
