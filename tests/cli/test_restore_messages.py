"""Messages of `lessor restore`, and of `lessor lock` while names are blocked after a restore."""

import errno
import os
from contextlib import ExitStack
from pathlib import Path
from typing import NoReturn

import pytest

from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes

from ..support.nodes import running_node
from ..support.sockets import free_endpoints
from ..support.tiers import mostly_slow
from .commands import Run, run_process

pytestmark = pytest.mark.shared_node


@pytest.fixture
def restore(service: str, endpoint: str, run: Run, tmp_path: Path) -> list[str]:
    """The arguments that restore a backup into `tmp_path`."""
    backup = str(tmp_path / "backup")
    assert run("backup", backup, "--endpoints", service).code == exit_codes.OK
    return ["restore", backup, "--cluster", f"1={endpoint}", "--into", str(tmp_path), "--longest-lease", "1h"]


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--json",)], ids=["text", "json"])
@pytest.mark.parametrize(
    ("longest_lease", "clients"), mostly_slow([("1h", ""), ("0", ", and stop all of its clients")])
)
def test_restore_warns_what_must_be_stopped_first(
    restore: list[str], run: Run, flags: tuple[str, ...], longest_lease: str, clients: str
) -> None:
    result = run(*restore[:-1], longest_lease, *flags)
    warning = f"before starting the new nodes, shut down the old cluster permanently{clients}"
    assert (result.code, result.err) == (exit_codes.OK, f"lessor restore: {warning}\n")


@pytest.mark.deep
@pytest.mark.own_node
def test_lock_says_that_the_cluster_was_restored(restore: list[str], endpoint: str, run: Run, tmp_path: Path) -> None:
    assert run(*restore).code == exit_codes.OK
    with Node(NodeConfig(1, {1: endpoint}, tmp_path / "node1")).start():
        result = run_process("lock", "x", "--timeout", "0", "--endpoints", endpoint, "--", "true")
    assert result.code == exit_codes.NOT_ACQUIRED
    assert "'x' is not free: blocked for " in result.err
    assert "restored from a backup" in result.err


@pytest.mark.parametrize("step", mostly_slow(["directory.take_lock", "new_cluster.shutil.copyfileobj"]))
def test_restore_onto_a_full_disk_mentions_neither_a_node_nor_a_request(
    restore: list[str], run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, step: str
) -> None:
    def no_space(*_: object) -> NoReturn:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(f"lessor.storage.{step}", no_space)
    restore[restore.index("--cluster") + 1] = "1=tcp://h1:7411,2=tcp://h2:7411,3=tcp://h3:7411"
    before = sorted(tmp_path.iterdir())
    result = run(*restore)
    assert sorted(tmp_path.iterdir()) == before
    assert result.code == exit_codes.FAILED
    assert result.err.endswith(
        "No space left on device; nothing was restored. Fix the problem or choose another --into\n"
    )


def test_restore_lists_all_missing_options_at_once(run: Run) -> None:
    result = run("restore", "backup")
    assert result.code == exit_codes.USAGE
    assert "--into (or LESSOR_INTO), --longest-lease (or LESSOR_LONGEST_LEASE)" in result.err


@pytest.mark.own_node
@pytest.mark.slow
def test_the_pause_is_not_counted_as_a_lapsed_lease(
    restore: list[str], endpoint: str, run: Run, tmp_path: Path
) -> None:
    with running_node() as empty:
        assert run("backup", restore[1] + "2", "--endpoints", empty.endpoints).code == exit_codes.OK
    assert run("restore", restore[1] + "2", *restore[2:]).code == exit_codes.OK
    with Node(NodeConfig(1, {1: endpoint}, tmp_path / "node1")).start():
        status = run("status", "--endpoints", endpoint)
    assert "restored from a backup" in status.out
    assert "0 leases lapsed recently" in status.out


@pytest.mark.deep
@pytest.mark.own_node
def test_doctor_names_separate_restores(restore: list[str], run: Run, tmp_path: Path) -> None:
    endpoints = free_endpoints(2)
    members = ",".join(f"{node}={endpoint}" for node, endpoint in endpoints.items())
    with ExitStack() as stack:
        for node in endpoints:
            into = tmp_path / f"host{node}"
            assert run(*restore, "--cluster", members, "--into", str(into)).code == exit_codes.OK
            stack.enter_context(Node(NodeConfig(node, endpoints, into / f"node{node}"))).start()
        result = run("doctor", "--endpoints", ",".join(endpoints.values()))
    assert "come from separate runs of `lessor restore`" in result.out
