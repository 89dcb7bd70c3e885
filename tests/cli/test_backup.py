"""`lessor backup` and `lessor restore`: files are written atomically, and a restored cluster is safe to use."""

import errno
import json
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.cli.commands.backup import archive
from lessor.client.ops.backup import fetch_state
from lessor.client.ops.status import query_status
from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.storage.directory import DataDirectory
from lessor.storage.failures import StorageFailed
from lessor.testing import Cluster

from ..support.keyed import keyed
from ..support.nodes import running_node
from ..support.sockets import free_endpoints
from ..support.tiers import mostly_slow
from ..support.waiting import until
from .commands import DEAD_ENDPOINT, Run

pytestmark = pytest.mark.shared_node

SINGLE_NODE = "1=tcp://127.0.0.1:1"


@pytest.fixture
def restore(run: Run, tmp_path: Path) -> Callable[..., Any]:
    """Restore a backup as a cluster of one node in `tmp_path / "new"`."""
    return lambda file, *extra_args: run(
        "restore", str(file), "--cluster", SINGLE_NODE, "--into", str(tmp_path / "new"), *extra_args
    )


@pytest.fixture
def backup(service: str, client: lessor.Client, run: Run, tmp_path: Path) -> Iterator[Path]:
    """A backup with a semaphore and two leases."""
    client.create_semaphore("workers", 4)
    try:
        with client.lock("nightly", ttl=30), client.lock("weekly", ttl=30):
            result = run("backup", str(tmp_path / "a.backup"), "--endpoints", service)
            assert result.code == exit_codes.OK, result.err
            yield tmp_path / "a.backup"
    finally:
        client.delete_semaphore("workers")


@pytest.mark.own_node
def test_restored_cluster_keeps_its_state_and_issues_higher_tokens(
    backup: Path, client: lessor.Client, restore: Callable[..., Any], tmp_path: Path
) -> None:
    later = client.acquire("later", ttl=1).token
    result = restore(backup, "--longest-lease", "1s", "--json")
    assert result.code == exit_codes.OK, result.err
    assert result.json["directories"] == {"1": str(tmp_path / "new" / "node1")}
    assert result.json["tokens_above"] > later + limits.RESTORE_COUNTER_GAP // 2
    with running_node(tmp_path / "new" / "node1") as node, lessor.connect(node.endpoints) as new:
        assert new.acquire("never seen before", timeout=60).token > result.json["tokens_above"]
        assert new.try_acquire("nightly") is None, "its lease in the backup lasts 30 s"
        assert [semaphore.name for semaphore in new.semaphores()] == ["workers"]
        (status,) = query_status([node.endpoints], timeout=60).responses
        assert status.identity == result.json["cluster_id"]


@pytest.mark.own_node
def test_a_restore_names_the_namespaces_that_have_data(
    service: str, run: Run, restore: Callable[..., Any], tmp_path: Path
) -> None:
    with lessor.connect(service, "default") as default, lessor.connect(service, "shop") as shop:
        handle = default.once(lambda event: ("webhook", event), keep="3d")(lambda event: None)
        handle(1), handle(2), shop.create_semaphore("seats", 3)
    with lessor.connect(service, "x/") as other:
        other.create_semaphore("seats", 3)
    assert run("backup", str(tmp_path / "x"), "--endpoints", service).code == exit_codes.OK
    urls = "  default (2 marks): lessor://127.0.0.1:1/default\n  shop (1 semaphore): lessor://127.0.0.1:1/shop\n"
    urls += "  x/ (1 semaphore): lessor://127.0.0.1:1, with LESSOR_NAMESPACE=x/\ntokens"
    assert urls in restore(tmp_path / "x", "--longest-lease", "0").out
    result = restore(tmp_path / "x", "--longest-lease", "0", "--json", "--into", str(tmp_path))
    assert result.json["namespaces"] == {"default": {"marks": 2}, "shop": {"semaphores": 1}, "x/": {"semaphores": 1}}


@pytest.mark.slow
@pytest.mark.own_node
def test_a_restored_cluster_grants_nothing_until_the_longest_lease_is_over(
    backup: Path, restore: Callable[..., Any], tmp_path: Path
) -> None:
    assert restore(backup, "--longest-lease", "1h").code == exit_codes.OK
    with running_node(tmp_path / "new" / "node1") as node, lessor.connect(node.endpoints) as new:
        assert new.try_acquire("never seen before") is None, "leases of the old cluster may still be held"


