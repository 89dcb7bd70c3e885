"""The keeper process renews leases while its parent holds the GIL, tested with real processes (P4, P8)."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ...support.nodes import running_node
from ...support.processes import has_process_exited
from ...support.timeouts import escalating_timeouts
from ...support.waiting import until


@pytest.fixture
def node() -> Iterator[Embedded]:
    with running_node() as embedded:
        yield embedded


@pytest.fixture
def observer(node: Embedded) -> Iterator[lessor.Client]:
    with lessor.connect(node.endpoints, "kept") as client:
        yield client


HOLD = """
import ctypes, os, sys, time, lessor
def hold_the_gil(seconds):
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))
client = lessor.connect(sys.argv[1], "kept")
try:
    lease = client.acquire("x", ttl={ttl}, keeper="process", {more})
except lessor.LeaseLost:
    sys.exit()
print(lease._keeper.pid, flush=True)
"""


def start(node: Embedded, body: str, more: str = "", shortest: float = 1.0) -> tuple["subprocess.Popen[str]", int]:
    """Start a process that holds a lease; return it and the process id of its keeper.

    If the machine stalls for longer than the ttl, it tries again with a longer one.
    """
    for ttl in escalating_timeouts(shortest):
        program = (HOLD.replace("{more}", more) + body).replace("{ttl}", str(ttl))
        process = subprocess.Popen([sys.executable, "-c", program, node.endpoints], stdout=subprocess.PIPE, text=True)
        assert process.stdout is not None
        if said := process.stdout.readline():
            return process, int(said)
        process.communicate()
    raise AssertionError("no lease is kept until its keeper is there")


@pytest.mark.deep
def test_a_keeper_renews_while_the_parent_holds_the_gil(node: Embedded, observer: lessor.Client) -> None:
    work = "print(lease.held, lease.state.value, flush=True); print(lease.release())"

    def is_kept(ttl: float) -> bool:
        process, pid = start(node, "hold_the_gil({ttl} + 3); " + work, shortest=ttl)
        output, _ = process.communicate(timeout=100)
        assert process.returncode == 0
        until(lambda: has_process_exited(pid), "the keeper has ended")
        until(lambda: observer.describe("x") == [], "it is released, or has expired")
        return output.split() == ["True", "held", "True"]

    assert any(is_kept(ttl) for ttl in escalating_timeouts(1.0))


@pytest.mark.deep
def test_a_lease_without_a_keeper_expires_while_the_parent_holds_the_gil(node: Embedded) -> None:
    plain = HOLD.replace(', keeper="process", {more}', "").replace("{ttl}", "1.0").split("print(")[0]
    program = plain + "hold_the_gil(4)\nprint(lease.held)"
    output = subprocess.run([sys.executable, "-c", program, node.endpoints], capture_output=True, text=True, check=True)
    assert output.stdout.strip() == "False"


@pytest.mark.deep
def test_a_keeper_stops_renewing_when_its_parent_dies(node: Embedded, observer: lessor.Client) -> None:
    process, pid = start(node, "hold_the_gil(90)")
    process.kill()
    process.communicate()
    until(lambda: has_process_exited(pid), "the keeper has ended")
    until(lambda: observer.describe("x") == [], "the lease expires")


@pytest.mark.deep
def test_a_keeper_kills_its_parent_at_the_deadline_with_on_lost_kill(node: Embedded, capfd) -> None:  # P8
    process, pid = start(node, "hold_the_gil(90)", 'on_lost="kill"')
    node.stop()
    process.communicate(timeout=80)
    assert process.returncode == -signal.SIGKILL
    until(lambda: has_process_exited(pid), "the keeper has ended")
    assert f"the keeper has ended process {process.pid}" in capfd.readouterr().err


@pytest.mark.deep
def test_a_keeper_stops_renewing_without_progress(node: Embedded, observer: lessor.Client) -> None:
    process, _ = start(node, "hold_the_gil({ttl} + 4); print(lease.held, lease.loss.value)", "progress_timeout=1")
    until(lambda: observer.describe("x") == [], "the lease expires")
    output, _ = process.communicate(timeout=60)
    assert output in ("False expired\n", "False no progress\n"), "the latter if it was lost before it could begin"


@pytest.mark.parametrize(
    ("options", "text"), [({"ttl": None}, "requires a ttl"), ({"auto_renew": False}, "auto_renew")]
)
def test_a_keeper_needs_a_ttl_and_auto_renew(node: Embedded, options: dict[str, None], text: str) -> None:
    with lessor.connect(node.endpoints) as client, pytest.raises(lessor.BadRequest, match=text):
        client.acquire("x", keeper="process", **options)  # type: ignore[arg-type]


@pytest.mark.deep
def test_a_dead_keeper_is_reaped_and_logged_and_the_parent_renews(
    observer: lessor.Client, caplog: pytest.LogCaptureFixture
) -> None:
    """P8: a user who relies on the keeper for work that holds the GIL must learn that it is gone."""

    def is_notified_and_survives(ttl: float) -> bool:
        caplog.clear()
        lease = observer.acquire("x", ttl=ttl, keeper="process")
        os.kill(lease._keeper.pid, signal.SIGKILL)
        until(lambda: not lease.held or "the keeper of 'x' has exited (status -9)" in caplog.text, "it is notified")
        if lease.lost.wait(2 * ttl):  # this process stalled
            return False
        with pytest.raises(ProcessLookupError):
            os.kill(lease._keeper.pid, 0)
        return lease.release() and caplog.text.count("has exited") == 1

    assert any(is_notified_and_survives(ttl) for ttl in escalating_timeouts(1.0))


@pytest.mark.slow
@pytest.mark.parametrize("where", ["subprocess.Popen", "lessor.client.runtime.keeper._shared_file"])
def test_a_keeper_that_cannot_start_leaves_no_lease_behind(
    node: Embedded, observer: lessor.Client, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    """P10: nobody could release such a lease, and it would be renewed forever. Tested in both clients."""

    def fail(*_: object, **__: object) -> None:
        raise BlockingIOError(11, "Resource temporarily unavailable")

    monkeypatch.setattr(where, fail)
    with pytest.raises(BlockingIOError):
        observer.acquire("x", ttl=600, keeper="process")
    until(lambda: observer.describe("x") == [], "it is released")

    async def in_asyncio() -> None:
        async with lessor.aio.connect(node.endpoints, "kept") as client:
            with pytest.raises(BlockingIOError):
                await client.try_acquire("x", ttl=600, keeper="process")
            while await client.describe("x"):
                pass

    asyncio.run(asyncio.wait_for(in_asyncio(), 60))


@pytest.fixture
def keeper_gate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a FIFO from which each new interpreter reads code, and runs it, before it starts."""
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    (tmp_path / "sitecustomize.py").write_text(f"exec(open({str(gate)!r}).read())")
    monkeypatch.syspath_prepend(tmp_path)
    return gate


