"""Runs the examples of docs/guides/migrating.md against filelock and real Redis, PostgreSQL, ZooKeeper and etcd.

Each service has three programs, one for each stage of a switch. Neighboring stages must exclude each other.
"""

import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any

import pytest

import lessor

from ..support import postgres
from ..support.nodes import running_node
from ..support.project import ROOT
from ..support.sockets import free_ports
from ..support.waiting import until
from . import manual

pytestmark = pytest.mark.deep

HOST = "127.0.0.1"
STAGES = ("before", "both", "after")
ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")
WAIT = re.compile(r"(?<=timeout=)5\b|(?<=lock_timeout = ')5")
LESSOR_WAIT = re.compile(r"(lessor\.lock\(.*timeout=)5")
"""A short wait becomes 0 for lessor, which then still waits for a response from a slow node."""

BOTH = {
    "redis": """
with lessor.lock("export", ttl=60, timeout=5) as lease:
    with cache.lock("export", timeout=60, blocking_timeout=5):
        lease.check()
        export()
""",
    "psycopg": """
with lessor.lock(("export", 42), timeout=5) as lease:
    database.execute("SELECT pg_advisory_lock(42)")
    try:
        lease.check()
        export()
    finally:
        database.execute("SELECT pg_advisory_unlock(42)")
""",
    "kazoo": """
with lessor.lock(("locks", "export"), timeout=5) as lease:
    if lock.acquire(timeout=5):
        try:
            lease.check()
            export()
        finally:
            lock.release()
""",
    "etcd3gw": """
with lessor.try_lock("export", ttl=60) as lease:
    if lease is not None and lock.acquire():
        try:
            lease.check()
            export()
        finally:
            lock.release()
""",
}
"""The code with both locks, by library. The guide gives the rule for it, but shows only that for filelock."""


