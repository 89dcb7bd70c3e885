"""Real nodes in each abnormal condition: `status`, `doctor`, /readyz and the log must agree."""

import logging
import os
import shutil
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors import acceptor
from lessor.actors.monitoring.monitor import Monitor
from lessor.actors.monitoring.systemd import Notifier
from lessor.actors.monitoring.watchdog import Watchdog
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.client.ops.status import query_status
from lessor.core import limits
from lessor.core.diagnostics import capacity
from lessor.core.effects import Effects, Role
from lessor.core.paxos.installation import BUILT_PERCENT, Installation
from lessor.storage.journal import Journal
from lessor.storage.lease_tables import LeaseTables

from ..support.sockets import free_endpoints
from ..support.tiers import mostly_deep
from ..support.waiting import until
from .commands import Run, finish, lessor_process, read_until

pytestmark = pytest.mark.progress_messages


class Deployment:
    """In-process nodes. The test drives their watchdogs, so it need not wait in real time."""

    def __init__(self, root: Path, run: Run, caplog: pytest.LogCaptureFixture) -> None:
        self.root, self.run, self.caplog = root, run, caplog
        self.addresses = free_endpoints(4)
        self.running: dict[int, tuple[Node, Monitor, Watchdog]] = {}

    def start(self, *nodes: int, size: int = 3, endpoints: dict[int, str] | None = None, **options: Any) -> None:
        for number in nodes:
            members = endpoints or {member: self.addresses[member] for member in range(1, size + 1)}
            node = Node(NodeConfig(number, members, self.root / f"node{number}", **options)).start()
            monitor, watchdog = Monitor(node), Watchdog(number, Notifier(""), lambda *_: None)
            watchdog.watch(monitor)
            watchdog.notify_started()
            self.running[number] = node, monitor, watchdog

    def bootstrap(self, size: int = 3) -> None:
        self.start(*range(1, size + 1), size=size, joins=True)
        assert self.command("init").code == exit_codes.OK

    def stop(self, *nodes: int) -> None:
        for number in nodes:
            self.running.pop(number)[0].stop()

    @property
    def endpoints(self) -> list[str]:
        return [self.addresses[number] for number in self.running]

    def command(self, *args: str) -> Any:
        return self.run(*args, "--endpoints", ",".join(self.endpoints))

    def expect_condition(self, node: int, name: str, expected: str, *, ready: bool) -> None:
        """Wait until the log, /readyz, `doctor` and `status` all report a condition."""
        _, monitor, watchdog = self.running[node]

        def in_log() -> bool:
            watchdog.check()
            return any(line.startswith(f"{name}: ") and expected in line for line in self.caplog.messages)

        def in_readyz() -> bool:
            page = monitor.ready()
            return expected in page.body.decode() and (page.status == 200) == ready

        def in_commands() -> bool:
            findings = self.command("doctor", "--json").json["findings"]
            texts = [f"{finding['text']}; {finding['remedy']}" for finding in findings if finding["condition"] == name]
            return any(expected in text for text in texts) and expected in self.command("status").out

        until(in_log, f"the log to have {name}", interval=0.25)
        until(in_readyz, f"/readyz to have {name}")
        until(in_commands, f"status and doctor to have {name}")


@pytest.fixture
def deployment(tmp_path: Path, run: Run, caplog: pytest.LogCaptureFixture) -> Iterator[Deployment]:
    instance = Deployment(tmp_path, run, caplog)
    with caplog.at_level(logging.WARNING):
        yield instance
    instance.stop(*instance.running)


def test_nodes_that_wait_for_init(deployment: Deployment) -> None:
    deployment.start(1, size=1, joins=True)
    deployment.expect_condition(1, "waiting_for_init", "`lessor init`", ready=False)
    assert "`lessor init`" in deployment.command("ls", "--request-timeout", "0.5").err


@pytest.mark.slow
def test_a_client_without_a_leader_leaves_recovery_advice_to_doctor(deployment: Deployment) -> None:
    """The error names a cause only if the node's status arrives in time, and gives the same advice either way."""
    deployment.start(1)

    def leaderless_error() -> str:
        client = lessor.connect(deployment.endpoints, request_timeout=1.5)
        with client, pytest.raises(lessor.Unavailable) as raised:
            client.try_acquire("x")
        if "no leader" in (message := str(raised.value)):
            assert "`lessor doctor --endpoints " in message
            assert "backup" not in message
        return message

    until(lambda: "is unreachable" in leaderless_error(), "the node to report why it has no leader")


