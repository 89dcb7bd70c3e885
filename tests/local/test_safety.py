"""A local directory never has two serving nodes, and admits only those whom its permissions allow."""

import gc
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
import zmq

import lessor
from lessor.cli.app import main
from lessor.client.runtime import interpreter, local_node
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.platforms.file_locks import is_locked
from lessor.transport import sockets
from lessor.transport.local import loopback
from lessor.transport.local.directory import LocalDirectory
from lessor.transport.security.keys import make_key, read_client_credentials, read_service_keys

from ..support.patience import python_path
from ..support.project import MACOS
from ..support.tiers import mostly_deep
from ..support.waiting import until


@pytest.fixture
def macos(tmp_path, monkeypatch):
    """Run nodes on a simulated macOS, and return their state directory."""
    simulate = (
        f"import sys; sys.path += {sys.path!a}; exec(open({str(MACOS / 'sitecustomize.py')!a}).read(), {{{{}}}}); "
    )
    monkeypatch.setattr(interpreter, "_RUN_CLI", simulate + interpreter._RUN_CLI)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state"


def take(endpoint):
    with lessor.connect(endpoint) as client, client.lock("job") as lease:
        return lease.token


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reserves a path with a socket")
@pytest.mark.parametrize("is_replaced", mostly_deep([False, True]))
@pytest.mark.deep
def test_no_node_serves_a_deleted_directory_while_its_leases_may_be_held(directory, endpoint, tmp_path, is_replaced):
    with lessor.connect(endpoint) as holder:
        holder.acquire("job", ttl=120)
        pid = directory.read_record().pid
        try:
            os.kill(pid, signal.SIGSTOP)  # so that it cannot notice
            if is_replaced:
                shutil.copytree(
                    directory.path.rename(tmp_path / "old"), directory.path, ignore=lambda *_: ["node.sockets"]
                )
            else:
                shutil.rmtree(directory.path)
            with pytest.raises(lessor.Unavailable, match="deleted or replaced"):
                take(endpoint)
            os.kill(pid, signal.SIGCONT)
            with pytest.raises(lessor.Unavailable, match="deleted or replaced"):
                holder.acquire("another")
            with pytest.raises(lessor.Unavailable, match=f"deleted or replaced.*kill {pid}"):
                take(endpoint)
        finally:
            holder._connection.run_step(lambda: holder._connection.protocol.fail_all(lessor.ClientClosed("done")))
            directory.retired_file.touch()  # the holder may be starting another node
            os.kill(pid, signal.SIGKILL)


@pytest.mark.deep
def test_macos_keeps_the_path_of_a_deleted_directory_reserved(directory, endpoint, macos):
    with lessor.connect(endpoint) as client:
        client.acquire("job", ttl=300, detached=True)
    pid = directory.read_record().pid
    os.kill(pid, signal.SIGSTOP)
    try:
        shutil.rmtree(directory.path)
        with pytest.raises(lessor.Unavailable, match="deleted or replaced"):
            take(endpoint)
    finally:
        os.kill(pid, signal.SIGCONT)
    (reservation,) = macos.glob("lessor/local/*")
    until(lambda: not is_locked(reservation), "the old node has exited")
    with pytest.raises(lessor.Unavailable, match=f"deleted or replaced.*delete {re.escape(str(reservation))}"):
        take(endpoint)
    reservation.unlink()
    assert take(endpoint)


@pytest.mark.slow
def test_macos_warns_if_it_cannot_reserve_the_path(directory, endpoint, macos):
    macos.touch()
    assert take(endpoint)
    assert "set XDG_STATE_HOME" in directory.log_file.read_text()


@pytest.mark.parametrize("platform", mostly_deep(["native", "macos"]))
@pytest.mark.slow
def test_a_directory_that_is_deleted_without_leases_can_be_used_again(directory, endpoint, platform, request):
    if platform == "macos":
        request.getfixturevalue("macos")
    token = take(endpoint)
    shutil.rmtree(directory.path)

    def attempt():
        with suppress(lessor.Unavailable):
            return take(endpoint)

    assert until(attempt, "the old node has exited") > token, "fences must accept the new holder (P5)"


@pytest.mark.slow
def test_unusable_directories_are_refused(directory, endpoint):
    def check(message):
        with pytest.raises(lessor.Unavailable, match=message):
            take(endpoint)

    take(endpoint)
    directory.stop()
    (directory.data / "journal.db").unlink()
    check("journal.db")
    shutil.rmtree(directory.data)
    check("has lost its data")
    directory.format_file.write_text("3\n")
    check("newer release")
    directory.path.chmod(0o777)
    check("writable by every user")
    assert not directory.is_running()


