"""End-to-end tests of `lessor chaos --local`: it finds no violations in the real code, and detects each known bug."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.client.runtime.interpreter import build_environment
from lessor.testing.chaos.history import FeedEnd, RegisterWrite, ReportedDeath, read_history, select
from lessor.testing.local_cluster import LocalCluster

from ..support.platforms import needs_linux
from ..support.waiting import until

ROOT = Path(__file__).resolve().parents[2]
KNOWN_BUG = Path(__file__).parent / "known_bug"

pytestmark = pytest.mark.deep


def chaos(*arguments: str, bug: str = "") -> tuple[int, dict[str, Any]]:
    """Run the command and return its exit code and parsed JSON output."""
    variables = build_environment()
    if bug:
        path = os.pathsep.join([str(KNOWN_BUG), str(ROOT), variables["PYTHONPATH"]])
        variables |= {"PYTHONPATH": path, "CHAOS_KNOWN_BUG": bug}
    command = [sys.executable, "-m", "lessor", "chaos", "--local", "--seed", "1", "--json", *arguments]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    sys.stdout.write(done.stdout + done.stderr)  # pytest abbreviates the report in a failed assertion
    return done.returncode, json.loads(done.stdout)


def test_clients_find_no_violation_while_nodes_are_killed(tmp_path: Path) -> None:
    page, directory = tmp_path / "report.html", tmp_path / "history"
    code, found = chaos("--seconds", "10", "--report", str(page), "--history", str(directory))
    assert (code, found["violations"]) == (0, []), found
    assert found["grants"] > 0
    assert all(verdict["checked"] for verdict in found["verdicts"]), found
    assert found["repeat"] in page.read_text()

    history = read_history(directory.glob("*.jsonl"))
    (end,) = select(history, FeedEnd)
    assert end.revision >= max(write.version for write in select(history, RegisterWrite)), "the whole feed is checked"


@needs_linux("session directories")
def test_the_clients_report_a_killed_holder(tmp_path: Path) -> None:
    code, found = chaos(
        "--seconds", "1", "--nodes", "1", "--clients", "2", "--faults", "holder", "--history", str(tmp_path)
    )
    assert (code, found["violations"]) == (0, []), found
    deaths = select(read_history(tmp_path.glob("*.jsonl")), ReportedDeath)
    assert {death.holder for death in deaths} == {"holder-1"}


def test_a_run_on_a_given_cluster_leaves_nothing_behind() -> None:
    with LocalCluster(3) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        command = ["chaos", "--endpoints", cluster.endpoints, "--seconds", "5", "--clients", "2", "--json"]
        done = subprocess.run([sys.executable, "-m", "lessor", *command], capture_output=True, text=True, check=False)
        found = json.loads(done.stdout)
        assert (done.returncode, found["violations"]) == (0, []), found
        with lessor.connect(cluster.endpoints) as client:
            assert (client.leases(all_namespaces=True), client.registers()) == ([], [])


def test_an_interrupted_run_leaves_nothing_behind() -> None:
    with LocalCluster(3) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        command = [sys.executable, "-m", "lessor", "chaos", "--endpoints", cluster.endpoints, "--seconds", "1h"]
        with lessor.connect(cluster.endpoints) as client, subprocess.Popen(command) as running:
            until(client.registers, "the first writes")
            running.terminate()  # not SIGINT, which a script's background jobs ignore
            assert running.wait(60) == 128 + signal.SIGTERM
            assert client.registers() == []
            until(lambda: not client.leases(all_namespaces=True), "the end of the last leases")


def test_faults_can_be_selected_by_name(tmp_path: Path) -> None:
    code, found = chaos("--seconds", "3", "--clients", "2", "--faults", "kill a")
    assert (code, list(found["outages_ms"])) == (0, ["kill a follower"]), found
    assert "--faults 'kill a'" in found["repeat"]

    command = [sys.executable, "-m", "lessor", "chaos", "--local", "--seconds", "1", "--faults", "flood"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "no fault has 'flood' in its name; choose from 'kill the leader', " in done.stderr


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--nodes", "5"], "--nodes requires --local"),
        (["--local", "--nodes", "10"], "--nodes must be between 1 and 9, got 10"),
        (["--clients", "33"], "--clients must be between 1 and 32, got 33"),
        (["--seconds", "2h"], "--seconds must be at most 3600, got 7200"),
        (["--report", "missing/report.html"], "--report: no such directory"),
        (["--report", "tests"], "--report: tests is a directory"),
        (["--history", "."], "--history: . is not an empty directory"),
        (["--history", "Makefile/new"], "--history: cannot create the directory Makefile/new"),
    ],
)
def test_invalid_arguments_are_refused_before_anything_starts(arguments: list[str], expected: str) -> None:
    command = [sys.executable, "-m", "lessor", "chaos", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert expected in done.stderr


@pytest.mark.mutants
@pytest.mark.parametrize(
    ("bug", "rules"),
    [
        ("unfenced", {"the store refuses old tokens"}),
        ("success_unmarked", {"finished work is not repeated or dropped"}),
        ("permits_end_early", {"a rate limit is never exceeded"}),
    ],
)
def test_a_known_bug_is_reported(bug: str, rules: set[str], tmp_path: Path) -> None:
    """These bugs show only while the clients work, and on a busy machine, one outage can outlast the whole run."""
    code, found = chaos("--seconds", "5", "--faults", "pause a follower", "--history", str(tmp_path), bug=bug)
    assert code == 1
    assert rules <= {violation["rule"] for violation in found["violations"]}, found


@pytest.mark.mutants
def test_two_holders_are_reported(tmp_path: Path) -> None:
    """No node is restarted, because it would refuse to load two conflicting grants, and so end the run."""
    arguments = ("--seconds", "5", "--faults", "pause a follower", "--history", str(tmp_path))
    code, found = chaos(*arguments, bug="two_holders")
    assert code == 1
    rules = {violation["rule"] for violation in found["violations"]}
    assert {"one holder, by the tokens that were granted", "one holder, as the clients saw it"} <= rules, found


@pytest.mark.mutants
def test_a_shard_that_is_released_before_its_handler_has_ended_is_reported(tmp_path: Path) -> None:
    """The shortest run is enough, because every handler is stopped at its end."""
    arguments = ("--seconds", "0.1", "--nodes", "1", "--clients", "2", "--faults", "kill the leader")
    code, found = chaos(*arguments, "--history", str(tmp_path), bug="shard_released_early")
    assert code == 1
    assert {violation["rule"] for violation in found["violations"]} == {"one handler for each shard"}, found
