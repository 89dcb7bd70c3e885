"""Measures how large a data directory grows when millions of commands pass through one node's core and storage.

    python -m bench.disk_use [--commands 10000000] [--held 20000] [--bytes 50] [--directory DIR]

It uses a node's real journal and lease tables on a real disk, but no sockets, threads or peers, so it runs as fast as
one core can apply commands. Every command acquires or releases a lease with a unique name and --bytes of data, and
--held leases are held at any time. The program reports the directory size as it runs, and fails if the size exceeds the
bound in docs/operations/storage.md.
"""

import argparse
import tempfile
import time
from pathlib import Path

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.effects import Effects, Role
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.learner import Learner
from lessor.core.wire import versions
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    FOREVER,
    Claim,
    Command,
    OpenSession,
    Operation,
    Release,
    Upgrade,
    derive_proof,
)
from lessor.core.wire.entries import Batch, Lead
from lessor.core.wire.messages import Accept, ReplaceState, SaveSlice, SaveState, Tick
from lessor.core.wire.resources import Resource
from lessor.storage.directory import DataDirectory, Identity

MB = 1_000_000
TERM = Ballot(1, 1)
KEY = b"k" * 16
SLOT_MS = 100
"""Simulated time between slots, which amounts to about 5,000 commands per second."""

FIXED_BYTES = 400 * MB
STATE_FACTOR = 3
"""The bound in docs/operations/storage.md: FIXED_BYTES plus this multiple of the total size of all records."""


class SingleNode:
    """The acceptor and the learner of a single-node cluster, with their files."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.directory = DataDirectory(path, Identity("lessor", 1, (1,)))
        self.journal, self.tables = self.directory.open_journal(), self.directory.open_lease_tables()
        self.acceptor = Acceptor(1, (1,))
        self.learner = Learner(1, (1,), self.tables.load())
        self.slot = self.now_ms = 0
        self.peak_size = 0

    def choose(self, entry: Lead | Batch) -> None:
        """Propose the next entry. A single node chooses it by accepting it."""
        self.slot += 1
        self._accept(self.acceptor.step(Accept(TERM, self.slot, encode(entry), self.slot - 1)))
        end_ms = self.now_ms + SLOT_MS
        while self.now_ms < end_ms:  # like a real node, save state between slots
            self._learn(self.learner.step(Tick(self.now_ms)))
            self.now_ms = max(self.now_ms + 1, min(self.learner.wake_at_ms or end_ms, end_ms))

    def _accept(self, effects: Effects) -> None:
        self.journal.commit(effects.writes)
        for send in effects.sends:
            if send.to.role is Role.LEARNER:
                self._learn(self.learner.step(send.message))

    def _learn(self, effects: Effects) -> None:
        kinds = {type(write) for write in effects.writes}
        assert ReplaceState not in kinds
        if SaveState in kinds:
            self.tables.save(self.learner.state)
        else:
            for write in effects.writes:
                assert isinstance(write, SaveSlice)
                self.tables.save_partial(self.learner.state, write.count)
        for send in effects.sends:
            if send.to.role is Role.ACCEPTOR:
                self._accept(self.acceptor.step(send.message))

    def close(self) -> None:
        self.journal.close()
        self.tables.close()
        self.directory.close()

    def size(self) -> int:
        """Return the current directory size, and track its peak."""
        size = sum(file.stat().st_size for file in self.path.iterdir())
        self.peak_size = max(self.peak_size, size)
        return size

    def bound(self) -> int:
        """Return the maximum directory size allowed for the current records."""
        return FIXED_BYTES + STATE_FACTOR * self.learner.state.context.size.total_bytes


class CommandStream:
    """An endless stream of commands that acquire a new name or release the oldest lease, keeping `held` leases held."""

    def __init__(self, held: int, data: bytes) -> None:
        self.held = held
        self.data = data
        self.number = self.granted = self.released = 0

    def next_batch(self, limit: int) -> tuple[bytes, ...]:
        """Return the next commands, as many as fit into a slot and at most `limit`."""
        commands: list[bytes] = []
        size = 0
        while len(commands) < limit and size < limits.BATCH_BYTES_MAX // 2:
            commands.append(self._next())
            size += len(commands[-1])
        return tuple(commands)

    def _next(self) -> bytes:
        operation: Operation
        if self.granted - self.released < self.held or self.number % 2:
            self.granted += 1
            name = Resource((f"job {self.granted}",))
            operation = Claim("default", (name,), "worker", self.data, 0, FOREVER, detached=False)
        else:
            self.released += 1
            operation = Release(self.released)
        self.number += 1
        return encode(Command(0, 1, self.number, self.number, operation, proof=derive_proof(KEY)))


def measure(path: Path, commands: int, held: int, data: bytes, report_every: int) -> SingleNode:
    """Apply `commands` commands, periodically printing the directory size."""
    node, load = SingleNode(path), CommandStream(held, data)
    node.choose(Lead(TERM))
    node.choose(Batch(TERM, SLOT_MS, (encode(Command(0, 0, 0, 0, Upgrade(versions.LATEST, 1))),)))
    node.choose(Batch(TERM, 2 * SLOT_MS, (encode(Command(0, 0, 0, 0, OpenSession(KEY, 1_800_000, ""))),)))
    started = time.monotonic()
    while load.number < commands:
        batch = load.next_batch(min(limits.BATCH_COMMANDS_MAX, commands - load.number))
        node.choose(Batch(TERM, node.slot * SLOT_MS, batch, 1_800_000_000_000))
        size = node.size()
        if size > node.bound():
            raise SystemExit(
                f"{size / MB:.0f} MB after {load.number:,} commands; the bound is {node.bound() / MB:.0f} MB"
            )
        if load.number // report_every != (load.number - len(batch)) // report_every:
            state_mb = node.learner.state.context.size.total_bytes / MB
            print(
                f"{load.number:,} commands in {time.monotonic() - started:.0f} s: {size / MB:.0f} MB, at most "
                f"{node.peak_size / MB:.0f} MB; {state_mb:.0f} MB of records",
                flush=True,
            )
    assert node.learner.state.held == load.granted - load.released
    node.close()
    return node


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--commands", type=int, default=10_000_000)
    parser.add_argument("--held", type=int, default=20_000)
    parser.add_argument("--bytes", type=int, default=50)
    parser.add_argument("--directory", type=Path, help="an empty or new directory; by default a temporary one")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        path, data = options.directory or Path(temporary) / "data", b"x" * options.bytes
        measure(path, options.commands, options.held, data, max(1, options.commands // 20))


if __name__ == "__main__":
    main()