@pytest.fixture(autouse=True)
def default_client(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr("lessor.client.shared.client_ref._pool", {})
    monkeypatch.setattr("lessor.client.shared.settings.location._configured", None)
    monkeypatch.setenv("no_proxy", HOST)
    with running_node() as node:
        lessor.configure(node.endpoints)
        yield


@contextmanager
def run_server(command: list[str], port: int, directory: Path) -> Iterator[None]:
    """Run a program until the block ends, once it listens on `port`. It also dies with this process."""
    if not shutil.which(command[0]):
        pytest.skip(f"{command[0]} is not installed")

    def listens() -> bool:
        assert process.poll() is None, (directory / "log").read_text()
        with suppress(OSError), socket.create_connection((HOST, port), 1):
            return True
        return False

    launch = [sys.executable, "-m", "bench.compare.launch", *command]
    with (directory / "log").open("w") as log, subprocess.Popen(launch, cwd=ROOT, stdout=log, stderr=log) as process:
        try:
            until(listens, f"{command[0]} listens")
            yield
        finally:
            process.kill()


def check_switch(snippet: str, address: tuple[str, str], busy: type[Exception], close: Callable[[Any], object]) -> None:
    """For each pair of stages, let one program try to work while the other is working."""

    def run(stage: str, work: Callable[[], object], wait: float) -> None:
        blocks = manual.example(snippet).section()
        blocks += [replace(blocks[0], text=f"# both{text}") for name, text in BOTH.items() if name in blocks[0].text]
        before, block = (next(b for b in blocks if b.text.startswith(f"# {name}\n")) for name in ("before", stage))
        # "both" uses the connection that "before" opens, in the lines above its first lock.
        connect = re.split(r"^(?:with |if |.*advisory_lock)", before.text, flags=re.MULTILINE)[0]
        text = (block.text if block is before else connect + block.text).replace(*address)
        text = WAIT.sub(str(wait), LESSOR_WAIT.sub(rf"\g<1>{int(wait)}", text))
        names: dict[str, Any] = {"lessor": lessor, "export": work}
        try:
            manual.run([replace(block, text=text)], names, "")
        finally:
            close(names)

    def overlap(first: str, second: str, wait: float) -> bool:
        worked = []

        def contend() -> None:
            worked.append(first)
            with suppress(busy, lessor.AcquireTimeout):
                run(second, lambda: worked.append(second), wait)

        run(first, contend, 60)
        assert worked, f"{first} did not get the free lock"
        return len(worked) == 2

    for first, second in product(STAGES, repeat=2):
        direct = {first, second} == {"before", "after"}
        assert overlap(first, second, 60 if direct else 0.1) is direct, (first, second)


def test_switch_from_filelock(tmp_path: Path) -> None:
    filelock = pytest.importorskip("filelock")
    check_switch("import FileLock", ("export.lock", str(tmp_path / "export.lock")), filelock.Timeout, lambda _: None)


def test_the_second_argument_is_a_timeout_only_in_filelock(tmp_path: Path) -> None:
    filelock = pytest.importorskip("filelock")
    assert filelock.FileLock(tmp_path / "lock", 50).timeout == 50
    with pytest.raises(TypeError):
        lessor.lock("export", 50)  # type: ignore[call-overload]


def test_acquire_with_a_timeout_raises_in_filelock_and_returns_false_in_lessor(tmp_path: Path) -> None:
    filelock = pytest.importorskip("filelock")
    theirs, ours = filelock.FileLock(tmp_path / "lock"), lessor.lock("export", timeout=0)
    with filelock.FileLock(tmp_path / "lock"), lessor.default_client().acquire("export", ttl=300):
        with pytest.raises(filelock.Timeout):
            theirs.acquire(0.01)
        assert ours.acquire(timeout=0) is False
        with pytest.raises(lessor.AcquireTimeout):
            ours.acquire()
        with pytest.raises(lessor.AcquireTimeout), ours:
            pass
        assert (theirs.is_locked, ours.owned(), ours.locked()) == (False, False, True)


def test_a_plain_lock_is_reentrant_only_in_filelock(tmp_path: Path) -> None:
    filelock = pytest.importorskip("filelock")
    theirs, ours = filelock.FileLock(tmp_path / "lock"), lessor.lock("export")
    with theirs, theirs:
        assert theirs.is_locked
    with ours, pytest.raises(lessor.LockMisused), ours:
        pass
    reentrant = lessor.default_client().reentrant_lock("export")
    with reentrant, reentrant as lease:
        assert lease.held


def test_switch_from_redis(tmp_path: Path) -> None:
    redis = pytest.importorskip("redis")
    (port,) = free_ports(1)
    command = ["redis-server", "--bind", HOST, "--port", str(port), "--dir", str(tmp_path), "--save", ""]
    with run_server(command, port, tmp_path):
        check_switch("import redis", ("6379", str(port)), redis.exceptions.LockError, lambda n: n["cache"].close())


def test_switch_from_postgresql(postgres_host: str) -> None:
    psycopg = pytest.importorskip("psycopg")
    address = ("dbname=shop", f"host={postgres_host} user={postgres.USER} dbname={postgres.DATABASE}")
    check_switch("pg_advisory_lock", address, psycopg.errors.LockNotAvailable, lambda n: n["database"].close())


def test_switch_from_kazoo(tmp_path: Path) -> None:
    errors = pytest.importorskip("kazoo.exceptions")
    if not ZOOKEEPER.exists():
        pytest.skip("libzookeeper-java is not installed")
    (port,) = free_ports(1)
    config = tmp_path / "zoo.cfg"
    config.write_text(f"dataDir={tmp_path}\nclientPortAddress={HOST}\nclientPort={port}\nadmin.enableServer=false\n")

    def close(names: dict[str, Any]) -> None:
        names["zookeeper"].stop()
        names["zookeeper"].close()

    def serves() -> bool:
        """A session that starts between listening and serving can hang."""
        with suppress(OSError), socket.create_connection((HOST, port), 1) as connection:
            connection.sendall(b"srvr")
            return b"Zookeeper version" in connection.recv(1024)
        return False

    main = "org.apache.zookeeper.server.ZooKeeperServerMain"
    with run_server(["java", "-Xmx128m", "-cp", str(ZOOKEEPER), main, str(config)], port, tmp_path):
        until(serves, "ZooKeeper serves")
        # The default timeouts, for the session and for connecting, would not outlast a stall.
        address = ('2181")\nzookeeper.start()', f'{port}", 60)\nzookeeper.start(60)')
        check_switch("import KazooClient", address, errors.LockTimeout, close)


def test_switch_from_etcd(tmp_path: Path) -> None:
    etcd3gw = pytest.importorskip("etcd3gw")
    (port,) = free_ports(1)
    client, peer = f"http://{HOST}:{port}", f"http://{HOST}:{port + 1}"
    command = ["etcd", "--data-dir", str(tmp_path / "data"), "--initial-cluster", f"default={peer}"]
    command += ["--listen-client-urls", client, "--advertise-client-urls", client]
    command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
    with run_server(command, port, tmp_path):
        check_switch("import etcd3gw", ("2379", str(port)), lessor.AcquireTimeout, lambda n: n["etcd"].session.close())
        etcd = etcd3gw.client(HOST, port)
        with etcd.session, etcd.lock("x"), etcd.lock("x") as second:
            assert not second.is_acquired(), "as the guide warns, the block runs without the lock"
