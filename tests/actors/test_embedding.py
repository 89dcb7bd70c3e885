"""An embedded node in a host program that forks or runs its own actors."""

import fcntl
import subprocess
import sys
import textwrap
import threading
from pathlib import Path

import pykka
import pytest

import lessor
from lessor.actors.monitoring.http_server import MonitoringServer
from lessor.actors.monitoring.watchdog import Watchdog
from lessor.core.effects import Role
from lessor.transport.ingress.inspection import close_ports, iter_connections

from ..support.children import ALLOW_FORK, read_program
from ..support.patience import python_path
from ..support.platforms import needs_linux
from ..support.project import ROOT
from ..support.sockets import HOST, free_port
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until


def run(program: str, *arguments: str) -> str:
    result = subprocess.run(
        [sys.executable, "-W", "error", *ALLOW_FORK, "-c", textwrap.dedent(program), *arguments],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout.strip()


@pytest.mark.deep
def test_a_forked_child_keeps_neither_the_ports_nor_the_directory_of_its_parents_node(tmp_path: Path) -> None:
    program = read_program(__file__, "fork_frees_ports.py")
    assert run(program, str(tmp_path)) == "True"


@pytest.mark.deep
def test_a_forked_child_that_leaves_the_with_block_does_not_stop_its_parents_node() -> None:
    program = """
        import os, signal, sys, lessor
        from lessor.actors import node as module
        with lessor.embedded() as node, lessor.connect(node.endpoints) as client:
            lease = client.acquire("x")
            child = os.fork()
            if child:
                assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3
                lease.renew()
                assert os.path.isdir(node._temp_dir)
                print(client.acquire("y").held, node.failure)
            else:
                module.STOP_TIMEOUT_S = 3_600
                signal.alarm(60)  # ends this child if it waits for a thread of the parent
                node.stop()
                signal.alarm(0)
                sys.exit(3)
        """
    assert run(program) == "True None"


@pytest.mark.deep
def test_a_forked_child_may_start_its_own_node() -> None:
    program = """
        import os, sys, lessor
        node = lessor.embedded()
        child = os.fork()
        if not child:
            with lessor.embedded() as own, lessor.connect(own.endpoints) as client:
                assert client.acquire("x").token == 1
            os._exit(0)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        with lessor.connect(node.endpoints) as client:
            print(client.acquire("x").token)
        node.stop()
        """
    assert run(program) == "1"


@pytest.mark.deep
def test_a_forked_child_does_not_wait_for_its_parents_node_or_keep_its_http_port() -> None:
    program = read_program(__file__, "fork_with_http_port.py")
    assert run(program) == "False False a forked child can only connect to it"


@pytest.mark.deep
def test_a_module_may_name_its_own_store_while_it_is_being_imported(tmp_path: Path) -> None:
    module = f"""
        import lessor
        from tests.storage.stores import MemoryStore
        open_store = MemoryStore().open
        node = lessor.embedded({str(tmp_path / "data")!r}, store="shop:open_store")
        """
    (tmp_path / "shop.py").write_text(textwrap.dedent(module))
    program = """
        import sys
        sys.path[:0] = sys.argv[1:]
        import shop
        with shop.node:
            print(shop.node.running)
        """
    assert run(program, str(tmp_path), str(ROOT)) == "True"


@pytest.mark.slow
def test_a_with_block_that_ends_during_interpreter_shutdown_does_not_delay_the_exit(tmp_path: Path) -> None:
    program = """
        import sys, tempfile, lessor
        tempfile.tempdir = sys.argv[1]
        def provide():
            with lessor.embedded() as node:
                yield node
        # Shutdown always clears this name. A global would be left to a garbage collection, which may not happen.
        sys.last_value = provide()
        print(next(sys.last_value).running)
        """
    assert run(program, str(tmp_path)) == "True"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "method"),
    [(Watchdog, "check"), (MonitoringServer, "_serve"), (Watchdog, "notify_stopping")],
    ids=["watchdog", "http", "node"],
)
def test_stopping_from_one_of_the_nodes_own_threads_does_not_deadlock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: type, method: str
) -> None:
    """The garbage collector can end a `with` block on any thread."""
    original, started, returned = getattr(owner, method), threading.Event(), threading.Event()

    def stop_first(self: object) -> object:
        started.wait()
        node.stop()
        returned.set()
        return original(self)

    monkeypatch.setattr(owner, method, stop_first)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    node = lessor.embedded(http_port=0)
    started.set()
    if method == "notify_stopping":
        threading.Thread(target=node.stop, daemon=True).start()
    assert returned.wait(60)
    until(lambda: not list(tmp_path.iterdir()), "the temporary data to be deleted")
    node.stop()
    assert node.failure is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "is_extra"), mostly_deep(mostly_slow([("pykka", True), ("sqlite_utils", True), ("sqlite3", False)]))
)
def test_only_a_missing_server_package_is_reported_as_a_missing_extra(module: str, *, is_extra: bool) -> None:
    program = """
        import sys, lessor
        sys.modules[sys.argv[1]] = None
        try:
            lessor.embedded()
        except ImportError as error:
            print(error)
        """
    message = run(program, module)
    assert module in message
    assert ("requires the server extra" in message) == is_extra


