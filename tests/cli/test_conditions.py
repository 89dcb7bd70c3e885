"""Real nodes in each kind of trouble: the status, the doctor, /readyz and the log say the same."""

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
from lessor.client.status import ask_status
from lessor.core.diagnostics import capacity
from lessor.core.effects import Role
from lessor.storage.journal import Journal

from ..support.sockets import free_endpoints
from ..support.waiting import until
from .commands import Run, finish, lessor_process

pytestmark = pytest.mark.system


class Site:
    """Nodes in this process. The test drives their watchdogs, so that their seconds pass quickly."""

    def __init__(self, root: Path, run: Run, caplog: pytest.LogCaptureFixture) -> None:
        self.root, self.run, self.caplog = root, run, caplog
        self.at = free_endpoints(4)
        self.running: dict[int, tuple[Node, Monitor, Watchdog]] = {}

    def start(self, *nodes: int, size: int = 3, endpoints: dict[int, str] | None = None, **options: Any) -> None:
        for number in nodes:
            members = endpoints or {each: self.at[each] for each in range(1, size + 1)}
            node = Node(NodeConfig(number, members, self.root / f"node{number}", **options)).start()
            monitor, watchdog = Monitor(node), Watchdog(number, Notifier(""), lambda *_: None)
            watchdog.watch(monitor)
            watchdog.started()
            self.running[number] = node, monitor, watchdog

    def found(self, size: int = 3) -> None:
        self.start(*range(1, size + 1), size=size, joins=True)
        assert self.command("init", "--request-timeout", "60").code == exit_codes.OK

    def stop(self, *nodes: int) -> None:
        for number in nodes:
            self.running.pop(number)[0].stop()

    @property
    def endpoints(self) -> list[str]:
        return [self.at[number] for number in self.running]

    def command(self, *words: str) -> Any:
        return self.run(*words, "--endpoints", ",".join(self.endpoints))

    def shows(self, node: int, name: str, words: str, *, ready: bool) -> None:
        """Wait until a node logs a condition, and until everything else shows it, too."""
        _, monitor, watchdog = self.running[node]

        def logged() -> bool:
            watchdog.check()
            return any(line.startswith(f"{name}: ") and words in line for line in self.caplog.messages)

        def on_the_page() -> bool:
            page = monitor.ready()
            return words in page.body.decode() and (page.status == 200) == ready

        def in_commands() -> bool:
            findings = self.command("doctor", "--json").json["findings"]
            found = [f"{each['text']}; {each['remedy']}" for each in findings if each["condition"] == name]
            return any(words in text for text in found) and words in self.command("status").out

        until(logged, f"the log to have {name}", every=0.25)
        until(on_the_page, f"/readyz to have {name}")
        until(in_commands, f"status and doctor to have {name}")


@pytest.fixture
def site(tmp_path: Path, run: Run, caplog: pytest.LogCaptureFixture) -> Iterator[Site]:
    made = Site(tmp_path, run, caplog)
    with caplog.at_level(logging.WARNING):
        yield made
    made.stop(*made.running)


def test_nodes_that_wait_for_init(site: Site) -> None:
    site.start(1, size=1, joins=True)
    site.shows(1, "waiting_for_init", "`lessor init`", ready=False)
    assert "`lessor init`" in site.command("ls", "--request-timeout", "0.5").err


@pytest.mark.deep
def test_a_replacement_that_nobody_has_admitted(site: Site) -> None:
    site.found()
    site.stop(2)
    shutil.rmtree(site.root / "node2")
    site.start(2, joins=True)
    site.shows(2, "waiting_for_admission", "`lessor member replace 2`", ready=False)
    doctor = site.command("doctor")
    assert doctor.code == exit_codes.FAILED
    assert "--cluster" not in doctor.out


@pytest.mark.deep
def test_a_removed_node_and_then_a_lost_majority(site: Site) -> None:
    site.found()
    leader = until(lambda: ask_status(site.endpoints).leader, "a leader")
    removed, other = (node for node in site.running if node != leader)
    assert site.command("member", "remove", str(removed), "--request-timeout", "60").code == exit_codes.OK
    site.shows(removed, "removed", f"node {removed} is no longer a member", ready=False)
    site.stop(removed, other)
    site.shows(leader, "no_majority", "`lessor backup FILE --from-data DIR`", ready=False)


@pytest.mark.deep
def test_an_address_in_the_options_that_is_not_the_stored_one(site: Site) -> None:
    site.found(2)
    site.stop(1)
    site.start(1, endpoints={1: site.at[1], 2: site.at[4]}, joins=True)
    site.shows(1, "address_differs", f"`lessor member update 2 {site.at[4]}`", ready=True)


