"""The real data directory of a simulated node: the world can make each commit fail and checks that none is lost."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Role
from lessor.core.state.machine import LeaseState
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.journal import Journal, JournalContents
from lessor.storage.lease_tables import LeaseTables

if TYPE_CHECKING:
    from .world import ShellNode


class WatchedJournal(Journal):
    """A journal that must be unchanged after a crash."""

    node: "ShellNode"

    def load(self) -> JournalContents:
        """Return the contents, which must be exactly what was committed."""
        contents, disk = super().load(), self.node.disk
        found = (contents.promised, contents.votes, contents.truncated_upto, contents.watermark)
        marks = (contents.lives, contents.heard)
        votes = [disk.votes[slot] for slot in sorted(disk.votes)]
        committed = (disk.promised, votes, disk.truncated_upto, disk.watermark)
        if (found, marks) != (committed, (disk.lives, disk.heard)):
            raise self.node.world.violated("P2", f"the journal of node {self.node.number} has changed")
        return contents

    def commit(self, writes: Sequence[Any]) -> None:
        """Commit, unless the world makes it fail."""
        commit = super().commit
        self.node.commit(Role.ACCEPTOR, writes, lambda: commit(writes))


class WatchedTables(LeaseTables):
    """The lease tables."""

    node: "ShellNode"

    def save(self, state: LeaseState) -> None:
        """Save, unless the world makes it fail."""
        save = super().save
        self.node.commit(Role.LEARNER, (), lambda: save(state))

    def save_some(self, state: LeaseState, count: int) -> None:
        """Write some of the changes, unless the world makes it fail."""
        save_some = super().save_some
        self.node.commit(Role.LEARNER, (), lambda: save_some(state, count))

    def replace(self, state: LeaseState) -> None:
        """Replace the contents, unless the world makes it fail."""
        replace = super().replace
        self.node.commit(Role.LEARNER, (), lambda: replace(state), replaced=True)


class WatchedDirectory(DataDirectory):
    """A data directory with a watched journal and watched lease tables."""

    def __init__(self, path: Path | str, identity: Identity, node: "ShellNode", *, joins: bool) -> None:
        """Open it for `node`."""
        self.node = node
        super().__init__(path, identity, joins=joins)

    def open_journal(self) -> Journal:
        """Return the journal, watched."""
        journal = WatchedJournal(self._store, self._owner)
        journal.node = self.node
        return journal

    def open_lease_tables(self) -> LeaseTables:
        """Return the lease tables, watched."""
        tables = WatchedTables(self._store, self._owner)
        tables.node = self.node
        return tables
