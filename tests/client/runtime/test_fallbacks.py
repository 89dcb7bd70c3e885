"""What the runtime does when a process does not start, a client does not stop, or the system does not say."""

import signal
import sys
from unittest.mock import Mock

import pytest

import lessor
from lessor.client.runtime import green, keeper, local_node, process, process_exit, stopping
from lessor.client.sync.connection import BlockingConnection
from lessor.transport.local.directory import LocalDirectory, UnusableDirectory

from ...support.waiting import until
from ..api.test_conformance import api, call, scenario  # noqa: F401 - `api` is a fixture


@scenario
async def test_a_keeper_that_hangs_at_its_start_is_killed_and_the_lease_released(api, monkeypatch):  # noqa: F811
    processes, popen = [], keeper.subprocess.Popen

    def start_hanging(_command, **options):
        processes.append(popen([sys.executable, "-IS", "-c", "import signal; signal.pause()"], **options))
        return processes[-1]

    monkeypatch.setattr(keeper.subprocess, "Popen", start_hanging)
    monkeypatch.setattr(keeper, "START_TIMEOUT_MS", 0)
    try:
        with pytest.raises(lessor.Unavailable, match="was killed"):
            await call(api.client.acquire, "x", ttl=600, keeper="process")
        assert until(processes[0].poll, "the keeper to end") == -signal.SIGKILL
    finally:
        processes[0].kill()
    await api.until(lambda: not api.is_taken())


def test_a_local_node_that_never_serves_is_reported_with_its_log(tmp_path, monkeypatch):
    monkeypatch.setattr(local_node, "TIMEOUT_S", 0.02)
    monkeypatch.setattr(LocalDirectory, "is_running", lambda _: True)
    with pytest.raises(UnusableDirectory, match="has not started") as caught:
        local_node.ensure_node(tmp_path / "locks")
    assert str(LocalDirectory(tmp_path / "locks").log_file) in str(caught.value)


def test_a_local_node_without_a_socket_for_this_system_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(LocalDirectory, "is_running", lambda _: True)
    monkeypatch.setattr(LocalDirectory, "is_serving", lambda _: True)
    monkeypatch.setattr(LocalDirectory, "read_record", lambda _: Mock(endpoint=""))
    monkeypatch.setattr(LocalDirectory, "read_identity", lambda _: "identity")
    monkeypatch.setattr(local_node.unix_sockets, "find_address", lambda _: "")
    with pytest.raises(UnusableDirectory, match="lessor serve"):
        local_node.ensure_node(tmp_path / "locks")


@pytest.mark.parametrize(("size", "remaining"), [(10, 10), (11, 0)])
def test_starting_a_local_node_empties_only_a_long_log(tmp_path, monkeypatch, size, remaining):
    directory = LocalDirectory(tmp_path / "locks")
    directory.prepare()
    directory.log_file.write_bytes(b"x" * size)
    monkeypatch.setattr(local_node, "LOG_BYTES_MAX", 10)
    monkeypatch.setattr(local_node, "spawn_detached", Mock(side_effect=OSError("no more processes")))
    with pytest.raises(UnusableDirectory, match="no more processes"):
        local_node.ensure_node(directory.path)
    assert directory.log_file.stat().st_size == remaining


def test_a_client_that_fails_to_shut_down_does_not_keep_the_others_open(monkeypatch, caplog):
    broken, other = Mock(**{"stop_spreads.return_value": []}), Mock(**{"stop_spreads.return_value": []})
    broken.begin_shutdown.side_effect = RuntimeError("broken")
    monkeypatch.setattr(process_exit, "_clients", [broken, other])
    monkeypatch.setattr(process_exit, "stopping_engines", [])
    process_exit.shutdown_all()
    assert [name for name, *_ in other.method_calls] == ["stop_spreads", "begin_shutdown", "wait_shutdown"]
    assert "RuntimeError: broken" in caplog.text


def test_a_handler_is_unknown_unless_the_status_file_lists_the_handlers(tmp_path):
    status = tmp_path / "status"
    assert stopping.is_handled(status, signal.SIGTERM) is None
    status.write_text("Name:\tpython\n")
    assert stopping.is_handled(status, signal.SIGTERM) is None
    status.write_text(f"Name:\tpython\nSigCgt:\t{1 << (signal.SIGTERM - 1):016x}\n")
    assert (stopping.is_handled(status, signal.SIGTERM), stopping.is_handled(status, signal.SIGINT)) == (True, False)


def test_an_event_can_be_cleared_like_that_of_threading():
    event = green.Event()
    event.set()
    assert event.wait(0)
    event.clear()
    assert (event.is_set(), event.wait(0)) == (False, False)


def test_a_callback_is_not_handed_to_a_destroyed_hub(monkeypatch):
    monkeypatch.setitem(sys.modules, "gevent", Mock())
    destroyed = Mock(**{"loop.run_callback_threadsafe.side_effect": ValueError("operation on destroyed loop")})
    assert [green.spawn(hub, print) for hub in (Mock(), Mock(loop=None), destroyed)] == [True, False, False]


def test_a_connection_that_is_still_being_built_is_hidden_from_exit_and_fork(monkeypatch):
    seen, make_engine = [], BlockingConnection._make_engine

    def observe(connection):
        seen.append((connection in process_exit._clients, connection in process._fork_resets))

    monkeypatch.setattr(BlockingConnection, "_make_engine", lambda self: (observe(self), make_engine(self)))
    with lessor.connect("tcp://127.0.0.1:1") as client:
        observe(client._connection)
    assert seen == [(False, False), (True, True)]