@pytest.mark.deep
def test_a_second_cluster_at_the_address_of_a_member(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lessor.core.limits.PROVISIONAL_MS", 0)  # a new cluster would give way
    site.found(2)
    first = site.running.pop(2)[0]
    try:
        site.stop(1)
        shutil.rmtree(site.root / "node1")
        first.stop()  # it would claim the empty node before that has a cluster of its own
        site.found(1)
        first = Node(first.config).start()
        site.shows(1, "disowned", "node 2 knows node 1 with another data directory", ready=True)
        both = site.run("status", "--json", "--endpoints", f"{site.at[1]},{site.at[2]}")
        assert (both.code, [each["name"] for each in both.json["conditions"]]) == (1, ["two_clusters"])
    finally:
        first.stop()


def test_names_that_are_closed_after_a_restore(site: Site) -> None:
    site.start(1, size=1)
    until(lambda: ask_status(site.endpoints).healthy, "a leader")
    backup = str(site.root / "backup")
    assert site.command("backup", backup).code == exit_codes.OK
    site.stop(1)
    shutil.rmtree(site.root / "node1")
    where = ("--cluster", f"1={site.at[1]}", "--into", str(site.root))
    assert site.run("restore", backup, *where, "--longest-lease", "1h").code == exit_codes.OK
    site.start(1, size=1)
    site.shows(1, "closed_after_restore", "restored from a backup", ready=True)
    assert "lock delay" not in site.command("show", "x").out


def test_a_store_that_hangs(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.start(1, 2, 3)
    repaired, commit = threading.Event(), Journal.commit
    journals = []
    site.running[3][0].ask_for_report(Role.ACCEPTOR, lambda shell: journals.append(vars(shell)["journal"]))
    until(lambda: journals and ask_status(site.endpoints).healthy, "a leader")

    def hanging(journal: Journal, writes: Any) -> None:
        if journal in journals:
            repaired.wait()
        commit(journal, writes)

    monkeypatch.setattr(Journal, "commit", hanging)
    try:
        with lessor.connect(",".join(site.endpoints), request_timeout=60) as client:
            client.acquire("x").release()
        site.shows(3, "role_unresponsive", "the disk or database with its journal hangs", ready=False)
    finally:
        repaired.set()


def test_a_reader_that_lets_the_write_ahead_log_grow(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor, "LOOK_EVERY_MS", 100)
    monkeypatch.setattr(capacity, "WAL_SLACK", 1024 * 1024)
    site.start(1, size=1)
    path = site.root / "node1" / "leases.db"
    with closing(sqlite3.connect(path)) as reader, lessor.connect(site.at[1], request_timeout=60) as client:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM claims").fetchall()
        held: list[lessor.Lease] = []

        def grown() -> bool:
            while held:
                held.pop().release()
            if Path(f"{path}-wal").stat().st_size > 2 * capacity.WAL_SLACK:
                return True
            held.extend(client.acquire(f"job {number}", ttl=60, data=os.urandom(60_000)) for number in range(20))
            return False

        until(grown, "the log to grow", every=0.6)
        site.shows(1, "wal_growing", "keeps a read transaction open on leases.db", ready=True)


@pytest.mark.parametrize(
    ("name", "words", "setting", "value"),
    [
        ("state_full", "2 of at most 2 sessions", "limits.SESSIONS_MAX", 2),
        ("state_nearly_full", "a full one refuses more", "diagnostics.capacity.STATE_SHARE", 0),
        ("disk_slow", "a disk of its own", "diagnostics.capacity.JOURNAL_SLOW_US", 0),
        ("disk_too_slow", "replace the disk", "diagnostics.capacity.JOURNAL_STUCK_US", 0),
        ("disk_low", "a snapshot can take", "diagnostics.capacity.DISK_LOW", 2**62),
        ("few_descriptors", "and may open", "diagnostics.capacity.DESCRIPTORS_SHARE", -1),
    ],
)
def test_a_shortage(site: Site, monkeypatch: pytest.MonkeyPatch, name, words, setting, value) -> None:
    monkeypatch.setattr(acceptor, "LOOK_EVERY_MS", 100)
    monkeypatch.setattr(f"lessor.core.{setting}", value)
    site.start(1, size=1)
    with lessor.connect(site.at[1], request_timeout=60) as one, lessor.connect(site.at[1], request_timeout=60) as two:
        one.ping()
        two.ping()
        site.shows(1, name, words, ready=True)


def test_a_store_that_hangs_while_the_cluster_is_idle(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor, "LOOK_EVERY_MS", 100)
    site.start(1, size=1)
    until(lambda: ask_status(site.endpoints).healthy, "a leader")
    repaired = threading.Event()
    monkeypatch.setattr(Journal, "probe", lambda _: repaired.wait())
    try:
        site.shows(1, "role_unresponsive", "the disk or database with its journal hangs", ready=False)
    finally:
        repaired.set()


def test_a_node_notifies_systemd_before_it_has_a_leader(tmp_path: Path) -> None:
    members = ",".join(f"{node}={endpoint}" for node, endpoint in free_endpoints(3).items())
    words = ("serve", "--node-id", "1", "--cluster", members, "--data", str(tmp_path))
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        name = f"@{directory}" if sys.platform == "linux" else f"{directory}/notify"
        systemd.bind(name.replace("@", "\0", 1))
        systemd.settimeout(120)

        def receive(part: bytes) -> bytes:
            return until(lambda: data if part in (data := systemd.recv(4096)) else None, repr(part), every=0)

        process = lessor_process(*words, env=os.environ | {"NOTIFY_SOCKET": name})
        try:
            receive(b"READY=1")
            assert b"WATCHDOG=1" in receive(b"STATUS=no leader is known")
            process.terminate()
            receive(b"STOPPING=1")
        except BaseException:
            process.kill()
            raise
        finally:
            done = finish(process)
    assert done.code == exit_codes.OK


WITHOUT_INODES = """
mount -t tmpfs -o size=16m,nr_inodes=40 small "$0" || exit 77
cp "$0"-before/* "$0"
for n in $(seq 50); do touch "$0/junk$n" 2>/dev/null; done
exec "$@"
"""


def test_a_disk_without_inodes_gives_exit_code_70(site: Site) -> None:
    if not shutil.which("unshare") or subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("needs a mount namespace")
    site.start(1, size=1)
    site.stop(1)
    data = site.root / "node1"
    data.rename(f"{data}-before")
    data.mkdir()
    words = ("serve", "--node-id", "1", "--cluster", f"1={site.at[1]}", "--data", str(data))
    done = finish(lessor_process(*words, before=("unshare", "-rm", "sh", "-c", WITHOUT_INODES, str(data))))
    if done.code == 77:
        pytest.skip("cannot mount a tmpfs")
    assert done.code == exit_codes.NODE_FAILED
    assert "no inodes left" in done.err
