"""Work that ends during an outage gets its mark, whatever then becomes of its client, loop or process (P15)."""

import asyncio
import os
import signal
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import lessor
from lessor.client.aio import connection as aio_connection
from lessor.client.runtime import process_exit
from lessor.client.sync import connection as sync_connection
from lessor.testing import Cluster

from ...support.children import ALLOW_FORK
from ...support.tiers import mostly_deep, mostly_slow
from ...support.waiting import until
from ..marking_calls import list_marks

PROGRAM = Path(__file__).with_name("programs") / "finish_in_an_outage.py"
WAYS = (
    "script closed_client dropped_client ended_loop closed_asyncio_client stopped_loop forked_worker spawned_worker"
).split()


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        yield cluster


def is_marked(cluster):
    with lessor.connect(cluster.endpoints) as observer:
        return bool(list_marks(observer))


@contextmanager
def finishing_in_an_outage(cluster, way, ttl=600):
    """Yield a process whose call has returned while the only node is down."""
    with subprocess.Popen(
        [sys.executable, *ALLOW_FORK, PROGRAM, way, str(ttl)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=os.environ | {"LESSOR_ENDPOINTS": cluster.endpoints},
        start_new_session=True,
    ) as process:
        try:
            assert process.stdout.readline() == "working\n"
            cluster.kill(1)
            print(file=process.stdin, flush=True)
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def wait_for_explanation(process, way):
    assert process.stdout.readline() == "returned\n"
    assert any(f"before exiting, to mark the work for '{way}' as done; Ctrl-C" in line for line in process.stderr)


@pytest.mark.parametrize("way", mostly_deep(mostly_slow(WAYS)))
def test_a_process_waits_at_exit_for_its_mark(cluster, way):
    with finishing_in_an_outage(cluster, way) as process:
        wait_for_explanation(process, way)
        cluster.restart(1)
        assert process.wait() == 0
        assert "Traceback" not in process.stderr.read()
    assert is_marked(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("way", mostly_deep(["script", "closed_client", "ended_loop", "closed_asyncio_client"]))
def test_ctrl_c_ends_the_wait(cluster, way):
    with finishing_in_an_outage(cluster, way) as process:
        wait_for_explanation(process, way)
        process.send_signal(signal.SIGINT)
        assert process.wait() == 0
        assert "Traceback" not in process.stderr.read()


@pytest.mark.deep
@pytest.mark.parametrize("way", mostly_deep(["script", "ended_loop"]))
def test_the_end_of_the_lease_ends_the_wait(cluster, way):
    with finishing_in_an_outage(cluster, way, ttl=6) as process:
        errors = process.stderr.read()
        assert process.wait() == 0 or "LeaseLost" in errors  # a stall can outlast the lease


@pytest.fixture
def impatient(monkeypatch):
    for module in (sync_connection, aio_connection):
        monkeypatch.setattr(module, "CLOSE_TIMEOUT_MS", 50)


def make_work(cluster, client):
    def work():
        cluster.kill(1)
        client._connection.request_timeout_ms = 50

    return work


async def finish_in_an_outage(cluster, client):
    async def work():
        await asyncio.to_thread(make_work(cluster, client))

    await client.once("x", keep=600, ttl=600, shield=False)(work)()
    client._connection.request_timeout_ms = 60_000


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_close_returns_and_leaves_the_mark_to_a_thread(cluster, api):
    async def main():
        async with client:
            await finish_in_an_outage(cluster, client)

    if api == "asyncio":
        client = lessor.aio.connect(cluster.endpoints)
        asyncio.run(main())
    else:
        with lessor.connect(cluster.endpoints) as client:
            client.once("x", keep=600, ttl=600)(make_work(cluster, client))()
    cluster.restart(1)
    until(lambda: is_marked(cluster), "the mark is set")
    until(lambda: client._connection._engine not in process_exit.stopping_engines, "the engine has stopped")


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("is_resumed_early", [False, True])
@pytest.mark.parametrize("loop_end", mostly_deep(["closed", "stopped"]))
def test_the_mark_is_sent_without_a_loop_and_the_client_stays_usable(cluster, loop_end, is_resumed_early):
    async def use_again():
        if is_resumed_early:
            await asyncio.to_thread(cluster.restart, 1)
        async with client:
            return await client.once("x", keep=600, timeout=60, shield=False)(use_again)()

    client = lessor.aio.connect(cluster.endpoints)
    with closing(asyncio.new_event_loop()) as loop:
        run = asyncio.run if loop_end == "closed" else loop.run_until_complete
        run(finish_in_an_outage(cluster, client))
        if not is_resumed_early:
            cluster.restart(1)
            until(lambda: is_marked(cluster), "the mark is set")
        assert run(use_again()) is lessor.SKIPPED
