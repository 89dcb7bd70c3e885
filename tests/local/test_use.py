"""A local node starts on demand from every entry point, restarts, and stops."""

import asyncio
import os
import select
import signal
import subprocess
import sys
import sysconfig
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

import lessor
from lessor.cli.app import main
from lessor.client.runtime import local_node
from lessor.transport.local.endpoint import parse_endpoints

from ..support.patience import python_path
from ..support.uwsgi import find_uwsgi
from ..support.waiting import until

TAKE = """
import lessor
lessor.configure()
with lessor.lock('job') as lease: print(lease.token, flush=True)
"""


def run(program, endpoint, **options):
    environment = os.environ | {"LESSOR_ENDPOINTS": endpoint}
    return subprocess.check_output([sys.executable, "-c", program], env=environment, text=True, timeout=90, **options)


def test_parsing(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert parse_endpoints(f"local:{tmp_path}/a/../b") == [f"local:{tmp_path.resolve()}/b"]
    assert parse_endpoints("local:7411,h2") == ["tcp://local:7411", "tcp://h2:7411"]
    for text in ("local:", "local:a,h1", "h1,local:a", "local:a\0", "/var/locks", "./locks", r"C:\locks"):
        with pytest.raises(lessor.BadRequest, match="local:"):
            lessor.connect(text)
    lessor.connect(f"local:{tmp_path}/b").close()
    assert not list(tmp_path.iterdir())


@pytest.mark.deep
def test_twenty_processes_start_one_node_which_keeps_none_of_their_pipes(directory, endpoint):
    program = """
import multiprocessing, os, lessor
lessor.configure()
lock = lessor.lock
def take():
    with lock("job") as lease:
        os.write(1, b"%d " % lease.token)
for _ in range(20):
    multiprocessing.get_context("fork").Process(target=take).start()
"""
    read_end, write_end = os.pipe()
    tokens = run(program, endpoint, pass_fds=[write_end])
    os.close(write_end)
    assert select.select([read_end], [], [], 30)[0]
    os.close(read_end)
    first, *others = sorted(map(int, tokens.split()))
    assert others == list(range(first + 1, first + 20))
    assert directory.is_serving()
    assert directory.log_file.read_text().count("listens at") == 1


@pytest.mark.deep
def test_leases_keepers_and_watches_survive_a_kill(directory, endpoint):
    with lessor.connect(endpoint) as client, client.watch("other") as watch:
        lease = client.acquire("job", ttl=60, keeper="process", on_lost=lambda _: None)
        os.kill(directory.read_record().pid, signal.SIGKILL)
        assert client.acquire("other").token > lease.token
        assert client.validate(lease.token)
        assert watch.next(60).kind == "granted"
        watch.next(0.1)
        until(lambda: watch._state.has_feed, "the feed is connected")
        assert client._connection.protocol.endpoints == [endpoint]


@pytest.mark.slow
def test_the_event_loop_runs_while_the_node_starts(endpoint, monkeypatch):
    entered, resumed, start = threading.Event(), threading.Event(), local_node._start

    def slow_start(*arguments):
        entered.set()
        assert resumed.wait(60)
        start(*arguments)

    async def use():
        async with lessor.aio.connect(endpoint) as client:
            task = asyncio.ensure_future(client.acquire("job", timeout=0))
            await asyncio.to_thread(entered.wait, 60)
            resumed.set()
            return (await task).token

    monkeypatch.setattr(local_node, "_start", slow_start)
    assert asyncio.run(use()) > 0


@pytest.mark.slow
def test_the_start_of_the_node_does_not_use_up_a_timeout(directory, endpoint, monkeypatch):
    with lessor.connect(endpoint) as client:
        client.acquire("taken", ttl=300, detached=True)
    directory.stop()
    start, started_at = local_node._start, []

    def slow_start(*arguments):
        until(lambda: time.monotonic() > began + 2, "the timeouts have passed")
        start(*arguments)
        started_at.append(time.monotonic())

    monkeypatch.setattr(local_node, "_start", slow_start)
    monkeypatch.setattr("lessor.client.sansio.acquire.RESPONSE_GRACE_MS", 0)
    began = time.monotonic()
    with lessor.connect(endpoint) as client, pytest.raises(lessor.LessorError):
        client.acquire("taken", timeout=1)
    assert time.monotonic() - started_at[0] > 0.9


@pytest.mark.slow
def test_a_node_that_never_starts_delays_a_timeout_by_the_request_timeout_at_most(endpoint, monkeypatch):
    resumed = threading.Event()

    def hang(*_):
        resumed.wait(100)
        raise OSError

    monkeypatch.setattr(local_node, "_start", hang)
    with lessor.connect(endpoint, request_timeout=0.3) as client:
        with pytest.raises(lessor.Unavailable, match="is starting, or is hung"):
            client.acquire("job", timeout=0.1)
        resumed.set()


@pytest.mark.slow
def test_the_node_imports_nothing_of_the_application(directory, endpoint, tmp_path, monkeypatch):
    (folder := tmp_path / "app").mkdir()
    for module in ("secrets", "click", "numpy", "sitecustomize"):  # standard, required, optional and implicit
        (folder / f"{module}.py").write_text("raise SystemExit('imported')")
    monkeypatch.syspath_prepend(folder)
    monkeypatch.setenv("PYTHONPATH", python_path(folder))
    monkeypatch.chdir(folder)
    with lessor.connect(endpoint) as client:
        client.ping()
    assert directory.is_serving()


@pytest.mark.deep
def test_gevent_can_start_the_node(directory, endpoint):
    pytest.importorskip("gevent")
    program = f"from gevent import monkey; monkey.patch_all()\n{TAKE}import os; os.chdir('my locks')\n{TAKE}"
    first, second = map(int, run(program, endpoint, cwd=directory.path.parent).split())
    assert second == first + 1


@pytest.mark.deep
def test_a_pickled_function_takes_its_directory_along(directory):
    pytest.importorskip("cloudpickle")
    program = """
import cloudpickle, os, subprocess, sys, lessor
lessor.configure("local:" + os.path.abspath("my locks"))
sent = cloudpickle.dumps(lessor.lock("job")(lambda: None))
subprocess.run([sys.executable, "-c", f"import pickle; pickle.loads({sent})()"], cwd="elsewhere", check=True)
"""
    (directory.path.parent / "elsewhere").mkdir()
    run(program, "", cwd=directory.path.parent)
    assert directory.is_serving()


@pytest.mark.deep
def test_uwsgi_can_start_the_node(directory, endpoint, tmp_path):
    program = find_uwsgi()
    (tmp_path / "take.py").write_text(f"{TAKE}with open('token', 'w') as file: file.write(str(lease.token))")
    command = [program, "--enable-threads", "--pyrun", tmp_path / "take.py"]
    command += ["--pythonpath", sysconfig.get_path("purelib"), "--pythonpath", Path(lessor.__file__).parents[1]]
    subprocess.check_call(command, cwd=tmp_path, env=os.environ | {"LESSOR_ENDPOINTS": endpoint}, timeout=90)
    assert int((tmp_path / "token").read_text()) > 0


@pytest.mark.deep
def test_the_node_exits_when_idle_but_not_while_a_lease_is_held(directory, endpoint, monkeypatch):
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "1")
    with lessor.connect(endpoint) as client:
        lease = client.acquire("job", ttl=4, detached=True)
    until(lambda: not directory.is_running(), "the node exits")
    assert "idle timeout" in directory.log_file.read_text()
    with lessor.connect(endpoint) as client:
        assert not client.validate(lease.token)


