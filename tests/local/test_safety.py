"""A local directory never has two serving nodes, and admits only those who can read its key."""

import json
import os
import re
import shutil
import signal
import sys
from contextlib import closing, suppress

import pytest
import zmq

import lessor
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.platforms.file_locks import is_locked
from lessor.transport import sockets
from lessor.transport.security.keys import make_key, read_client_credentials, read_service_keys

from ..support.project import MACOS
from ..support.waiting import until


@pytest.fixture
def macos(tmp_path, monkeypatch):
    """Run nodes on a simulated macOS, and return their state directory."""
    monkeypatch.syspath_prepend(MACOS)  # a node inherits this process's path
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state"


def take(endpoint):
    with lessor.connect(endpoint, request_timeout=60) as client, client.lock("job") as lease:
        return lease.token


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reserves a path with a socket")
@pytest.mark.parametrize("is_replaced", [False, True])
def test_no_node_serves_a_deleted_directory_while_its_leases_may_be_held(directory, endpoint, tmp_path, is_replaced):
    with lessor.connect(endpoint, request_timeout=60) as holder:
        holder.acquire("job", ttl=120)
        pid = directory.read_record().pid
        try:
            os.kill(pid, signal.SIGSTOP)  # so that it cannot notice
            if is_replaced:
                shutil.copytree(directory.path.rename(tmp_path / "old"), directory.path)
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


def test_macos_keeps_the_path_of_a_deleted_directory_reserved(directory, endpoint, macos):
    with lessor.connect(endpoint, request_timeout=60) as client:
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
    assert take(endpoint) == 1


def test_macos_warns_if_it_cannot_reserve_the_path(directory, endpoint, macos):
    macos.touch()
    assert take(endpoint) == 1
    assert "set XDG_STATE_HOME" in directory.log_file.read_text()


@pytest.mark.parametrize("platform", ["native", "macos"])
def test_a_directory_that_is_deleted_without_leases_can_be_used_again(directory, endpoint, platform, request):
    if platform == "macos":
        request.getfixturevalue("macos")
    take(endpoint)
    shutil.rmtree(directory.path)

    def attempt():
        with suppress(lessor.Unavailable):
            return take(endpoint)

    assert until(attempt, "the old node has exited") == 1


def test_unusable_directories_are_refused(directory, endpoint):
    def check(message):
        with pytest.raises(lessor.Unavailable, match=message):
            take(endpoint)

    take(endpoint)
    record = directory.read_record()._asdict()
    directory.record_file.write_text(json.dumps(record | {"network": "other"}))
    check("another host or container")
    directory.stop()
    directory.record_file.write_text(json.dumps(record | {"host": "other", "boot": "other"}))
    check("host 'other'")  # as on a file system that does not share locks
    directory.record_file.write_text(json.dumps(record | {"boot": "before a power cut"}))
    assert take(endpoint) == 2
    directory.stop()
    (directory.data / "journal.db").unlink()
    check("journal.db")
    shutil.rmtree(directory.data)
    check("has lost its data")
    directory.format_file.write_text("2\n")
    check("newer release")
    directory.path.chmod(0o777)
    check("writable by every user")
    assert not directory.is_running()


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


def test_every_port_needs_a_key_that_other_users_cannot_read(directory, endpoint, tmp_path):
    directory.path.mkdir(mode=0o755)
    take(endpoint)
    assert [path for path in directory.path.iterdir() if path.stat().st_mode & 0o077] == []
    address = directory.read_record().endpoint
    stranger, _ = make_key(tmp_path, "client", services=read_service_keys(directory.keys)[0])
    assert is_admitted(for_role(address, Role.FEED), read_client_credentials(directory.client_key), zmq.SUB)
    for role in (Role.GATEWAY, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER, Role.FEED):
        for credentials in (None, read_client_credentials(stranger)):
            assert not is_admitted(for_role(address, role), credentials, zmq.SUB if role is Role.FEED else zmq.DEALER)


def test_a_shared_directory_lets_its_group_read_only_what_clients_need(directory, endpoint):
    directory.path.mkdir()
    directory.path.chmod(0o2750)
    take(endpoint)
    shared = {path.name for path in directory.path.rglob("*") if path.stat().st_mode & 0o077}
    assert shared == {"format", "node.lock", "node.json", "keys", "client.key"}


def test_a_linked_log_file_is_left_alone(directory, endpoint, tmp_path):
    (other := tmp_path / "other").write_text("precious")
    directory.prepare()
    directory.log_file.hardlink_to(other)
    with pytest.raises(lessor.Unavailable, match="is a link"):
        take(endpoint)
    assert other.read_text() == "precious"
