"""Holds a lease and repeatedly records whether it considers it held; run by tests/system/test_belief.

    lease_poller.py API ENDPOINTS NAME TTL FILE

It reports lease events on stdout, appends `Probe` records to FILE, and exits when stdin is closed.
"""

import asyncio
import os
import struct
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import lessor
from lessor.platforms.clock import continuous_ns

FORMAT: Final = struct.Struct("<qqqqb?")
MIN_INTERVAL_NS: Final = 500_000
"""Minimum interval between identical records: nearly a million probes per second are too many to store."""

INHERITED_PROBES: Final = 200

SESSION_TIMEOUT: Final = 60
"""Long enough that the ttl ends the lease, not the session."""


@dataclass(frozen=True, slots=True)
class Probe:
    """One probe of a lease: when it started and ended (`now_ns`), and the result.

    `until`: the earliest deadline implied by `remaining()`. `kind`: the index of the query in `QUERIES`.
    """

    before: int
    after: int
    token: int
    until: int
    kind: int
    held: bool


def read_probes(path: Path) -> list[Probe]:
    """Return the probes recorded so far."""
    data = path.read_bytes() if path.exists() else b""
    return [Probe(*fields) for fields in FORMAT.iter_unpack(data[: len(data) // FORMAT.size * FORMAT.size])]


def passes_check(lease: Any) -> bool:
    """Return whether `lease.check()` succeeds."""
    try:
        lease.check()
    except lessor.LeaseLost:
        return False
    return True


QUERIES: Final[tuple[Callable[[Any], float], ...]] = (
    lambda lease: lease.remaining(),
    lambda lease: lease.held,
    passes_check,
    lambda lease: lease.state in (lessor.LeaseState.HELD, lessor.LeaseState.JEOPARDY),
)
"""Every way to check whether a lease is held."""


def now_ns() -> int:
    """Return the time on the clock shared by all processes of this machine."""
    return continuous_ns()


class ProbeRecorder:
    """Probes a lease and records the result without buffering, so that a killed process loses nothing."""

    def __init__(self, path: str) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._last_written_ns = [0] * len(QUERIES)
        self._last_held = [False] * len(QUERIES)

    def probe(self, lease: Any) -> None:
        """Run every query. Record each change, and the first result after a pause."""
        records = b""
        for kind, query in enumerate(QUERIES):
            before = now_ns()
            result = query(lease)
            after = now_ns()
            held = result > 0
            if held != self._last_held[kind] or before - self._last_written_ns[kind] > MIN_INTERVAL_NS:
                until = before + int(result * 1e9) if kind == 0 and held else 0
                records += FORMAT.pack(before, after, lease.token, until, kind, held)
                self._last_held[kind], self._last_written_ns[kind] = held, before
        if records:  # write last: I/O lets other threads run, which could notice a loss first
            os.write(self._file, records)


def report(*fields: object) -> None:
    """Print one line, unbuffered."""
    os.write(1, (" ".join(map(str, fields)) + "\n").encode())


def watch_stdin() -> threading.Event:
    """Return an event that is set when stdin is closed."""
    stop = threading.Event()

    def wait() -> None:
        while os.read(0, 1024):
            pass
        stop.set()

    threading.Thread(target=wait, daemon=True).start()
    return stop


def announce(lease: Any) -> None:
    """Print the current time, the lease's token, and the PIDs of this process and its keeper."""
    keeper = lease._keeper
    if keeper is not None:
        while not keeper._shared[0] and lease.held:
            pass  # it has not renewed yet
    report("held", now_ns(), lease.token, os.getpid(), *([keeper.pid] if keeper is not None else []))


def hold(lock: Any, recorder: ProbeRecorder) -> None:
    """Hold the lease in a thread."""
    stop = watch_stdin()
    try:
        with lock as lease:
            announce(lease)
            while not stop.is_set():
                recorder.probe(lease)
    except lessor.LeaseLost as lost:
        report("lost", lost)
    else:
        report("released")


async def hold_in_task(endpoints: str, name: str, ttl: float, recorder: ProbeRecorder) -> None:
    """Hold the lease in a task, which lets the event loop run between probes."""
    stop = watch_stdin()
    async with lessor.aio.connect(endpoints, session_timeout=SESSION_TIMEOUT) as client:
        try:
            async with client.lock(name, ttl=ttl) as lease:
                announce(lease)
                while not stop.is_set():
                    recorder.probe(lease)
                    await asyncio.sleep(0)
        except lessor.LeaseLost as lost:
            report("lost", lost)
        else:
            report("released")


def run_in_fork(work: Callable[[], None]) -> None:
    """Run `work` in a child process and wait for it to exit."""
    pid = os.fork()
    if pid == 0:
        work()
        os._exit(0)
    os.waitpid(pid, 0)


def main(api: str, endpoints: str, name: str, ttl: float, file: str) -> None:
    """Hold the lease through the given API."""
    sys.setswitchinterval(0.05)  # let the probing thread run ahead of any that could report a loss
    sys.setswitchinterval = lambda _: None  # also while the lease is held
    if api == "asyncio":
        asyncio.run(hold_in_task(endpoints, name, ttl, ProbeRecorder(file)))
        return
    with lessor.connect(endpoints, session_timeout=SESSION_TIMEOUT) as client:
        if api == "forked":  # the client is in use when the process forks
            with client.lock(f"{name} of the parent"):
                run_in_fork(lambda: hold(client.lock(name, ttl=ttl), ProbeRecorder(file)))
        elif api == "forks":
            with client.lock(name, ttl=ttl) as lease:
                if os.fork() == 0:
                    # the child probes its parent's lease, then waits for its own
                    child_recorder = ProbeRecorder(file + ".child")
                    for _ in range(INHERITED_PROBES):
                        child_recorder.probe(lease)
                    hold(client.lock(name, ttl=60), child_recorder)  # it must hold until stdin is closed
                    os._exit(0)
                announce(lease)
                stop, recorder = watch_stdin(), ProbeRecorder(file)
                while not stop.is_set():
                    recorder.probe(lease)
        else:
            hold(client.lock(name, ttl=ttl, keeper="process" if api == "keeper" else None), ProbeRecorder(file))


def spans(samples: list[Probe]) -> Iterator[tuple[int, int, int]]:
    """Return the spans in which each token definitely counted as held: start, end and token."""
    for token in dict.fromkeys(probe.token for probe in samples):
        # `before` is also the start of the last probe, so a lease reported as held was held throughout
        times = [probe.before for probe in samples if probe.token == token and probe.held]
        if times:
            yield min(times), max(times), token


if __name__ == "__main__":
    _, API, ENDPOINTS, NAME, TTL, FILE = sys.argv
    main(API, ENDPOINTS, NAME, float(TTL), FILE)
