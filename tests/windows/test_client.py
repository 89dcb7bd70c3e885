"""The clients and the guards."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

import lessor
from lessor.client import clock
from lessor.fencing import AsyncFencingMiddleware, FencingMiddleware, SqlGuard, StaleToken, TokenGate

from .programs import PYTHON, WAIT_S, press_ctrl_c, read_until, with_ctrl_c

HOLD = """
import asyncio, ctypes, signal, sys, threading, time, lessor
def leave(*_):
    print("handled")
    sys.exit(7)
{handler}
with lessor.connect(sys.argv[1]) as client, client.lock("job", on_lost={action!r}) as lease:
    print(lease.token)
    {wait}
"""
HANDLER = "signal.signal(signal.SIGTERM, leave)"


@pytest.fixture
def node():
    with lessor.embedded() as node:
        yield node
    assert node.failure is None


def test_the_clock_is_fine_enough_for_deadlines():
    readings = set()
    while len(readings) < 200:
        readings.add(clock.now_ms())
    assert any(reading + 1 in readings for reading in readings)


@pytest.mark.parametrize("loop", ["ProactorEventLoop", "SelectorEventLoop"])
def test_the_asyncio_client_works_on_both_loops(node, loop):
    async def main():
        async with lessor.aio.connect(node.endpoints) as client, client.watch("a") as watch:
            event = asyncio.create_task(watch.next())
            async with client.lock("a") as lease:
                waiter = asyncio.create_task(client.acquire("a"))
                assert (await event).token == lease.token
            assert await (await waiter).release()

    with asyncio.Runner(loop_factory=getattr(asyncio, loop)) as runner:
        runner.run(main())


def test_the_blocking_client_runs_jobs_and_watches(node):
    endpoints = node.endpoints.replace("127.0.0.1", "localhost")
    with lessor.connect(endpoints) as client, client.watch("b") as watch:
        assert watch.next(timeout=0.6) is None
        assert client.singleton("b")(lambda: lessor.recipes.job_lease().token)() == next(watch).token


@pytest.mark.parametrize(
    ("action", "handler", "wait", "status"),
    [
        ("terminate", HANDLER, "time.sleep(3600)", 7),
        ("terminate", HANDLER, "while True: pass", 7),
        ("terminate", HANDLER, "asyncio.run(asyncio.sleep(3600))", 7),
        ("terminate", HANDLER, "threading.Event().wait(3600)", 7),
        ("terminate", HANDLER, "ctypes.windll.kernel32.Sleep(3600_000)", 143),  # no signal interrupts this
        ("terminate", "", "time.sleep(3600)", 143),
        ("terminate", "signal.signal(signal.SIGTERM, signal.SIG_IGN)", "time.sleep(3600)", 143),
        ("kill", HANDLER, "time.sleep(3600)", 15),
    ],
    ids=["sleeping", "busy", "asyncio", "waiting", "blocked", "no handler", "ignored", "kill"],
)
def test_a_lost_holder_stops_whatever_its_main_thread_is_doing(node, start, action, handler, wait, status):
    if status == 7:  # on a stalled machine, the handler must still win
        handler += "; import lessor.client.runtime.windows_signals as module; module.HANDLER_TIMEOUT_S = 3600"
    holder = start(*PYTHON, HOLD.format(action=action, handler=handler, wait=wait), node.endpoints)
    token = int(holder.stdout.readline())
    with lessor.connect(node.endpoints) as client:
        client.acquire("waits for nothing")  # a round trip, during which the holder enters its wait
        client.break_lease(token, "for a test")
    output, errors = holder.communicate(timeout=WAIT_S)
    assert (holder.returncode, output) == (status, "handled\n" * (status == 7)), errors


def test_a_handler_that_has_started_may_take_its_time(start):
    program = """
import signal, sys, threading, time
from lessor.client.runtime import stopping, windows_signals
handled, checked = threading.Event(), threading.Event()
windows_signals.native.sleep = lambda _: (handled.wait(), threading.Timer(0.5, checked.set).start())
signal.signal(signal.SIGTERM, lambda *_: (handled.set(), checked.wait(), sys.exit(7)))
threading.Timer(0.2, stopping.stop_this_process, ["terminate"]).start()
time.sleep(3600)
"""
    assert start(*PYTHON, program).wait(WAIT_S) == 7


@pytest.mark.parametrize("wait", ['client.acquire("job")', "lease.lost.wait()", 'next(client.watch("quiet"))'])
def test_ctrl_c_interrupts_a_wait(node, start, wait):
    program = f"""
import lessor
from lessor.client.runtime import green
green.WAIT_SLICE_S *= {WAIT_S // 60 + 2}  # so that the limit for other platforms would hang the test
with lessor.connect(sys.argv[1]) as client, client.lock("mine") as lease:
    try:
        print("waiting")
        {wait}
    except KeyboardInterrupt:
        print("interrupted")
"""
    with lessor.connect(node.endpoints) as client, client.lock("job"):
        process = start(*PYTHON, with_ctrl_c(program), node.endpoints)
        read_until(process.stdout, "waiting")
        with lessor.connect(node.endpoints, auto_ping=False) as idle:  # its pings wait for the gateway's timer
            for _ in range(20):
                idle.ping()  # lets it enter the wait
        status, output = press_ctrl_c(process)
    assert (status, output.splitlines()[0]) == (0, "interrupted")


def test_the_sql_guard_rejects_a_stale_token():
    guard = SqlGuard.sqlite()
    with closing(sqlite3.connect("reports.db")) as connection:
        guard.create_table(connection)
        with guard.transaction(connection, "report", 7):
            pass
        with pytest.raises(StaleToken), guard.transaction(connection, "report", 6):
            pass


def test_the_http_guards_reject_a_stale_token():
    statuses = []

    def wsgi(environ, start_response):
        start_response("200 OK", [])
        return []

    async def asgi(scope, receive, send):
        await send({"type": "http.response.start", "status": 200, "headers": []})

    async def send(message):
        if "status" in message:
            statuses.append(message["status"])

    blocking, asynchronous = FencingMiddleware(wsgi, TokenGate()), AsyncFencingMiddleware(asgi, TokenGate())
    for token in (7, 6):
        header = f'{token}; namespace="default"; name="report"'
        environ = {"REQUEST_METHOD": "PUT", "PATH_INFO": "/", "HTTP_X_LESSOR_TOKEN": header}
        list(blocking(environ, lambda status, *_: statuses.append(int(status[:3]))))
        scope = {"type": "http", "method": "PUT", "path": "/", "headers": [(b"x-lessor-token", header.encode())]}
        asyncio.run(asynchronous(scope, None, send))
    assert statuses == [200, 200, 412, 412]