@pytest.mark.slow
def test_acquire_returns_only_once_the_keeper_renews(node: Embedded, keeper_gate: Path) -> None:
    """P4: work that holds the GIL begins at once, however slowly Python starts. The loop goes on meanwhile."""

    async def body() -> None:
        async with lessor.aio.connect(node.endpoints) as client:
            acquiring = asyncio.create_task(client.acquire("x", ttl=600, keeper="process"))
            while not await client.describe("x"):
                pass
            await client.ping()
            returned_early = acquiring.done()
            await asyncio.to_thread(keeper_gate.write_text, "")
            assert (await acquiring)._keeper.ready
            assert not returned_early

    asyncio.run(body())


@pytest.mark.deep
def test_progress_timeout_counts_from_when_the_keeper_is_ready(observer: lessor.Client, keeper_gate: Path) -> None:
    def survives_a_slow_start(ttl: float) -> bool:
        delay = threading.Thread(target=keeper_gate.write_text, args=(f"import time; time.sleep({3 * ttl})",))
        delay.start()
        try:
            return observer.acquire("x", ttl=ttl, keeper="process", progress_timeout=ttl).release()
        except lessor.LeaseLost:
            return False
        finally:
            delay.join()

    assert any(survives_a_slow_start(ttl) for ttl in escalating_timeouts(0.5))


@pytest.mark.slow
def test_a_keeper_that_ends_before_it_is_ready_fails_the_acquire(observer: lessor.Client, keeper_gate: Path) -> None:
    threading.Thread(target=keeper_gate.write_text, args=("import os; os._exit(7)",)).start()
    with pytest.raises(lessor.Unavailable, match=r"'x'.* status 7"):
        observer.try_acquire("x", ttl=600, keeper="process")
    until(lambda: observer.describe("x") == [], "it is released")


@pytest.mark.deep
def test_a_keeper_stops_a_blocked_parent_whose_lease_was_taken_over(node: Embedded, observer: lessor.Client) -> None:
    process, _ = start(node, "print(lease.ticket(), flush=True); hold_the_gil(600)", 'on_lost="kill"', shortest=5.0)
    assert process.stdout is not None
    with process:
        try:
            observer.resume(process.stdout.readline().strip())
            assert process.wait(timeout=100) == -signal.SIGKILL
        finally:
            process.kill()