@pytest.mark.deep
@pytest.mark.own_node
def test_three_nodes_start_from_a_backup_of_another_cluster(backup: Path, run: Run, tmp_path: Path) -> None:
    endpoints = free_endpoints(3)
    cluster = ",".join(f"{node}={endpoint}" for node, endpoint in endpoints.items())
    result = run("restore", str(backup), "--cluster", cluster, "--into", str(tmp_path), "--longest-lease", "0")
    assert result.code == exit_codes.OK, result.err
    assert [str(tmp_path / f"node{node}") in result.out for node in endpoints] == [True] * 3
    with ExitStack() as nodes:
        for node in endpoints:
            nodes.enter_context(Node(NodeConfig(node, endpoints, tmp_path / f"node{node}"))).start()
        with lessor.connect(list(endpoints.values())) as new:
            assert new.acquire("free").held
            until(
                lambda: len({status.applied_upto for status in query_status(list(endpoints.values())).responses}) == 1,
                "all agree",
            )


@pytest.mark.own_node
def test_longest_lease_is_required_and_the_error_suggests_a_value(backup: Path, restore: Callable[..., Any]) -> None:
    result = restore(backup)
    assert result.code == exit_codes.USAGE
    assert "missing --longest-lease" in result.err
    assert "The longest lease in the backup lasts 30.0s" in result.err
    assert "must be between 0 and 7d" in restore(backup, "--longest-lease", "8d").err


@pytest.mark.slow
def test_nothing_is_overwritten_without_the_overwrite_flag(
    backup: Path, service: str, run: Run, restore: Callable[..., Any], tmp_path: Path
) -> None:
    before = backup.read_bytes()
    result = run("backup", str(backup), "--endpoints", service)
    assert (result.code, backup.read_bytes()) == (exit_codes.USAGE, before)
    assert f"{backup} already exists; choose another name or pass --overwrite" in result.err
    assert run("backup", str(backup), "--endpoints", service, "--overwrite").code == exit_codes.OK
    assert backup.read_bytes() != before
    (tmp_path / "new" / "node1").mkdir(parents=True)
    result = restore(backup, "--longest-lease", "0")
    assert result.code == exit_codes.USAGE
    assert f"{tmp_path / 'new' / 'node1'} already exists" in result.err
    assert "is a directory" in run("backup", str(tmp_path), "--endpoints", service).err
    assert "no such directory" in run("backup", str(tmp_path / "no" / "file"), "--endpoints", service).err


