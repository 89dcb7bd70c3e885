"""The real data directory of a simulated node, wrapped to inject commit failures and to detect lost commits."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Role
from lessor.core.state.machine import StateMachine
from lessor.core.wire.messages import BeginInstall, DropRecords, StageRecords
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.journal import Journal, JournalContents
from lessor.storage.lease_tables import LeaseTables

if TYPE_CHECKING:
    from .world import ShellNode


class WatchedJournal(Journal):
    """A journal that verifies that its contents survive a crash unchanged."""

    node: "ShellNode"

    def load(self) -> JournalContents:
        """Return the contents, which must be exactly what was committed."""
        contents, disk = super().load(), self.node.disk
        on_disk = (contents.promised, contents.votes, contents.truncated_upto, contents.watermark)
        boot_marks = (contents.boots, contents.peer_positions)
        votes = [disk.votes[slot] for slot in sorted(disk.votes)]
        committed = (disk.promised, votes, disk.truncated_upto, disk.watermark)
        if (on_disk, boot_marks) != (committed, (disk.boots, disk.heard)):
            raise self.node.world.violation_error("P2", f"the journal of node {self.node.number} has changed")
        return contents

    def commit(self, writes: Sequence[Any]) -> None:
        commit = super().commit
        self.node.commit(Role.ACCEPTOR, writes, lambda: commit(writes))


class WatchedTables(LeaseTables):
    """Lease tables whose transactions go through the node's fault injection."""

    node: "ShellNode"

    def save(self, state: StateMachine) -> None:
        save = super().save
        self.node.commit(Role.LEARNER, (), lambda: save(state))

    def save_partial(self, state: StateMachine, count: int) -> None:
        save_some = super().save_partial
        self.node.commit(Role.LEARNER, (), lambda: save_some(state, count))

    def begin_install(self, version: int) -> None:
        self.node.commit(Role.LEARNER, [BeginInstall(version)], partial(super().begin_install, version))

    def drop_records(self, count: int) -> None:
        self.node.commit(Role.LEARNER, [DropRecords(count)], partial(super().drop_records, count))

    def stage_records(self, table: str, records: Any) -> None:
        stage = partial(super().stage_records, table, records)
        if self.is_installing or self.node.dying:
            self.node.commit(Role.LEARNER, [StageRecords(table, records)], stage)
        else:
            stage()  # `replace` is writing a small state in one go

    def replace(self, state: StateMachine) -> None:
        replace = super().replace
        self.node.commit(Role.LEARNER, (), lambda: replace(state), replaced=True)


class WatchedDirectory(DataDirectory):
    """A data directory with a watched journal and watched lease tables."""

    def __init__(self, path: Path | str, identity: Identity, node: "ShellNode", **options: Any) -> None:
        self.node = node
        super().__init__(path, identity, **options)

    def open_journal(self) -> Journal:
        journal = WatchedJournal(self._store, self._owner)
        journal.node = self.node
        return journal

    def open_lease_tables(self) -> LeaseTables:
        tables = WatchedTables(self._store, self._owner)
        tables.node = self.node
        return tables