@pytest.fixture
def long_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.core.diagnostics.health.LONG_OUTAGE_S", 1)


@pytest.mark.usefixtures("long_outage")
@pytest.mark.deep
def test_lock_gives_no_recovery_advice_while_it_is_still_trying(deployment: Deployment) -> None:
    deployment.start(1)
    deployment.expect_condition(1, "no_majority", "`lessor backup FILE --from-data DIR`", ready=False)
    process = lessor_process("lock", "x", "--endpoints", deployment.addresses[1], "--", "true")
    progress = read_until(process, "no leader is known")
    deployment.start(2, 3)
    assert finish(process).code == exit_codes.OK
    assert "backup" not in progress


@pytest.mark.usefixtures("long_outage")
@pytest.mark.parametrize("command", mostly_deep(["ls", "backup"]))
@pytest.mark.slow
def test_a_failed_command_gives_recovery_advice_once(deployment: Deployment, tmp_path: Path, command: str) -> None:
    deployment.start(1)
    deployment.expect_condition(1, "no_majority", "`lessor backup FILE --from-data DIR`", ready=False)
    arguments = [str(tmp_path / "backup")] if command == "backup" else []

    def leaderless_result() -> Any:
        result = deployment.command(command, *arguments, "--request-timeout", "0.5")
        return result if "no leader is known" in result.err else None  # a stalled node looks like one that is down

    result = until(leaderless_result, "the node to report that it has no leader")
    assert result.code == exit_codes.UNAVAILABLE
    assert result.err.count("--from-data") == 1


