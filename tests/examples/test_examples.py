"""Runs each example as a subprocess against a real node."""

import os
import queue
import re
import runpy
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.client.sync.pool_search import PoolSearch

from ..support.children import default_signal_handling
from ..support.nodes import running_node
from ..support.project import ROOT
from ..support.waiting import until

TIMEOUT_S = 60.0
TTL_S = 30
"""The ttl of leases in these tests, much longer than anything that must happen at once."""

END_OF_OUTPUT = "\0"
"""Marks the end of the output of a process."""


class Child:
    """A running example and its captured output."""

    def __init__(self, node: Embedded, name: str, *arguments: object) -> None:
        argv = [sys.executable, str(ROOT / "examples" / f"{name}.py"), *map(str, arguments)]
        environment = {**os.environ, "LESSOR_ENDPOINTS": node.endpoints}
        with default_signal_handling():
            self.process = subprocess.Popen(
                argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment
            )
        self._lines: queue.Queue[str] = queue.Queue()
        self.lines: list[str] = []
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._lines.put(line.rstrip("\n"))
        self._lines.put(END_OF_OUTPUT)

    def prints(self, pattern: str) -> str:
        """Wait for a line that matches, and return it."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                line = self._lines.get(timeout=deadline - time.monotonic())
            except queue.Empty, ValueError:
                raise AssertionError(f"no line matches {pattern!r}: {self.lines}") from None
            assert line != END_OF_OUTPUT, f"it ended without printing {pattern!r}: {self.lines}"
            self.lines.append(line)
            if re.fullmatch(pattern, line):
                return line

    def stop(self, number: int = signal.SIGINT) -> int:
        """Send a signal, and return the exit code. There must be no traceback."""
        self.process.send_signal(number)
        status = self.process.wait(TIMEOUT_S)
        self._reader.join(TIMEOUT_S)
        while not self._lines.empty() and (line := self._lines.get()) != END_OF_OUTPUT:
            self.lines.append(line)
        assert "Traceback" not in "\n".join(self.lines), self.lines
        return status

    def end(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()
        self._reader.join(TIMEOUT_S)
        assert self.process.stdout is not None
        self.process.stdout.close()


Start = Callable[..., Child]


@pytest.fixture
def node() -> Iterator[Embedded]:
    with running_node() as embedded:
        yield embedded


@pytest.fixture
def start(node: Embedded) -> Iterator[Start]:
    children = []

    def begin(name: str, *arguments: object) -> Child:
        children.append(Child(node, name, *arguments))
        return children[-1]

    yield begin
    for child in children:
        child.end()


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_the_next_process_starts_when_the_holder_stops(start: Start, node: Embedded, number: int) -> None:
    first = start("lock", "--semaphore", "x", "--ttl", TTL_S)
    first.prints("working with token 1")
    second = start("lock", "--semaphore", "x", "--ttl", TTL_S)
    second.prints("waiting for x")
    assert first.stop(number) == 0
    assert first.lines[-2:] == ["released the lock", "stopped"]
    second.prints("working with token 2")
    with lessor.connect(node.endpoints) as client:
        assert "expired" not in [event.kind for event in client.events(since=0).events]
    assert second.stop() == 0


@pytest.mark.deep
def test_the_next_process_starts_after_the_ttl_when_the_holder_is_killed(start: Start) -> None:
    first = start("lock", "--ttl", 1)
    first.prints("working with token 1")
    second = start("lock", "--ttl", 1)
    second.prints("waiting for my-lock")
    first.process.kill()
    second.prints(r"working with token \d+")  # more than 2 if the first process stalled for longer than its ttl


@pytest.mark.slow
def test_the_example_waits_again_after_its_lock_was_broken(start: Start, node: Embedded) -> None:
    child = start("lock", "--endpoints", f"{node.endpoints.replace('tcp:', 'lessor:')}/n")
    child.prints("working with token 1")
    with lessor.connect(node.endpoints, "n") as client:
        client.break_lease(1, "a test")
    child.prints("released the lock")
    child.prints("retrying: .*")
    child.prints("working with token 2")
    assert child.stop() == 0


@pytest.mark.slow
def test_a_waiting_process_stops_at_once_and_leaves_the_queue(start: Start, node: Embedded) -> None:
    with lessor.connect(node.endpoints) as client, client.lock("my-lock"):
        child = start("lock")
        until(lambda: len(client.describe("my-lock")) == 2, "it waits")
        assert child.stop() == 0
        assert len(client.describe("my-lock")) == 1


@pytest.mark.deep
def test_workers_share_tasks_and_take_over_from_one_that_stops(start: Start, node: Embedded) -> None:
    flags = ("--semaphore-prefix", "job-", "--tasks", 10, "--capacity", 4, "--ttl", TTL_S)
    workers = [start("workers", *flags) for _ in range(3)]
    with lessor.connect(node.endpoints) as client:

        def shares() -> list[int]:
            sessions = [lease.session for lease in client.leases()]
            return sorted(sessions.count(session) for session in set(sessions))

        # Check both in one poll: a worker may briefly hold all ten before it releases the excess.
        until(lambda: sum(now := shares()) == 10 and max(now) <= 4, "all ten have a worker, and none too many")
        assert sorted(lease.name for lease in client.leases()) == sorted(f"job-{n}" for n in range(1, 11))
        for worker in workers:
            worker.prints(r"job-\d+: started with token \d+")
        assert workers[0].stop() == 0
        until(lambda: shares() == [4, 4], "the two that are left have as many as they can")
        assert workers[1].stop(signal.SIGTERM) == 0
        assert workers[2].stop() == 0
        assert client.leases() == []


@pytest.mark.deep
def test_no_task_has_two_workers_after_an_outage(node: Embedded, monkeypatch: pytest.MonkeyPatch) -> None:
    """P3: a running task stays with its worker. When its lease is released, its thread has ended."""
    example = runpy.run_path(str(ROOT / "examples" / "workers.py"))
    outage = threading.Event()
    with lessor.connect(node.endpoints) as client, lessor.connect(node.endpoints) as other:
        original = PoolSearch.try_several
        other.acquire("job-2", ttl=600)

        def flaky(*args: Any, **kwargs: Any) -> Any:
            if working():
                outage.set()
            if client.describe("job-1"):
                raise lessor.Unavailable("no node responds", indefinite=False)
            outcomes = original(*args, **kwargs)
            args[0].candidates.add_all()
            return outcomes

        monkeypatch.setattr(PoolSearch, "try_several", flaky)

        def take() -> None:
            with suppress(lessor.ClientClosed):
                example["take_tasks"](client, ["job-1", "job-2"], 2, 600)

        threading.Thread(target=take, daemon=True).start()
        until(working, "it is at work")
        assert outage.wait(TIMEOUT_S)
        assert other.try_acquire("job-1") is None
        client.close()
        until(lambda: not working(), "the work has ended with its lease")
        assert other.try_acquire("job-1") is not None


def working() -> list[str]:
    return [thread.name for thread in threading.enumerate() if "(work)" in thread.name]


@pytest.mark.deep
def test_only_one_host_runs_the_job(start: Start) -> None:
    """P3: a host that starts late does not repeat the job."""
    children = [start("singleton_job", "--min-hold", 600) for _ in range(3)]
    ended = sorted(child.process.wait(TIMEOUT_S) for child in children)
    assert ended == [0, 1, 1]
    late = start("singleton_job", "--min-hold", 600)
    late.prints("skipped: another host is running the job or has just run it")
    assert late.process.wait(TIMEOUT_S) == 1


@pytest.mark.deep
def test_the_next_host_runs_a_job_that_was_stopped(start: Start) -> None:
    first = start("singleton_job", "--work", 600)
    first.prints("running")
    second = start("singleton_job", "--wait", 600)
    assert first.stop() == 130
    second.prints("running")
    second.prints("done")
    assert second.process.wait(TIMEOUT_S) == 0


@pytest.mark.deep
def test_candidates_lead_in_turn_and_all_observe_the_leader(start: Start) -> None:
    first = start("leader", "--value", "a", "--ttl", TTL_S)
    first.prints("leading with token 1")
    first.prints("the leader is a")
    second = start("leader", "--value", "b", "--ttl", TTL_S)
    second.prints("the leader is a")
    assert first.stop() == 0
    second.prints("leading with token 2")
    second.prints("the leader is b")
    assert second.stop(signal.SIGTERM) == 0
    assert second.lines[-1] == "stopped"


FLAGS = {
    "lock": "--endpoints --semaphore",
    "workers": "--endpoints --semaphore-prefix --tasks --capacity",
    "singleton_job": "--endpoints --job --wait --min-hold",
    "leader": "--endpoints --election --value",
}


@pytest.mark.deep
@pytest.mark.parametrize("name", FLAGS)
def test_the_help_of_each_example_lists_its_options(start: Start, name: str) -> None:
    child = start(name, "--help")
    assert child.process.wait(TIMEOUT_S) == 0
    child.stop()
    assert all(flag in "\n".join(child.lines) for flag in FLAGS[name].split())