def test_commands(directory, endpoint, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("LESSOR_ENDPOINTS", endpoint)
    monkeypatch.setenv("LESSOR_JOIN", "1")  # meant for another node
    assert main(["local", "stop", endpoint]) == 1
    assert main(["namespace", "create", "shop"]) == 0
    directory.stop()
    for command in (["status"], ["ls"], ["ping"], ["member", "list"], ["backup", str(tmp_path / "backup")]):
        assert main(command) == 0, command
    main(["doctor"])  # its verdict depends on this machine's disk
    assert "cannot be reached" not in capsys.readouterr().out
    assert main(["member", "list"]) == 0
    assert capsys.readouterr().out.endswith(f" local:{directory.path}\n")
    assert main(["local", "stop", str(directory.path), "--retire"]) == 0
    for command in ("ls", "status", "doctor"):
        assert main([command]) != 0
        assert "was retired" in capsys.readouterr().err
    assert not directory.is_running()


@pytest.mark.slow
def test_a_waiter_learns_that_the_directory_was_retired(directory, endpoint):
    with lessor.connect(endpoint) as client, ThreadPoolExecutor(1) as pool:
        client.acquire("job", ttl=300, detached=True)
        waiter = pool.submit(client.acquire, "job", timeout=120)
        until(client.waiting, "the claim is queued")
        directory.stop(retire=True)
        with pytest.raises(lessor.KeyRefused, match="was retired") as caught:
            waiter.result()
    assert caught.value.indefinite


STALL_AFTER_LOCKING = """
import runpy, time
from lessor.actors.local import LocalHost

def lock_and_stall(self, lock=LocalHost._lock):
    fd = lock(self)
    print("locked", flush=True)
    request = self._directory.stop_file
    while not request.exists() or request.read_text() == "old":
        time.sleep(0.01)
    return fd

LocalHost._lock = lock_and_stall
runpy.run_module("lessor", run_name="__main__")
"""


@pytest.mark.deep
def test_a_node_that_is_starting_obeys_a_new_stop_request_but_not_an_old_one(directory):
    local_node.ensure_node(directory.path)
    directory.stop()
    directory.stop_file.write_text("old")
    command = [sys.executable, "-c", STALL_AFTER_LOCKING, "local", "serve", directory.path]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as node:
        try:
            assert node.stdout.readline() == "locked\n"
            has_old_request = directory.stop_file.exists()
            assert directory.stop()
            assert not directory.is_running()
            assert not has_old_request
        finally:
            node.kill()


@pytest.mark.slow
def test_a_waiter_keeps_its_place_while_the_node_cannot_be_started(directory, endpoint, monkeypatch):  # P7
    with lessor.connect(endpoint) as client, ThreadPoolExecutor(1) as pool:
        lease = client.acquire("job", ttl=300)
        waiter = pool.submit(client.acquire, "job", timeout=120)
        until(client.waiting, "the claim is queued")
        with monkeypatch.context() as patch:
            patch.setattr(local_node, "find_spec", lambda _: None)
            directory.stop()
            with pytest.raises(lessor.KeyRefused, match="server extra"):
                client.ping()

        def release():
            with suppress(lessor.KeyRefused):  # the failure is remembered for a moment
                client.ping()
                return lease.release()

        until(release, "the node is back")
        assert waiter.result().held


@pytest.mark.slow
def test_a_failed_start_names_its_cause(directory, endpoint, monkeypatch):
    directory.path.touch()
    with lessor.connect(endpoint) as client, pytest.raises(lessor.KeyRefused, match="not a dir"):
        client.ping()
    directory.path.unlink()
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "never")
    with lessor.connect(endpoint) as client, pytest.raises(lessor.KeyRefused, match="IDLE_TIMEOUT"):
        client.ping()


def test_a_missing_extra_is_named(endpoint, monkeypatch):
    monkeypatch.setitem(sys.modules, "pykka", None)
    with lessor.connect(endpoint) as client, pytest.raises(lessor.Unavailable, match="server extra"):
        client.acquire("job")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads the node's environment from /proc")
def test_the_node_keeps_none_of_the_applications_secrets(directory, endpoint, monkeypatch):
    for name in ("DATABASE_URL", "LESSOR_ACCESS_TOKEN", "TEMPORAL_API_KEY", "TMPDIR_TOKEN"):
        monkeypatch.setenv(name, "top secret")
    with lessor.connect(endpoint) as client:
        client.ping()
    assert b"top secret" not in Path(f"/proc/{directory.read_record().pid}/environ").read_bytes()