@pytest.mark.slow
def test_a_node_that_is_alive_but_unreachable_gives_an_error_and_no_second_node(directory, endpoint):
    token = take(endpoint)
    pid = directory.read_record().pid
    os.kill(pid, signal.SIGSTOP)  # so that it cannot make the socket again
    try:
        until(lambda: "T" in subprocess.check_output(["ps", "-o", "stat=", str(pid)], text=True), "the node stops")
        shutil.rmtree(directory.sockets)
        directory.sockets.mkdir()
        with pytest.raises(lessor.KeyRefused, match="is running, but cannot be reached from here"):
            take(endpoint)
        assert directory.read_record().pid == pid
    finally:
        os.kill(pid, signal.SIGCONT)
    until((directory.sockets / "gateway").exists, "the node makes its socket again")
    assert take(endpoint) == token + 1


@pytest.mark.slow
def test_a_slow_deletion_leaves_the_path_reserved(directory, endpoint):
    with lessor.connect(endpoint) as client:
        client.acquire("job", ttl=120, detached=True)
    pid = directory.read_record().pid
    try:
        for path in (directory.sockets, directory.sessions, directory.record_file):
            path.rename(directory.path / f"old-{path.name}")
            until(path.exists, "the node puts it back")
        with lessor.connect(endpoint) as client, client.watch("other") as watch:
            watch.next(0.1)
            until(lambda: watch._state.has_feed, "the feed is connected")
        assert directory.read_record().pid == pid
        shutil.rmtree(directory.path.rename(directory.path.with_name("old")))
        with pytest.raises(lessor.Unavailable, match="deleted or replaced"):
            take(endpoint)
    finally:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.mark.slow
def test_a_client_refuses_a_directory_that_is_replaced_while_it_starts_the_node(directory, endpoint, monkeypatch):
    start = local_node._start

    def replace_and_start(*arguments):
        shutil.rmtree(directory.path)
        directory.prepare()
        start(*arguments)

    with lessor.connect(endpoint, auto_ping=False) as client:
        client.acquire("job").release()
        monkeypatch.setattr(local_node, "_start", replace_and_start)
        directory.stop()
        with pytest.raises(lessor.KeyRefused, match="deleted or replaced"):
            client.acquire("job")


@pytest.mark.parametrize("name", ["stop", "node.json", "keys/id", "data/lock"])
def test_a_users_files_are_left_alone(directory, endpoint, name):
    (path := directory.path / name).parent.mkdir(0o755, parents=True)
    path.write_text("mine")
    with pytest.raises(lessor.KeyRefused, match="give it its own directory"):
        take(endpoint)
    assert [path.name for path in directory.path.iterdir()] == [name.partition("/")[0]]
    assert path.read_text() == "mine"


def test_a_holder_loses_its_lease_once_it_finds_the_directory_deleted(directory, endpoint):
    with lessor.connect(endpoint) as client:
        lease = client.acquire("job", ttl=3600)
        pid = directory.read_record().pid
        directory.path.rename(directory.path.with_name("old"))
        os.kill(pid, signal.SIGKILL)
        until(lambda: not lease.held, "the loss")
        assert "deleted or replaced" in lease.why_lost


@pytest.mark.slow
def test_a_long_path_works_and_leaks_no_descriptor(tmp_path, monkeypatch):
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "60")
    directory = LocalDirectory(tmp_path.resolve() / ("long" * 40) / "späť")
    try:
        with lessor.connect(f"local:{directory.path}") as client, client.watch("job") as watch:
            client.acquire("job")
            assert watch.next(60).kind == "granted"
            watch.next(0.1)
            until(lambda: watch._state.has_feed, "the feed is connected")
        assert main(["status", "--endpoints", f"local:{directory.path}"]) == 0
        if sys.platform == "linux":
            assert not directory.keys.exists()
            del client, watch

            def is_closed():
                gc.collect()
                return all(os.path.realpath(fd) != str(directory.sockets) for fd in Path("/proc/self/fd").iterdir())

            until(is_closed, "the folder is closed")
    finally:
        directory.stop(retire=True)


@pytest.mark.slow
def test_macos_reaches_a_long_path_through_a_link_that_it_removes(tmp_path, monkeypatch, macos):
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "60")
    directory = LocalDirectory(tmp_path.resolve() / ("long" * 40))
    try:
        take(f"local:{directory.path}")
        (link,) = re.findall(r"listens at ipc://(\S+)/gateway", directory.log_file.read_text())
        ping = [sys.executable, "-m", "lessor", "ping", "--endpoints", f"local:{directory.path}"]
        paths = python_path(MACOS, *sys.path)
        subprocess.run(ping, env=os.environ | {"PYTHONPATH": paths}, check=True)
        assert Path(link).readlink() == directory.sockets
    finally:
        directory.stop(retire=True)
    until(lambda: not Path(link).is_symlink(), "the link is gone")