@pytest.mark.deep
def test_a_joining_node_reports_its_install_and_a_disk_that_hangs_in_it(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_write, is_repaired = threading.Event(), threading.Event()
    run_slice, stage_records = Installation.run_slice, LeaseTables.stage_records

    def run_until_writing(self: Installation, effects: Effects) -> Any:
        return run_slice(self, effects) if self.percent < BUILT_PERCENT or may_write.is_set() else None

    def is_dead() -> bool:
        monitor.poll()
        return "lease tables is hung" in monitor.live().body.decode()

    deployment.bootstrap(size=1)
    with lessor.connect(deployment.endpoints) as client:
        client.acquire("kept", ttl=600, detached=True)
    monkeypatch.setattr(limits, "INSTALL_SLICE_BYTES", 100)
    monkeypatch.setattr(Installation, "run_slice", run_until_writing)
    deployment.start(2, size=2, joins=True)
    monkeypatch.setattr(LeaseTables, "stage_records", lambda *args: is_repaired.wait() and stage_records(*args))
    monitor, (first, second) = deployment.running[2][1], deployment.endpoints
    adding = lessor_process("member", "add", "2", second, "--endpoints", first)
    try:
        deployment.expect_condition(2, "installing", "node 2 is installing a snapshot", ready=False)
        deployment.expect_condition(2, "joining", "keep it running", ready=False)
        read_until(adding, "node 2 is installing a snapshot")
        assert monitor.live().status == 200
        may_write.set()
        until(is_dead, "/livez to fail")
    finally:
        may_write.set()
        is_repaired.set()
    assert finish(adding).code == exit_codes.OK
    assert query_status([second], 60).responses[0].held == 1


@pytest.mark.deep
def test_replacement_waiting_for_admission(deployment: Deployment) -> None:
    deployment.bootstrap()
    deployment.stop(2)
    shutil.rmtree(deployment.root / "node2")
    deployment.start(2, joins=True)
    deployment.expect_condition(2, "waiting_for_admission", "`lessor member replace 2`", ready=False)
    doctor = deployment.command("doctor")
    assert doctor.code == exit_codes.FAILED
    assert "--cluster" not in doctor.out


@pytest.mark.deep
@pytest.mark.usefixtures("long_outage")
def test_a_removed_node_and_then_a_lost_majority(deployment: Deployment) -> None:
    deployment.bootstrap()
    leader = until(lambda: query_status(deployment.endpoints).leader, "a leader")
    removed, other = (node for node in deployment.running if node != leader)
    assert deployment.command("member", "remove", str(removed)).code == exit_codes.OK
    deployment.expect_condition(removed, "removed", f"node {removed} is no longer a member", ready=False)
    deployment.stop(removed, other)
    deployment.expect_condition(leader, "no_majority", "`lessor backup FILE --from-data DIR`", ready=False)


@pytest.mark.deep
def test_configured_address_differs_from_the_stored_one(deployment: Deployment) -> None:
    deployment.bootstrap(2)
    deployment.stop(1)
    deployment.start(1, endpoints={1: deployment.addresses[1], 2: deployment.addresses[4]}, joins=True)
    deployment.expect_condition(
        1, "address_mismatch", f"`lessor member update 2 {deployment.addresses[4]}`", ready=True
    )


@pytest.mark.deep
def test_a_second_cluster_at_the_address_of_a_member(deployment: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.core.limits.PROVISIONAL_MS", 0)  # otherwise the new cluster would step aside
    deployment.bootstrap(2)
    first = deployment.running.pop(2)[0]
    try:
        deployment.stop(1)
        shutil.rmtree(deployment.root / "node1")
        first.stop()  # it would claim the empty node before that has a cluster of its own
        deployment.bootstrap(1)
        first = Node(first.config).start()
        deployment.expect_condition(
            1, "incarnation_mismatch", "node 2 has a different data directory on record for node 1", ready=True
        )
        both = deployment.run("status", "--json", "--endpoints", f"{deployment.addresses[1]},{deployment.addresses[2]}")
        assert (both.code, [condition["name"] for condition in both.json["conditions"]]) == (1, ["two_clusters"])
    finally:
        first.stop()


@pytest.mark.deep
def test_names_that_are_closed_after_a_restore(deployment: Deployment) -> None:
    deployment.start(1, size=1)
    until(lambda: query_status(deployment.endpoints).healthy, "a leader")
    backup = str(deployment.root / "backup")
    assert deployment.command("backup", backup).code == exit_codes.OK
    deployment.stop(1)
    shutil.rmtree(deployment.root / "node1")
    target_args = ("--cluster", f"1={deployment.addresses[1]}", "--into", str(deployment.root))
    assert deployment.run("restore", backup, *target_args, "--longest-lease", "1h").code == exit_codes.OK
    deployment.start(1, size=1)
    deployment.expect_condition(1, "paused_after_restore", "restored from a backup", ready=True)
    assert "lock delay" not in deployment.command("show", "x").out


@pytest.mark.deep
def test_a_store_that_hangs(deployment: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    deployment.start(1, 2, 3)
    unblock, commit = threading.Event(), Journal.commit
    journals = []
    deployment.running[3][0].request_report(Role.ACCEPTOR, lambda shell: journals.append(vars(shell)["journal"]))
    until(lambda: journals and query_status(deployment.endpoints).healthy, "a leader")

    def hanging(journal: Journal, writes: Any) -> None:
        if journal in journals:
            unblock.wait()
        commit(journal, writes)

    monkeypatch.setattr(Journal, "commit", hanging)
    try:
        with lessor.connect(",".join(deployment.endpoints)) as client:
            client.acquire("x").release()
        deployment.expect_condition(
            3, "role_unresponsive", "the disk or database holding its journal is hung", ready=False
        )
    finally:
        unblock.set()


@pytest.mark.deep
def test_a_reader_that_lets_the_write_ahead_log_grow(deployment: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor, "PROBE_INTERVAL_MS", 100)
    monkeypatch.setattr(capacity, "WAL_SLACK_BYTES", 1024 * 1024)
    deployment.start(1, size=1)
    path = deployment.root / "node1" / "leases.db"
    with (
        closing(sqlite3.connect(path)) as reader,
        lessor.connect(deployment.addresses[1]) as client,
    ):
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM claims").fetchall()
        held: list[lessor.Lease] = []

        def has_grown() -> bool:
            while held:
                held.pop().release()
            if Path(f"{path}-wal").stat().st_size > 2 * capacity.WAL_SLACK_BYTES:
                return True
            held.extend(client.acquire(f"job {number}", ttl=60, data=os.urandom(60_000)) for number in range(20))
            return False

        until(has_grown, "the log to grow", interval=0.6)
        deployment.expect_condition(1, "wal_growing", "keeps a read transaction open on leases.db", ready=True)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("name", "expected", "setting", "value"),
    [
        ("state_full", "2 of 2 sessions", "limits.SESSIONS_MAX", 2),
        ("state_nearly_full", "once full, it rejects additions", "diagnostics.capacity.STATE_WARNING_RATIO", 0),
        ("disk_slow", "a dedicated disk", "diagnostics.capacity.JOURNAL_SLOW_US", 0),
        ("disk_too_slow", "replace the disk", "diagnostics.capacity.JOURNAL_STUCK_US", 0),
        ("disk_low", "a snapshot can take", "diagnostics.capacity.DISK_LOW_BYTES", 2**62),
        ("descriptors_low", "and a limit of", "diagnostics.capacity.DESCRIPTORS_WARNING_RATIO", -1),
    ],
)
def test_resource_shortage(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch, name, expected, setting, value
) -> None:
    monkeypatch.setattr(acceptor, "PROBE_INTERVAL_MS", 100)
    monkeypatch.setattr(f"lessor.core.{setting}", value)
    deployment.start(1, size=1)
    with (
        lessor.connect(deployment.addresses[1]) as first,
        lessor.connect(deployment.addresses[1]) as second,
    ):
        first.ping()
        second.ping()
        deployment.expect_condition(1, name, expected, ready=True)


@pytest.mark.default_timeouts
@pytest.mark.deep
def test_a_store_that_hangs_while_the_cluster_is_idle(deployment: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor, "PROBE_INTERVAL_MS", 100)
    deployment.start(1, size=1)
    until(lambda: query_status(deployment.endpoints).healthy, "a leader")
    unblock = threading.Event()
    monkeypatch.setattr(Journal, "probe", lambda _: unblock.wait())
    try:
        deployment.expect_condition(
            1, "role_unresponsive", "the disk or database holding its journal is hung", ready=False
        )
    finally:
        unblock.set()


@pytest.mark.deep
def test_a_node_notifies_systemd_before_it_has_a_leader(tmp_path: Path) -> None:
    members = ",".join(f"{node}={endpoint}" for node, endpoint in free_endpoints(3).items())
    args = ("serve", "--node-id", "1", "--cluster", members, "--data", str(tmp_path))
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        name = f"@{directory}" if sys.platform == "linux" else f"{directory}/notify"
        systemd.bind(name.replace("@", "\0", 1))
        systemd.settimeout(120)

        def receive(part: bytes) -> bytes:
            return until(lambda: data if part in (data := systemd.recv(4096)) else None, repr(part), interval=0)

        process = lessor_process(*args, env=os.environ | {"NOTIFY_SOCKET": name})
        try:
            receive(b"READY=1")
            assert b"WATCHDOG=1" in receive(b"STATUS=no leader is known")
            process.terminate()
            receive(b"STOPPING=1")
        except BaseException:
            process.kill()
            raise
        finally:
            result = finish(process)
    assert result.code == exit_codes.OK


WITHOUT_INODES = """
mount -t tmpfs -o size=16m,nr_inodes=40 small "$0" || exit 77
cp "$0"-before/* "$0"
for n in $(seq 50); do touch "$0/junk$n" 2>/dev/null; done
exec "$@"
"""


@pytest.mark.deep
def test_a_disk_without_inodes_gives_exit_code_70(deployment: Deployment) -> None:
    if not shutil.which("unshare") or subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("needs a mount namespace")
    deployment.start(1, size=1)
    deployment.stop(1)
    data = deployment.root / "node1"
    data.rename(f"{data}-before")
    data.mkdir()
    args = ("serve", "--node-id", "1", "--cluster", f"1={deployment.addresses[1]}", "--data", str(data))
    result = finish(lessor_process(*args, before=("unshare", "-rm", "sh", "-c", WITHOUT_INODES, str(data))))
    if result.code == 77:
        pytest.skip("cannot mount a tmpfs")
    assert result.code == exit_codes.NODE_FAILED
    assert "no inodes left" in result.err
