"""The clients work under debuggers, coverage and tracing, and a breakpoint need not cost a lease."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ...support.sockets import HOST, free_port
from ...support.waiting import until

BOTH_CLIENTS = """
import asyncio, threading, lessor

async def main():
    async with lessor.aio.connect() as client, client.lock("tools") as lease:
        print("asyncio", lease.held)

asyncio.run(main())
with lessor.connect() as client:
    called = threading.Event()
    lease = client.acquire("tools", on_lost=lambda *_: called.set())
    print("blocking", lease.held)
    client.break_lease(lease.token, "test")
    print("callback", called.wait(60))
"""

BLOCKING_BREAKPOINT = """
import lessor
with lessor.connect() as client, client.lock("paused", ttl=15) as lease:
    breakpoint()
    print("held", lease.held, flush=True)
"""

ASYNCIO_BREAKPOINT = """
import asyncio, lessor
async def main():
    async with lessor.aio.connect() as client:
        async with client.lock("paused", ttl=15) as lease:
            breakpoint()
            print("held", lease.held, flush=True)
asyncio.run(main())
"""

OPENTELEMETRY = """
from opentelemetry import trace
from opentelemetry.instrumentation.threading import ThreadingInstrumentor
from opentelemetry.sdk.trace import TracerProvider
trace.set_tracer_provider(TracerProvider())
ThreadingInstrumentor().instrument()
span = trace.get_tracer("test").start_as_current_span("request")
span.__enter__()
"""

SENTRY = """
import sentry_sdk, threading
from sentry_sdk.integrations.threading import ThreadingIntegration
sentry_sdk.init(dsn="", default_integrations=False, integrations=[ThreadingIntegration()])  # no DSN: nothing is sent
assert "sentry_sdk" in threading.Thread.start.__code__.co_filename
"""

SECOND_INTERPRETER = """
import _testcapi, lessor
lessor.connect
_testcapi.run_in_subinterp('''
import lessor
try:
    lessor.connect
except ImportError as error:
    print(error, flush=True)
''')
"""

Start = Callable[..., "subprocess.Popen[str]"]


def needs(package: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(find_spec(package) is None, reason=f"{package} is not installed")


@pytest.fixture
def start(node: Embedded, tmp_path: Path) -> Iterator[Start]:
    """Return a function that runs a program with the given interpreter options."""
    with ExitStack() as stack:

        def start(program: str, *options: str) -> "subprocess.Popen[str]":
            (tmp_path / "program.py").write_text(program)
            process = subprocess.Popen(
                [sys.executable, *options, "program.py"],
                cwd=tmp_path,
                env=os.environ | {"LESSOR_ENDPOINTS": node.endpoints},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


class Editor:
    """The editor's side of the Debug Adapter Protocol."""

    def __init__(self, stream: Any) -> None:
        self._stream, self._sequence = stream, 0

    def send(self, command: str, **arguments: object) -> None:
        self._sequence += 1
        body = json.dumps({"seq": self._sequence, "type": "request", "command": command, "arguments": arguments})
        self._stream.write(f"Content-Length: {len(body)}\r\n\r\n{body}".encode())
        self._stream.flush()

    def wait_for(self, event: str) -> Any:
        while True:
            length = int(self._stream.readline().partition(b":")[2])
            message = json.loads(self._stream.read(2 + length))
            if message.get("event") == event:
                return message.get("body")


@contextmanager
def under_debugpy(start: Start, program: str) -> Iterator[tuple["subprocess.Popen[str]", Editor]]:
    port = free_port()
    # A real editor attaches to each subprocess, such as a keeper. This one cannot.
    options = ["--listen", f"{HOST}:{port}", "--wait-for-client", "--configure-subProcess", "false"]
    process = start(program, "-Xfrozen_modules=off", "-m", "debugpy", *options)

    def connect() -> socket.socket | None:
        with suppress(ConnectionRefusedError):
            return socket.create_connection((HOST, port), timeout=120)
        return None

    with until(connect, "debugpy to listen") as connection, connection.makefile("rwb") as stream:
        editor = Editor(stream)
        editor.send("initialize", adapterID="python")
        editor.send("attach", justMyCode=True)
        editor.wait_for("initialized")
        editor.send("configurationDone")
        yield process, editor


def check_both_clients(process: "subprocess.Popen[str]") -> None:
    # Read by line, because debugpy's adapter inherits the pipe and keeps it open.
    assert [process.stdout.readline() for _ in range(3)] == ["asyncio True\n", "blocking True\n", "callback True\n"]
    process.stdin.close()
    assert process.wait(200) == 0


def wait_for_a_renewal(node: Embedded) -> None:
    with lessor.connect(node.endpoints) as client:
        paused_at = client.describe("paused")[0].held_for

        def is_renewed() -> bool:
            (lease,) = client.describe("paused")
            return lease.held_for - lease.renewed_ago > paused_at + 1

        until(is_renewed, "a renewal at the breakpoint", interval=0.2)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("setup", "options"),
    [
        pytest.param("", ["-m", "pdb", "-c", "continue"], id="pdb"),
        pytest.param("", ["-m", "coverage", "run", "--source=lessor"], id="coverage", marks=needs("coverage")),
        pytest.param(OPENTELEMETRY, [], id="opentelemetry", marks=needs("opentelemetry")),
        pytest.param(SENTRY, [], id="sentry", marks=needs("sentry_sdk")),
    ],
)
def test_clients_work_under(start: Start, setup: str, options: list[str]) -> None:
    check_both_clients(start(setup + BOTH_CLIENTS, *options))


@needs("debugpy")
@pytest.mark.deep
def test_clients_work_under_debugpy(start: Start) -> None:
    with under_debugpy(start, BOTH_CLIENTS) as (process, _):
        check_both_clients(process)


@needs("debugpy")
@pytest.mark.deep
@pytest.mark.parametrize("program", [BLOCKING_BREAKPOINT, ASYNCIO_BREAKPOINT], ids=["blocking", "asyncio"])
def test_lease_is_renewed_at_a_debugpy_breakpoint(start: Start, node: Embedded, program: str) -> None:
    with under_debugpy(start, program) as (process, editor):
        thread = editor.wait_for("stopped")["threadId"]
        wait_for_a_renewal(node)
        editor.send("continue", threadId=thread)
        assert process.stdout.readline() == "held True\n"
        assert process.wait(200) == 0


@pytest.mark.deep
@pytest.mark.parametrize("program", [BLOCKING_BREAKPOINT, ASYNCIO_BREAKPOINT], ids=["blocking", "asyncio"])
def test_lease_is_renewed_at_a_pdb_breakpoint(start: Start, node: Embedded, program: str) -> None:
    process = start(program, "-u")
    assert "program.py" in process.stdout.readline()
    wait_for_a_renewal(node)
    assert "held True\n" in process.communicate("continue\n", timeout=200)[0]


@pytest.mark.slow
@needs("_testcapi")
def test_second_interpreter_is_given_the_remedy(start: Start) -> None:
    assert "--single-interpreter" in start(SECOND_INTERPRETER).communicate(timeout=200)[0]
