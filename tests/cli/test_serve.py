"""`lessor serve`: how a node starts, logs and exits."""

import contextlib
import json
import os
import re
import resource
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import StateHeader
from lessor.core.wire import versions
from lessor.storage.new_cluster import create_directories

from ..support.http_client import get
from ..support.processes import has_process_exited
from ..support.sockets import free_port
from ..support.waiting import until
from .commands import CliResult, finish, lessor_process, read_until, run_process, serving


@pytest.mark.deep
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_node_shuts_down_cleanly_on_a_signal(signum: signal.Signals, arguments: list[str]) -> None:
    with serving(*arguments) as process:
        process.send_signal(signum)
        result = finish(process)
    assert result.code == exit_codes.OK
    assert result.out == ""
    assert f"node 1 stopped on {signum.name}" in result.err.splitlines()[-1]


@pytest.mark.deep
def test_a_node_started_by_nohup_ignores_sighup(arguments: list[str], endpoint: str) -> None:
    args = ("nohup", sys.executable, "-m", "lessor", *arguments)
    process = subprocess.Popen(args, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    read_until(process, " listens at ")
    process.send_signal(signal.SIGHUP)
    with lessor.connect(endpoint) as client:
        assert client.acquire("x", timeout=60).held
    process.terminate()
    assert "stopped on SIGTERM" in finish(process).err


@pytest.mark.deep
def test_a_lease_survives_a_restart_of_the_node(arguments: list[str], endpoint: str) -> None:
    with serving(*arguments) as process, lessor.connect(endpoint) as client:
        token = client.acquire("x", ttl=60, detached=True).token
        process.send_signal(signal.SIGTERM)
        assert finish(process).code == 0
    with serving(*arguments), lessor.connect(endpoint) as client:
        assert client.describe("x")[0].token == token


@pytest.mark.deep
def test_the_log_has_one_line_with_a_time_for_each_event(arguments: list[str]) -> None:
    process = lessor_process(*arguments)
    line, *others = read_until(process, " leads ").splitlines()
    process.terminate()
    finish(process)
    assert f" listens at {arguments[4].partition('=')[2]}" in line, "it is the first line"
    assert "no leader is known" in others[0]
    timestamp, level, message = line.split(maxsplit=2)
    assert timestamp.endswith("Z")
    assert timestamp[10] == "T"
    assert (level, message[:19]) == ("info", "node 1 of cluster '")


@pytest.mark.deep
def test_json_log_has_one_object_per_event_including_shutdown(arguments: list[str]) -> None:
    json_log = (*arguments, "--log-format", "json")
    with serving(*arguments, "--log-format", "json") as process:
        refusal = run_process(*json_log)
        process.terminate()
        events = [json.loads(line) for line in finish(process).err.splitlines()]
    assert refusal.code == exit_codes.NODE_FAILED, "the other process may be about to end"
    (record,) = map(json.loads, refusal.err.splitlines())
    assert (record["level"], record["node"]) == ("error", 1)
    assert "is in use by process" in record["message"]
    assert {tuple(event) for event in events} == {("time", "level", "logger", "node", "message", "exception")}
    assert events[-1]["message"] == "node 1 stopped on SIGTERM"
    assert events[-1]["logger"] == "lessor"


def expect_refusal(*arguments: str, options: tuple[str, ...] = (), **settings: Any) -> CliResult:
    """Run a node that must not start, and check that it reports the cause in one line, without a traceback."""
    result = run_process(*arguments, options=options, **settings)
    assert result.out == ""
    assert "Traceback" not in result.err
    assert result.err.startswith("lessor serve: ")
    assert result.err.count("\n") == 1
    return result


@pytest.mark.deep
def test_node_refuses_to_run_with_assertions_disabled(arguments: list[str], tmp_path: Path) -> None:
    """The assertions are part of the node (docs/internals/architecture.md, "The roles of a node")."""
    result = expect_refusal(*arguments, options=("-O",))
    assert result.code == exit_codes.USAGE
    assert "run Python without -O or PYTHONOPTIMIZE" in result.err
    assert expect_refusal(*arguments, env=os.environ | {"PYTHONOPTIMIZE": "1"}).code == exit_codes.USAGE
    assert not (tmp_path / "data").exists()


@pytest.mark.deep
def test_a_port_or_directory_in_use_is_reported(arguments: list[str], endpoint: str, tmp_path: Path) -> None:
    with serving(*arguments):
        result = expect_refusal(*arguments[:-1], str(tmp_path / "other"))
        assert result.code == exit_codes.FAILED
        assert endpoint in result.err
        assert expect_refusal(*arguments).code == exit_codes.NODE_FAILED, "the other process may be about to end"


@pytest.mark.deep
def test_health_and_metrics_are_served_at_the_http_port_until_the_node_ends(
    arguments: list[str], tmp_path: Path
) -> None:
    process = lessor_process(*arguments, "--http-port", "0")
    try:
        (url,) = re.findall(r"serving metrics at (http://127\.0\.0\.1:\d+)/metrics\n", read_until(process, " leads "))
        until(lambda: get(f"{url}/readyz")[1].startswith(b"ready\n"), "the node to be ready")
        assert b"\nlessor_leading 1.0\n" in get(f"{url}/metrics")[1]
        other = ["serve", "--node-id", "1", "--cluster", f"1=tcp://127.0.0.1:{free_port()}", "--data", f"{tmp_path}/2"]
        port = url.rpartition(":")[2]
        result = expect_refusal(*other, env=os.environ | {"LESSOR_HTTP_PORT": port})
        assert result.code == exit_codes.FAILED
        assert (
            f"cannot listen on 127.0.0.1 port {port}: Address already in use; choose another --http-port" in result.err
        )
    finally:
        process.terminate()
        assert finish(process).code == exit_codes.OK


@pytest.mark.deep
def test_the_directory_of_another_node_is_refused(arguments: list[str], endpoint: str, tmp_path: Path) -> None:
    with serving(*arguments):
        pass
    other = ["serve", "--node-id", "2", "--cluster", f"2={endpoint}", "--data", str(tmp_path / "data")]
    assert expect_refusal(*other).code == exit_codes.NODE_UNUSABLE
    assert expect_refusal(*arguments, "--cluster-name", "other").code == exit_codes.NODE_UNUSABLE


@pytest.mark.deep
def test_a_directory_of_a_newer_release_is_refused(arguments: list[str], endpoint: str, tmp_path: Path) -> None:
    newer = StateMachine(StateHeader(version=versions.LATEST + 1))
    (tmp_path / "new").mkdir()
    directories = create_directories(tmp_path / "new", tmp_path, "lessor", {1: endpoint}, newer)
    result = expect_refusal(*arguments[:-1], str(directories[1]))
    assert result.code == exit_codes.NODE_UNUSABLE
    hint = f"but this release of lessor only supports versions up to {versions.LATEST}; upgrade this node"
    assert f"the cluster's state has version {versions.LATEST + 1}, {hint}" in result.err


@pytest.mark.deep
def test_a_damaged_journal_is_reported_with_its_file(arguments: list[str], tmp_path: Path) -> None:
    with serving(*arguments):
        pass
    journal = tmp_path / "data" / "journal.db"
    journal.write_bytes(b"\0" * journal.stat().st_size)
    result = expect_refusal(*arguments)
    assert result.code == exit_codes.NODE_UNUSABLE
    assert str(journal) in result.err


@pytest.mark.deep
def test_a_node_id_outside_the_cluster_is_refused(arguments: list[str]) -> None:
    arguments[2] = "7"
    result = expect_refusal(*arguments)
    assert result.code == exit_codes.USAGE
    assert "node 7 is not in the cluster" in result.err


@pytest.mark.deep
def test_node_exits_immediately_when_its_disk_fails(arguments: list[str], endpoint: str) -> None:
    """A node that lacks a role must not go on (docs/internals/architecture.md, "The roles of a node")."""

    def limit_file_size() -> None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (600_000, 600_000))

    with (
        serving(*arguments, preexec_fn=limit_file_size) as process,
        lessor.connect(endpoint, request_timeout=1) as client,
    ):
        names = (f"big-{signum}" for signum in range(10_000))

        def has_exited() -> bool:
            with contextlib.suppress(lessor.LessorError):
                client.acquire(next(names), ttl=60, data=b"x" * 60_000, timeout=1)
            return process.poll() is not None

        until(has_exited, "the node to end", interval=0)
        result = finish(process)
    assert result.code == exit_codes.NODE_FAILED
    assert "critical" in result.err.splitlines()[-1]


