"""A node that is killed during a commit keeps all acknowledged writes (P2)."""

import hashlib
import random
from pathlib import Path

import pytest

from lessor.storage.directory import DataDirectory

from .histories import ALICE
from .processes import COMMIT, SAVE, finish, run

pytestmark = pytest.mark.deep


def test_acknowledged_writes_survive_a_kill_at_any_moment(tmp_path: Path, rng: random.Random) -> None:
    """P2, over several runs of one node: no acknowledged write is missing, and at most one more commit is found."""
    path = tmp_path / "data"
    acknowledged = 0
    for boot in range(5):
        process = run(COMMIT, path, rng.randrange(1_000_000))
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(rng.choice((0, 1, 30, 300, 600)))]
        process.kill()
        rest, errors = finish(process)
        assert errors == ""
        acknowledged = max([acknowledged, *map(int, lines), *map(int, rest.split())])
        with DataDirectory(path, ALICE) as directory, directory.open_journal() as journal:
            contents = journal.load()
        slots = [vote.slot for vote in contents.votes]
        assert slots == list(range(contents.truncated_upto + 1, contents.truncated_upto + 1 + len(slots)))
        last = slots[-1] if slots else contents.truncated_upto
        assert acknowledged <= last <= acknowledged + 9, f"boot {boot}"
        assert contents.watermark[1] == last  # written in the same transaction as its votes
        assert all(set(vote.entry) <= set(b"%d" % vote.slot) for vote in contents.votes)
        acknowledged = last


def test_a_kill_between_two_slices_of_a_save_leaves_the_last_saved_state(tmp_path: Path, rng: random.Random) -> None:
    """P1: the lease tables always hold the state of one slot, at least as new as the last acknowledged one."""
    path = tmp_path / "data"
    saved, killed_between = "", 0
    for boot in range(1, 13):
        process = run(SAVE, path, boot)
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(rng.randint(1, 60))]
        process.kill()
        rest, errors = finish(process)
        assert errors == ""
        lines += rest.splitlines()
        killed_between += lines[-1].split() == ["slice"]
        saved = next((line.split()[1] for line in reversed(lines) if line.startswith("saved")), saved)
        last = next((line.split()[1] for line in reversed(lines) if line.startswith("saving")), saved)
        with DataDirectory(path, ALICE) as directory, directory.open_lease_tables() as tables:
            digest = hashlib.sha256(tables.load().snapshot()).hexdigest()
        assert not saved or digest in (saved, last), f"boot {boot}"
        saved = digest
    assert killed_between
