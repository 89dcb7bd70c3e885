"""The acceptor's actor: writes everything that has arrived to the journal in one transaction."""

import os
import random
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from statistics import median_low
from typing import Any

from ..core.effects import Role
from ..core.histogram import MILLISECONDS, Histogram
from ..core.paxos.rollback import UNKNOWN_MARK, ComparingAcceptor, next_life, restore_heard
from ..core.wire.codec import INT_MAX
from ..core.wire.messages import JournalMark, Membership
from ..storage.directory import DataDirectory
from ..storage.journal import Journal
from ..storage.write_ahead_log import log_of
from ..transport.clock import awake_ns
from ..transport.sockets import Socket
from .base import Shell, Supervisor
from .inbox import Batch
from .links import Links

LOOK_EVERY_MS = 5_000
"""How often it is looked up how much space the disk has left, and which ports of peers can be reached."""

SLOW_COMMIT_US = 10_000
"""After a commit that took this long, the next one runs beside the loop: two peers with faster disks are a majority."""

LATELY = 16
"""Of so many writes to the journal the median time is reported: a single slow one says little."""


class AcceptorShell(Shell):
    """Owns the journal."""

    role_name = "acceptor"
    turn_order = 4

    def __init__(
        self,
        supervisor: Supervisor,
        links: Links,
        port: Socket,
        members: tuple[int, ...],
        directory: DataDirectory,
        saved_state: tuple[int, int, int, Membership],
    ) -> None:
        """Take over the bound port. The journal is opened when the actor starts.

        `saved_state` is the last slot in the lease tables, the slot of the snapshot that they last started from, the
        version of the state, and its members.
        """
        super().__init__(supervisor, links)
        self.port = port
        self.members = members
        self.directory = directory
        self.applied, self.snapshot, self.version, self.membership = saved_state
        self.journal: Journal | None = None
        self.commit_ms = Histogram(MILLISECONDS)
        """How long each commit took, with its fsync."""
        self._commits_us: deque[int] = deque(maxlen=LATELY)

    def set_up(self) -> Any:
        """Open the journal and build the core from it."""
        self.journal = self.directory.open_journal()
        kept = self.journal.reconcile(self.journal.load(), self.applied, self.snapshot)
        restore_heard(
            self.links.headers, kept.heard, self.membership, kept.promised, self.links.admission.incarnation_of
        )
        self.core = ComparingAcceptor(
            self.links.sender.node,
            self.members,
            promised=kept.promised,
            votes=kept.votes,
            truncated_upto=kept.truncated_upto,
            watermark=kept.watermark,
            applied_upto=self.applied,
            life=next_life(kept.lives, random.random()),  # noqa: S311 - not a secret
            lives=kept.lives,
            position=kept.position,
            peers=self.links.headers,
            version=self.version,
        )
        self.links.connect(Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)
        self.inbox.call_regularly(self.links.follow)
        self.inbox.read_from(self.port, self.links.reader(self.port, Role.ACCEPTOR, self.guard(self.port)))
        self.links.headers.journal = self._mark
        self.inbox.call_regularly(self._look_around)
        joined, recovered = self.core.step(self.membership), self.core.recover()
        if joined.writes or recovered.writes:
            self.commit([*joined.writes, *recovered.writes])
        self.send_all(recovered.sends)
        return self.core.promised

    def on_receive(self, batch: Batch) -> None:
        """Handle a batch. While the core compares journals, tell it which peers are connected."""
        if self.core.comparing:
            self.core.connected = self.links.send_hello(Role.ACCEPTOR)
        super().on_receive(batch)

    def _mark(self) -> JournalMark:
        """Return the position of the journal, for peers to remember. Until the node votes, it is unknown."""
        assert self.journal is not None
        return self.journal.mark if self.core.is_remembered else UNKNOWN_MARK

    def commit(self, writes: Sequence[Any]) -> None:
        """Write everything in one transaction, and sync it."""
        assert self.journal is not None
        began = awake_ns()
        self.journal.commit(writes)
        took_us = (awake_ns() - began) // 1_000
        self.commit_ms.observe(took_us / 1_000)
        self._commits_us.append(took_us)
        self.inbox.slow = took_us >= SLOW_COMMIT_US
        self.links.counters.count("journal_commits")
        self.links.counters.count("journal_writes", len(writes))

    def _look_around(self) -> int:
        """Note how the disk is, and which peers can be reached, for `lessor status`.

        This role may wait for a disk that hangs, and has connections to all ports of the peers.
        """
        assert self.journal is not None
        self.journal.probe()
        self.links.headers.unreached = self.links.unreached()
        if self._commits_us:
            self.links.counters.put("journal_commit_us", median_low(self._commits_us))
        with suppress(OSError):  # there is none with another store
            self.links.counters.put("leases_wal_bytes", log_of(self.directory.path / "leases.db").stat().st_size)
        if sys.platform != "win32":
            try:
                disk = os.statvfs(self.directory.path)
            except OSError:
                return LOOK_EVERY_MS  # the journal reports what is wrong with the disk
            self.links.counters.put("disk_free_bytes", disk.f_bavail * disk.f_frsize)
            if disk.f_files:  # some file systems have no limit, and report 0
                self.links.counters.put("disk_free_inodes", min(disk.f_favail, INT_MAX))
        return LOOK_EVERY_MS

    def tear_down(self) -> None:
        """Close the journal and the port."""
        if self.journal is not None:
            self.journal.close()
        self.port.close()