@pytest.mark.deep
def test_an_unwritable_data_directory_gives_exit_code_78(arguments: list[str], tmp_path: Path) -> None:
    """The code tells supervisors not to restart the node."""
    for path in ("/proc/lessor", "/sys/lessor"):  # not even root can create these
        result = expect_refusal(*arguments[:-1], path)
        assert result.code == exit_codes.NODE_UNUSABLE
        assert f"cannot use the data directory {path}: " in result.err
        assert "grant the node's user read and write access, or point --data at another directory" in result.err
    (tmp_path / "data" / "node.db").mkdir(parents=True)
    result = expect_refusal(*arguments)
    assert result.code == exit_codes.NODE_UNUSABLE
    assert str(tmp_path / "data" / "node.db") in result.err


@pytest.mark.deep
def test_node_with_a_parent_option_exits_with_its_parent(arguments: list[str]) -> None:
    script = """
import os, subprocess, sys
node = subprocess.Popen([*sys.argv[1:], "--parent", str(os.getpid())], stderr=subprocess.PIPE, text=True)
assert any(" listens at " in line for line in node.stderr)
print(node.pid, flush=True)
sys.stdin.read()
"""
    command = [sys.executable, "-c", script, sys.executable, "-m", "lessor", *arguments]
    parent = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert parent.stdout is not None
    node = int(parent.stdout.readline())
    assert not has_process_exited(node)
    parent.kill()
    finish(parent)
    until(lambda: has_process_exited(node), "the node has ended")
    # If the parent has already ended, the node does not start.
    assert run_process(*arguments, "--parent", "1").code == 0


@pytest.mark.deep
@pytest.mark.parametrize("below", ["", "deep/below"])
def test_a_file_as_data_directory_is_refused(below: str, endpoint: str, tmp_path: Path) -> None:
    """Exit code 2 tells supervisors not to restart the node."""
    plain = tmp_path / "plain"
    plain.write_text("text")
    node = ("serve", "--node-id", "1", "--cluster", f"1={endpoint}")
    result = run_process(*node, "--data", str(plain / below))
    assert result.code == exit_codes.USAGE
    assert f"--data: must be a directory, but '{plain}' is a file" in result.err
    assert "LESSOR_DATA: " in run_process(*node, env=os.environ | {"LESSOR_DATA": str(plain)}).err
    assert plain.read_text() == "text"


@pytest.mark.slow
def test_an_empty_data_option_is_refused() -> None:
    """With an unset variable, the node must not use the current directory."""
    result = run_process("serve", "--node-id", "1", "--cluster", "1=tcp://127.0.0.1:7411", "--data", "")
    assert result.code == exit_codes.USAGE
    assert "--data: must not be empty" in result.err
