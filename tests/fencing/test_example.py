"""The example examples/fenced_sqlite.py works as described, with a real node."""

import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ..support.project import ROOT


def start(*arguments: object, **popen_kwargs: Any) -> "subprocess.Popen[str]":
    command = [sys.executable, str(ROOT / "examples" / "fenced_sqlite.py"), *map(str, arguments)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **popen_kwargs)


def runs(path: Path) -> list[int]:
    with closing(sqlite3.connect(path)) as connection:
        return [token for (token,) in connection.execute("SELECT token FROM runs ORDER BY rowid")]


@pytest.mark.deep
def test_parallel_runs_take_turns(node: Embedded, tmp_path: Path) -> None:
    path = tmp_path / "app.sqlite3"
    environment = {**os.environ, "LESSOR_ENDPOINTS": node.endpoints}
    children = [start("--database", path, env=environment) for _ in range(3)]
    output = [child.communicate(timeout=90)[0] for child in children]
    assert [child.returncode for child in children] == [0, 0, 0], output
    assert len(runs(path)) == 3
    assert runs(path) == sorted(runs(path))


@pytest.mark.deep
def test_a_run_that_was_stopped_during_its_work_is_refused(node: Embedded, tmp_path: Path) -> None:
    """P3, P5: the experiment that the example describes."""

    def is_refused(work_s: int) -> bool:
        path = tmp_path / f"{work_s}.sqlite3"
        common = ("--endpoints", node.endpoints, "--database", path, "--ttl", 0.5)
        with start(*common, "--work", work_s) as first:
            assert first.stdout is not None
            older = parse_token_line(first.stdout.readline())
            os.kill(first.pid, signal.SIGSTOP)
            output, _ = start(*common).communicate(timeout=90)
            os.kill(first.pid, signal.SIGCONT)
            holding_line, done = output.splitlines()
            newer = parse_token_line(holding_line)
            if done != "done; runs so far: 1":  # this process stalled before it could stop the other one
                return False
            message = first.stdout.read()
            assert message == f"refused: token {older} for 'default/nightly-job' is stale: the newest one is {newer}\n"
        assert first.returncode == 1
        assert runs(path) == [newer]
        return True

    assert any(is_refused(work_s) for work_s in (3, 20))


def parse_token_line(line: str) -> int:
    assert line.startswith("holding with token ")
    return int(line.rsplit(maxsplit=1)[-1])


@pytest.mark.deep
def test_a_run_without_a_lease_reports_it(node: Embedded, tmp_path: Path) -> None:
    with lessor.connect(node.endpoints) as client, client.lock("nightly-job"):
        child = start("--endpoints", node.endpoints, "--database", tmp_path / "x", "--wait", 0)
        output, _ = child.communicate(timeout=90)
    assert (child.returncode, output) == (2, "not granted within 0 s: another run holds the lease\n")


def test_the_help_of_the_example_lists_its_options() -> None:
    with start("--help") as child:
        output, _ = child.communicate(timeout=90)
    assert child.returncode == 0
    assert all(flag in output for flag in ("--endpoints", "--database", "--ttl", "--work", "--wait"))
