"""What `lessor serve` and `lessor web` do for the container that runs them. tests/deploy/ runs the real image."""

import json
import os
import signal
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes, health_file
from lessor.cli.health_file import HealthFile

from ..support.sockets import HOST, free_port
from ..support.waiting import until
from ..web.helpers import run_web_process
from .commands import finish, lessor_process, read_until

STORE_THAT_NEVER_OPENS = """
import sys, threading

def open_store(*_, **__):
    print("opening", file=sys.stderr)
    threading.Event().wait()
"""

STORE_THAT_BLOCKS_IN_C = """
import functools, os, sqlite3

def open_store(*_, **__):
    holder, waiter = [sqlite3.connect(__file__ + ".db", timeout=600) for _ in range(2)]
    waiter.execute("SELECT * FROM sqlite_schema").fetchall()  # or else the lock may block the announcement too
    holder.execute("BEGIN EXCLUSIVE")
    waiter.create_function("announce", 0, functools.partial(os.write, 2, b"opening\\n"))  # runs no Python code
    waiter.executescript("SELECT announce(); BEGIN EXCLUSIVE")
"""

STORE_WITH_AN_EVENT_LOOP = """
import asyncio, signal, sys

async def connect():
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, print)  # takes over the wakeup descriptor
    print("opening", file=sys.stderr)
    await asyncio.Event().wait()

def open_store(*_, **__):
    asyncio.run(connect())
"""

SIGNALLED_CHILD = """
def open_store(*_, original=open_store, **__):
    import signal
    if not os.fork():
        signal.raise_signal(signal.SIGINT)
        os._exit(0)
    os.wait()
    original()
"""

SLOW_STORES = {
    "python": STORE_THAT_NEVER_OPENS,
    "c": STORE_THAT_BLOCKS_IN_C,
    "event loop": STORE_WITH_AN_EVENT_LOOP,
    "signalled child": STORE_THAT_BLOCKS_IN_C + SIGNALLED_CHILD,
}

SIGNAL_OUTSIDE_THE_START = """
import signal, sys, threading
from lessor.cli.commands import serve_signals

def signal_at(moment):
    if sys.argv[1] == moment:
        signal.raise_signal(signal.SIGTERM)

def wait_for_grace_period():
    for thread in threading.enumerate():
        if isinstance(thread, threading.Timer):
            thread.join()

serve_signals.START_GRACE_S = 0
stop_signal = serve_signals.StopSignal()
signal_at("before")
with stop_signal.abandoning_slow_start():
    wait_for_grace_period()
signal_at("after")
wait_for_grace_period()
print("shut down in order")
"""

STALL_DURING_THE_WAIT = """
import signal, time
from lessor.cli.commands.serve_signals import StopSignal

signal.signal(signal.SIGALRM, lambda *_: time.sleep(0.3))
signal.setitimer(signal.ITIMER_REAL, 0.05)
print(StopSignal().wait(on_poll=lambda: "polled", interval_s=0.2))
"""

SIGNAL_AT_EACH_LINE_OF_THE_WAIT = """
import itertools, signal, sys
from lessor.cli.commands.serve_signals import StopSignal

def trace(*_):
    if next(steps) == chosen:
        signal.raise_signal(signal.SIGTERM)
    return trace

for chosen in range(100):
    steps, stop_signal = itertools.count(), StopSignal()
    sys.settrace(trace)
    print(stop_signal.wait(on_poll=str, interval_s=0.001))
    sys.settrace(None)
"""

NODE_WITH_A_HUNG_ROLE = """
import sys
from lessor.actors.monitoring.monitor import Monitor
from lessor.cli.main import main

def hung_roles(_, seconds):
    print("checked", seconds, file=sys.stderr)
    return ["a role"] if seconds == 30 else []

Monitor.hung_roles = hung_roles
main()
"""