@pytest.mark.slow
def test_git_ignores_the_directory_but_not_a_users_files_in_it(directory, endpoint, tmp_path):
    if not shutil.which("git"):
        pytest.skip("needs git")
    directory.path.mkdir()
    (directory.path / "app.py").touch()
    with lessor.connect(endpoint) as client, client.lock("job"):
        subprocess.check_call(["git", "init", "-q"], cwd=directory.path)
        assert subprocess.check_output(["git", "status", "--short"], cwd=directory.path, text=True) == "?? app.py\n"


def is_admitted(address, credentials, kind):
    context = sockets.make_context(None)
    with closing(context.socket(kind)) as socket:
        if credentials:
            socket.curve_secretkey, socket.curve_publickey = credentials.secret, credentials.public
            socket.curve_serverkey = credentials.service_keys[0]
        with socket.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED) as monitor:
            socket.connect(address)
            assert monitor.poll(60_000)
            event = int.from_bytes(monitor.recv_multipart()[0][:2], sys.byteorder)
            socket.disable_monitor()
    sockets.terminate_context(context)
    return event == zmq.EVENT_HANDSHAKE_SUCCEEDED


def test_without_sockets_every_port_needs_a_key_that_other_users_cannot_read(directory, endpoint, tmp_path):
    (directory.sockets / "gateway").mkdir(mode=0o755, parents=True)  # no socket can be made here
    take(endpoint)
    assert [path for path in directory.path.iterdir() if path.stat().st_mode & 0o077] == [directory.path / ".gitignore"]
    address, key = directory.read_record().endpoint, loopback.read_key(directory)
    stranger, _ = make_key(tmp_path, "client", services=read_service_keys(directory.keys)[0])
    assert is_admitted(for_role(address, Role.FEED), key, zmq.SUB)
    for role in (Role.GATEWAY, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER, Role.FEED):
        for credentials in (None, read_client_credentials(stranger)):
            assert not is_admitted(for_role(address, role), credentials, zmq.SUB if role is Role.FEED else zmq.DEALER)


@pytest.mark.slow
def test_a_client_follows_its_node_from_loopback_to_sockets(directory, endpoint):
    (obstacle := directory.sockets / "gateway").mkdir(parents=True)
    with lessor.connect(endpoint) as client:
        lease = client.acquire("job", ttl=300)
        obstacle.rmdir()
        directory.stop()
        lease.renew()
        assert not directory.read_record().endpoint


def list_shared(directory, bits):
    """Return the entries that the group or others can reach, and that have any of these permissions."""
    reachable = list(directory.path.iterdir())
    reachable += [
        child for path in reachable if path.is_dir() and path.stat().st_mode & 0o011 for child in path.iterdir()
    ]
    return {path.name for path in reachable if path.stat().st_mode & bits} - {".gitignore"}


@pytest.mark.slow
def test_the_group_gets_what_the_directory_gives_it_and_others_get_nothing(directory, endpoint):
    def restart_with(mode):
        directory.path.chmod(mode)
        take(endpoint)
        assert not list_shared(directory, 0o007) - {path.name for path in directory.sessions.iterdir()}
        shared = list_shared(directory, 0o040), list_shared(directory, 0o020)
        directory.stop()
        return shared

    directory.path.mkdir()
    assert restart_with(0o755) == (set(), set())
    readable, writable = restart_with(0o2750)
    assert writable == {"node.sessions", "gateway", "feed"}
    assert readable == writable | {"format", "node.id", "node.lock", "node.json", "node.sockets"}
    assert restart_with(0o770)[1] >= {"node.lock", "start.lock", "node.log", "node.clock", "lock", "journal.db-wal"}
    assert restart_with(0o700) == (set(), set())


def test_sharing_follows_no_link(directory, endpoint, tmp_path):
    directory.path.mkdir()
    take(endpoint)
    directory.stop()
    (private := tmp_path / "private").touch(0o600)
    (directory.data / "journal.db-shm").hardlink_to(private)
    directory.path.chmod(0o2770)
    (link := directory.path / "link").symlink_to(other := tmp_path / "other")
    other.touch(0o600)
    for path in (link, directory.data / "journal.db-shm"):
        directory.share(path)
    assert private.stat().st_mode & 0o077 == other.stat().st_mode & 0o077 == 0


def test_a_linked_log_file_is_left_alone(directory, endpoint, tmp_path):
    (other := tmp_path / "other").write_text("precious")
    directory.prepare()
    directory.log_file.hardlink_to(other)
    with pytest.raises(lessor.Unavailable, match="is a link"):
        take(endpoint)
    assert other.read_text() == "precious"