def flip_bit(data: bytes, offset: int) -> bytes:
    return data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "message"),
    mostly_slow(
        [
            (lambda data: data[:-1], "is truncated: the last 1 bytes are missing"),
            (lambda data: data[: len(data) // 2], "is truncated"),
            (lambda data: data[:20], "is corrupt: invalid header"),
            (lambda data: data.replace(b"{", b"[" * 4000, 1), "is corrupt: invalid header"),
            (lambda data: data.replace(b'"bytes": ', b'"bytes": ' + b"9" * 3000, 1), "is corrupt: invalid header"),
            (lambda data: data.replace(b'"made_at": ', b'"made_at": -', 1), "is corrupt: invalid header"),
            (lambda _: b"", "is not a lessor backup"),
            (lambda data: b"#!/bin/sh\n" + data, "is not a lessor backup"),
            (lambda data: flip_bit(data, len(data) // 2), "is corrupt: checksum mismatch"),
            (lambda data: flip_bit(data, len(data) - 1), "is corrupt: checksum mismatch"),
            (lambda data: data + b"x", "is corrupt: checksum mismatch"),
            (
                lambda data: data.replace(b"backup 1\n", b"backup 2\n", 1),
                "has format version 2, but this release only supports version 1",
            ),
        ]
    ),
)
def test_a_damaged_file_is_refused_with_the_reason(
    change: Callable[[bytes], bytes], message: str, backup: Path, restore: Callable[..., Any], tmp_path: Path
) -> None:
    backup.write_bytes(change(backup.read_bytes()))
    result = restore(backup, "--longest-lease", "0")
    assert result.code == exit_codes.FAILED
    assert message in result.err
    assert not (tmp_path / "new").exists()


@pytest.mark.slow
def test_backup_dated_in_the_future_is_reported_as_a_clock_error(backup: Path, restore: Callable[..., Any]) -> None:
    """Tokens after a restore are derived from the clock, so that a second restore cannot repeat them."""
    header, data = archive.read_backup(backup)
    chunk = archive.BackupChunk(1, header.slot, 0, len(data), data)
    future = archive.replace(header, made_at=header.made_at + 3600)
    archive.write_backup(backup, future, [chunk], overwrite=True)
    assert "is dated in the future; correct this machine's clock" in restore(backup, "--longest-lease", "0").err


@pytest.mark.slow
@pytest.mark.own_node
def test_a_full_disk_leaves_no_part_of_a_file_or_directory(
    backup: Path, service: str, run: Run, restore: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_space(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    before = sorted(tmp_path.iterdir())
    with monkeypatch.context() as patch:
        patch.delattr("fcntl.F_FULLFSYNC", raising=False)
        patch.setattr(os, "fsync", no_space)
        result = run("backup", str(tmp_path / "b.backup"), "--endpoints", service)
    assert result.code == exit_codes.OUTPUT_ERROR
    assert "No space left on device; no file was written" in result.err
    assert sorted(tmp_path.iterdir()) == before

    def full_disk(_: object) -> None:
        raise StorageFailed("the disk is full")

    monkeypatch.setattr(DataDirectory, "open_journal", full_disk)
    result = restore(backup, "--longest-lease", "0")
    assert (result.code, list((tmp_path / "new").iterdir())) == (exit_codes.FAILED, [])


@pytest.mark.own_node
def test_an_interrupt_leaves_nothing_behind(
    backup: Path, service: str, run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = sorted(tmp_path.iterdir())
    sync = os.fsync

    def interrupted(descriptor: int) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        sync(descriptor)

    monkeypatch.delattr("fcntl.F_FULLFSYNC", raising=False)
    monkeypatch.setattr(os, "fsync", interrupted)
    result = run("backup", str(tmp_path / "b.backup"), "--endpoints", service)
    assert result.code == exit_codes.SIGNALLED + signal.SIGTERM
    assert sorted(tmp_path.iterdir()) == before
    assert backup.exists()


@pytest.mark.slow
def test_backup_is_readable_only_by_its_owner(backup: Path) -> None:
    """It contains session keys."""
    assert backup.stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
@pytest.mark.own_node
def test_second_line_of_a_backup_describes_its_contents(backup: Path, service: str) -> None:
    (status,) = query_status([service], timeout=60).responses
    header = json.loads(backup.read_bytes().split(b"\n")[1])
    assert (header["cluster"], header["cluster_id"]) == (status.cluster, status.identity)


@pytest.mark.slow
def test_a_cluster_with_keys_is_backed_up_by_a_client_with_a_key(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LESSOR_KEY", "")  # --key sets it in this process
    with keyed(tmp_path, 1) as cluster:
        cluster.take()
        arguments = ("backup", str(tmp_path / "x"), "--endpoints", cluster.connect_to, "--key")
        assert run(*arguments, str(cluster.make_unknown_key("eve"))).code == exit_codes.UNAVAILABLE
        assert run(*arguments, str(cluster.key("alice"))).code == exit_codes.OK


@pytest.mark.slow
def test_no_file_is_written_if_the_service_is_unavailable(run: Run, tmp_path: Path) -> None:
    result = run("backup", str(tmp_path / "x"), "--endpoints", DEAD_ENDPOINT, "--request-timeout", "300ms")
    assert result.code == exit_codes.UNAVAILABLE
    assert list(tmp_path.iterdir()) == []


@pytest.mark.deep
def test_backup_restarts_when_its_source_node_dies(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", 100)
    with Cluster(3) as cluster, cluster.client() as client:
        client.create_semaphore("workers", 4, data=b"x" * 1_000)
        chunks = fetch_state(client, cluster.endpoints.split(","), 2.0)
        first = next(chunks)
        cluster.kill_leader()
        data = b""
        for chunk in chunks:
            data = data * (chunk.offset > 0) + chunk.data
        assert first.total > len(first.data)
        assert StateMachine.restore(data).semaphores.table.records()


@pytest.mark.slow
def test_a_restore_lists_the_keys_that_it_brings_back(
    run: Run, restore: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with keyed(tmp_path, 1) as cluster:
        monkeypatch.setenv("LESSOR_KEY", str(cluster.key("alice")))
        with lessor.connect(cluster.connect_to) as operator:
            operator.allow_key("eve", "e" * 64, right="hold", namespace="reports", claims=5)
        assert run("backup", str(tmp_path / "x"), "--endpoints", cluster.connect_to).code == exit_codes.OK
        listing = run("keys", "list", "--endpoints", cluster.connect_to, "--json").json["keys"]
    output = restore(tmp_path / "x", "--longest-lease", "0").out
    assert "repeat any `lessor keys revoke` issued since the backup:\n  eve (1 key): hold / in reports\n" in output
    assert "no marks, semaphores, registers or pins" in output
    assert restore(tmp_path / "x", "--longest-lease", "0", "--json", "--into", str(tmp_path)).json["keys"] == listing
