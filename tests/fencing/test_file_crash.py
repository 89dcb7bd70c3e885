"""A writer that is killed at any moment leaves the old or the new content, and older tokens are still refused."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from lessor.fencing import FileGuard, StaleToken, guarded_write

from ..support.children import read_program
from ..support.platforms import needs_linux

pytestmark = pytest.mark.deep

# Each child kills itself one line later in the code of the guard than the child before it.
DIE_AT_EACH_LINE = read_program(__file__, "die_at_each_line.py")
WRITE_FOREVER = """
import itertools, sys
from lessor.fencing import FileGuard

guard = FileGuard(sys.argv[1])
for token in itertools.count(guard.newest() + 1):
    guard.write(b"%08d" % token * 50_000, token)
    print(token, flush=True)
"""


def test_a_kill_at_any_line_leaves_old_or_new_content(tmp_path: Path) -> None:
    """Afterwards older tokens are refused, and the next write removes the draft."""
    subprocess.run([sys.executable, "-c", DIE_AT_EACH_LINE, tmp_path], check=True)
    outcomes = set()
    for directory in tmp_path.iterdir():
        path = directory / "report.csv"
        content, newest = path.read_bytes(), FileGuard(path).newest()
        outcomes.add((content[:3], newest))
        assert content in (b"old" * 10_000, b"new" * 10_000)
        with pytest.raises(StaleToken):
            guarded_write(path, b"older", 6)
        if newest == 8:
            with pytest.raises(StaleToken):
                guarded_write(path, b"old again", 7)
        guarded_write(path, b"newer", 9)
        assert path.read_bytes() == b"newer"
        assert {entry.suffix for entry in (directory / "report.csv.fence").iterdir()} == {"", ".token"}
    # The content is never newer than its token, and every possible state was reached.
    assert outcomes == {(b"old", 7), (b"old", 8), (b"new", 8)}


@needs_linux("/proc")
def test_each_step_is_synced_before_the_next_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a kill, unsynced writes still exist, but not after a power failure."""
    steps = []
    fsync, replace = os.fsync, Path.replace

    def recorded_fsync(fd: int) -> None:
        steps.append(("sync", Path(f"/proc/self/fd/{fd}").readlink()))
        fsync(fd)

    def recorded_replace(source: Path, target: Path) -> Path:
        steps.append(("replace", Path(target)))
        return replace(source, target)

    monkeypatch.setattr(os, "fsync", recorded_fsync)
    monkeypatch.setattr(Path, "replace", recorded_replace)
    guarded_write(tmp_path / "report.csv", b"new", 8)
    names = [(step, path.suffix or path.name) for step, path in steps]
    assert names == [
        ("sync", tmp_path.name),  # the new directory for the tokens
        ("sync", ".new"),
        ("replace", ".token"),
        ("sync", ".fence"),
        ("sync", ".draft"),
        ("replace", ".csv"),
        ("sync", tmp_path.name),
    ]


def test_a_kill_at_a_random_moment_leaves_a_complete_file(tmp_path: Path, rng: random.Random) -> None:
    """Every reported write stays. At most one more write was done."""
    path = tmp_path / "report.csv"
    reported = 0
    for _ in range(6):
        child = subprocess.Popen([sys.executable, "-c", WRITE_FOREVER, path], stdout=subprocess.PIPE, text=True)
        assert child.stdout is not None
        with child:
            lines = [child.stdout.readline() for _ in range(rng.randint(1, 20))]
            child.kill()
            lines += child.stdout.readlines()
        reported = int(lines[-1])
        content = path.read_bytes()
        assert content == content[:8] * 50_000
        assert reported <= int(content[:8]) <= reported + 1
        assert FileGuard(path).newest() in (int(content[:8]), int(content[:8]) + 1)
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["report.csv", "report.csv.fence"]