@pytest.fixture
def health(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv(health_file.VARIABLE, str(tmp_path / "health"))
    return tmp_path / "health"


def test_a_file_that_an_earlier_server_left_does_not_vouch_for_a_starting_one(health: Path) -> None:
    HealthFile().report_alive()
    assert health.stat().st_mtime > 0
    HealthFile()
    assert health.stat().st_mtime == 0


def test_an_unwritable_file_is_reported_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv(health_file.VARIABLE, str(tmp_path / "missing/health"))
    monkeypatch.setattr(health_file, "INTERVAL_S", 0)
    file = HealthFile()
    file.report_alive()
    file.report_alive()
    (message,) = caplog.messages
    assert health_file.VARIABLE in message


@pytest.mark.deep
def test_a_node_with_a_hung_role_does_not_report(health: Path, tmp_path: Path) -> None:
    command = [sys.executable, "-c", NODE_WITH_A_HUNG_ROLE, "serve", "--data", tmp_path / "data"]
    node = subprocess.Popen([*command, "--port", str(free_port())], stderr=subprocess.PIPE, text=True)
    try:
        read_until(node, " leads ")
        for _ in range(6):  # the watchdog makes one of these checks a second, and the main thread two
            read_until(node, "checked 30")
        assert health.stat().st_mtime == 0
    finally:
        node.kill()
        finish(node)


def start_opening(store: str, folder: Path) -> "subprocess.Popen[str]":
    (folder / "slow.py").write_text(store)
    options = ("--data", str(folder / "data"), "--port", str(free_port()), "--store", "slow:open_store")
    node = lessor_process("serve", *options, env=os.environ | {"PYTHONPATH": str(folder)})
    read_until(node, "opening")
    return node


@pytest.mark.deep
@pytest.mark.parametrize("store", SLOW_STORES.values(), ids=SLOW_STORES)
def test_a_signal_ends_a_node_whose_start_takes_long(health: Path, tmp_path: Path, store: str) -> None:
    node = start_opening(store, tmp_path)
    node.terminate()
    result = finish(node, timeout=60)
    assert (result.code, result.err.count("stopped on SIGTERM while it was starting")) == (exit_codes.OK, 1)
    assert health.stat().st_mtime == 0


@pytest.mark.deep
def test_a_second_signal_ends_a_blocked_start_immediately(tmp_path: Path) -> None:
    long_grace = "from lessor.cli.commands import serve_signals; serve_signals.START_GRACE_S = 600"
    node = start_opening(STORE_THAT_BLOCKS_IN_C + long_grace, tmp_path)
    node.send_signal(signal.SIGINT)
    node.terminate()
    assert finish(node, timeout=60).code - exit_codes.SIGNALLED in (signal.SIGINT, signal.SIGTERM)


@pytest.mark.slow
@pytest.mark.parametrize(("moment", "expected"), [("before", ""), ("after", "shut down in order\n")])
def test_the_grace_period_limits_the_start_but_not_the_shutdown(moment: str, expected: str) -> None:
    command = [sys.executable, "-c", SIGNAL_OUTSIDE_THE_START, moment]
    assert subprocess.check_output(command, text=True, timeout=60) == expected


@pytest.mark.slow
def test_a_signal_stops_a_running_node_whenever_it_arrives() -> None:
    output = subprocess.check_output([sys.executable, "-c", SIGNAL_AT_EACH_LINE_OF_THE_WAIT], text=True, timeout=60)
    assert output == "SIGTERM\n" * 100


@pytest.mark.slow
def test_the_wait_for_a_signal_goes_on_polling_after_a_stall() -> None:
    assert subprocess.check_output([sys.executable, "-c", STALL_DURING_THE_WAIT], text=True, timeout=60) == "polled\n"


@pytest.mark.deep
def test_a_web_server_on_all_interfaces_knows_its_ipv4_clients(
    health: Path, service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A local proxy is trusted by its IPv4 address, which a dual-stack socket reports in another form."""
    monkeypatch.setenv("LESSOR_ACCESS_TOKEN", token := os.urandom(32).hex())
    with run_web_process(service, "--host", "*", "--port", "0") as (_, address), lessor.connect(service) as client:
        for name, headers, caller in (("direct", {}, HOST), ("proxied", {"X-Forwarded-For": "192.0.2.7"}, "192.0.2.7")):
            with closing(HTTPConnection(HOST, int(address.rpartition(":")[2]), timeout=60)) as web:
                body = json.dumps({"name": name, "ttl": 120})
                web.request("POST", "/api/leases", body, headers | {"Authorization": f"Bearer {token}"})
                assert web.getresponse().status == 201
            assert client.describe(name)[0].holder == f"HTTP client {caller}"
        until(lambda: health.stat().st_mtime > 0, "the server reports")
