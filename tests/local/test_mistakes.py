"""A mistake with a local directory names itself, and changes nothing."""

import os
import shutil
import signal
import sys

import pytest

import lessor
from lessor.cli.app import READ_ONLY_COMMANDS, main
from lessor.client.ops.status import query_status
from lessor.client.runtime import local_node
from lessor.core.endpoints import parse_cluster
from lessor.transport.local import directory as directories

from ..cli.commands import run_process
from ..support.nodes import running_node
from ..support.platforms import require_linux
from ..support.tiers import mostly_slow
from ..support.waiting import until

ARGUMENTS = {
    "show": ["job"],
    "backup": ["backup.lessor"],
    "namespace describe": ["default"],
    "semaphore show": ["pool"],
    "register get": ["job"],
    "member can-stop": ["1"],
}


@pytest.mark.parametrize("exists", mostly_slow([False, True]), ids=["missing", "empty"])
@pytest.mark.parametrize("command", mostly_slow(sorted(READ_ONLY_COMMANDS)))
def test_a_command_that_only_inspects_creates_nothing(
    directory, endpoint, tmp_path, monkeypatch, capsys, command, exists
):
    monkeypatch.chdir(tmp_path)
    if exists:
        directory.path.mkdir()
    assert main([*command.split(), *ARGUMENTS.get(command, ()), "--endpoints", endpoint]) == 121
    assert f"no local node has ever run in {directory.path}" in capsys.readouterr().err
    assert list(tmp_path.rglob("*")) == [directory.path] * exists


@pytest.mark.slow
def test_a_tool_that_polls_does_not_bring_back_a_deleted_directory(directory, endpoint):
    query_status([endpoint])
    directory.stop()
    shutil.rmtree(directory.path)
    with pytest.raises(lessor.DirectoryUnusable):
        query_status([endpoint])
    assert not directory.path.exists()


def test_a_member_of_a_cluster_is_not_a_directory(tmp_path, capsys):
    with pytest.raises(SystemExit):
        main(["restore", "x", "--cluster", f"1=local:{tmp_path}", "--into", str(tmp_path), "--longest-lease", "0"])
    assert '"A local directory" in `lessor restore --help`' in capsys.readouterr().err
    assert parse_cluster("1=local:7411") == {1: "tcp://local:7411"}


@pytest.mark.parametrize("name", ["", "shop/locks", "shop"])
def test_no_error_advises_taking_over_a_directory_with_other_files(tmp_path, monkeypatch, name):
    (tmp_path / "passwd").touch()
    monkeypatch.setattr(directories, "get_user", lambda: (user := os.geteuid() + 1, user))
    directory = directories.LocalDirectory(tmp_path / name)
    with pytest.raises(directories.UnusableDirectory) as caught, directory.explain_errors():
        raise PermissionError
    assert "chown" not in str(caught.value)
    assert f"install -d -m 700 -o {os.geteuid() + 1} {tmp_path / (name or 'locks')}" in str(caught.value)


@pytest.mark.slow
def test_a_paused_node_is_named(directory, endpoint):
    def is_named():
        with pytest.raises(lessor.Unavailable) as caught:
            client.ping()
        return "is paused or hung" in str(caught.value)

    query_status([endpoint])
    os.kill(pid := directory.read_record().pid, signal.SIGSTOP)
    try:
        until(lambda: not query_status([endpoint], 0.2).responses, "the node stops")
        with lessor.connect(endpoint, request_timeout=0.2) as client:
            until(is_named, "the cause")
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.slow
@pytest.mark.progress_messages
def test_a_slow_start_is_logged_and_a_failed_one_is_no_matter_of_keys(endpoint, monkeypatch, caplog):
    def start(*_):
        until(lambda: "is starting, or is hung" in caplog.text, "the warning")
        raise directories.UnusableDirectory("it crashed")

    monkeypatch.setattr("lessor.client.runtime.local_node._start", start)
    monkeypatch.setattr("lessor.client.shared.engine.sockets.LOCAL_START_MS", 0)
    with lessor.connect(endpoint) as client, pytest.raises(lessor.DirectoryUnusable, match="it crashed"):
        client.acquire("job")


@pytest.mark.deep
def test_a_signalled_command_leaves_the_node_that_it_started_running(directory, endpoint, tmp_path):
    require_linux("adopting orphans")
    script = f"import lessor, os; lessor.connect({endpoint!r}).ping(); os.kill(os.getpid(), 15)"
    with running_node() as node:
        result = run_process("lock", "-q", "x", "--endpoints", node.endpoints, "--", sys.executable, "-c", script)
    assert (result.code, result.err, directory.is_running()) == (143, "", True)


def test_a_process_that_cannot_be_created_is_not_blamed_on_the_directory(endpoint, monkeypatch):
    monkeypatch.setattr(local_node, "build_isolated_command", lambda *_: ["/deleted/python"])
    with lessor.connect(endpoint) as client, pytest.raises(lessor.Unavailable, match="cannot run /deleted/python: "):
        client.acquire("job")