@pytest.mark.deep
@pytest.mark.parametrize("call", ["embedded()", "testing.Cluster(1)"])
def test_a_monkey_patched_process_is_refused(call: str) -> None:
    program = f"""
        from gevent import monkey
        monkey.patch_all()
        import lessor
        try:
            lessor.{call}
        except lessor.BadRequest as error:
            print(error)
        """
    assert "gevent or eventlet has monkey-patched" in run(program)


def test_searching_for_connections_keeps_the_programs_file_locks(tmp_path: Path) -> None:
    probe = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'w'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    with (tmp_path / "lock").open("w") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        assert list(iter_connections([(HOST, free_port())])) == []
        result = subprocess.run([sys.executable, "-c", probe, file.name], capture_output=True, text=True, check=False)
    assert "BlockingIOError" in result.stderr


@pytest.mark.slow
def test_stopping_all_actors_of_the_program_does_not_stop_the_node() -> None:
    class HostActor(pykka.ThreadingActor):
        """An actor that belongs to the host program."""

    with lessor.embedded() as node, lessor.connect(node.endpoints) as client:
        host_actor = HostActor.start()
        pykka.ActorRegistry.broadcast("a message that no role knows")
        pykka.ActorRegistry.stop_all()
        assert not host_actor.is_alive()
        assert client.acquire("x").held
        assert node.failure is None


def test_node_fails_if_other_code_stops_a_role() -> None:
    node = lessor.embedded()
    node._node._refs[Role.GATEWAY].stop()
    until(lambda: node.failure, "the node to fail")
    assert "was stopped by something other than its node" in str(node.failure)
    assert node._node.wait(60) == node.failure
    node.stop()


def test_close_ports_closes_only_tcp_sockets_bound_to_the_port() -> None:
    program = """
        import socket, sys
        from lessor.transport.ingress.inspection import close_ports
        host, port = sys.argv[1], int(sys.argv[2])
        listener = socket.create_server((host, port))
        outgoing = socket.create_connection((host, port))
        accepted, _ = listener.accept()
        datagrams = socket.socket(type=socket.SOCK_DGRAM)
        datagrams.bind((host, port))
        with open(__import__("os").devnull) as file:
            close_ports([(host, port)])
            file.read()
        assert outgoing.recv(1) == b"", "the other end is closed"
        assert datagrams.getsockname()[1] == port
        socket.create_server((host, port)).close()
        listener.detach(), accepted.detach(), outgoing.close(), datagrams.close()
        """
    assert run(program, HOST, str(free_port() + 1)) == ""  # the reservation holds the first UDP port
    close_ports([])


@pytest.mark.parametrize("platform", ["linux", "macos"])
@pytest.mark.deep
@needs_linux("loopback addresses other than 127.0.0.1")
def test_node_leaves_the_programs_sockets_alone(platform: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """After `setdefaulttimeout`, merely wrapping a descriptor in a socket object makes it non-blocking."""
    if platform == "macos":
        monkeypatch.setenv("LOOPBACK_ALIAS", "127.0.0.2")
        monkeypatch.setenv("PYTHONPATH", python_path(ROOT / "tests/cli/macos"))
    program = read_program(__file__, "host_sockets.py")
    assert run(program) == "0 True True True True False"
