"""Holds a lease and repeatedly records whether it considers it held; run by tests/system/test_belief.

    believer.py API ENDPOINTS NAME TTL FILE

It reports on stdout what happens to the lease, and ends when stdin does. It records what it saw in FILE: see `Look`.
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
from lessor.transport.clock import passed_ns

FORMAT: Final = struct.Struct("<qqqqb?")
QUIET_NS: Final = 500_000
"""Minimum interval between equal records: nearly a million looks per second are too many to keep."""

INHERITED_LOOKS: Final = 200

SESSION_TIMEOUT: Final = 60
"""Long enough that the ttl ends the lease, not the session."""


@dataclass(frozen=True, slots=True)
class Look:
    """One look at a lease: when it started and ended (`now_ns`), and the result.

    `until`: the earliest end of the time in `remaining()`. `kind`: the question, as its index in `ASKS`.
    """

    before: int
    after: int
    token: int
    until: int
    kind: int
    said: bool


def looks(path: Path) -> list[Look]:
    """Return the looks recorded so far."""
    data = path.read_bytes() if path.exists() else b""
    return [Look(*fields) for fields in FORMAT.iter_unpack(data[: len(data) // FORMAT.size * FORMAT.size])]


def passes_check(lease: Any) -> bool:
    """Ask with `check()`."""
    try:
        lease.check()
    except lessor.LeaseLost:
        return False
    return True


ASKS: Final[tuple[Callable[[Any], float], ...]] = (
    lambda lease: lease.remaining(),
    lambda lease: lease.held,
    passes_check,
    lambda lease: lease.state in (lessor.LeaseState.HELD, lessor.LeaseState.JEOPARDY),
)
"""Every way to ask a lease whether it is held."""


def now_ns() -> int:
    """Return the time on the clock shared by all processes of this machine."""
    return passed_ns()


class LookRecorder:
    """Looks at a lease and records the result without buffering, so that a killed process loses nothing."""

    def __init__(self, path: str) -> None:
        """Append to the file."""
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._written = [0] * len(ASKS)
        self._said = [False] * len(ASKS)

    def look(self, lease: Any) -> None:
        """Ask in every way. Record each change, and the first result after a pause."""
        told = b""
        for kind, ask in enumerate(ASKS):
            before = now_ns()
            answer = ask(lease)
            after = now_ns()
            said = answer > 0
            if said != self._said[kind] or before - self._written[kind] > QUIET_NS:
                until = before + int(answer * 1e9) if kind == 0 and said else 0
                told += FORMAT.pack(before, after, lease.token, until, kind, said)
                self._said[kind], self._written[kind] = said, before
        if told:  # only now: writing lets other threads run, which could notice a loss first
            os.write(self._file, told)


def tell(*words: object) -> None:
    """Print one line at once."""
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def ending() -> threading.Event:
    """Return an event that is set when stdin ends."""
    over = threading.Event()

    def wait() -> None:
        while os.read(0, 1024):
            pass
        over.set()

    threading.Thread(target=wait, daemon=True).start()
    return over


def announce(lease: Any) -> None:
    """Print since when it is held, its token, this process and the keeper's process."""
    keeper = lease._keeper
    if keeper is not None:
        while not keeper._shared[0] and lease.held:
            pass  # it has not renewed yet
    tell("held", now_ns(), lease.token, os.getpid(), *([keeper.pid] if keeper is not None else []))


def hold(lock: Any, book: LookRecorder) -> None:
    """Hold the lease in a thread."""
    over = ending()
    try:
        with lock as lease:
            announce(lease)
            while not over.is_set():
                book.look(lease)
    except lessor.LeaseLost as lost:
        tell("lost", lost)
    else:
        tell("released")


async def hold_in_a_task(endpoints: str, name: str, ttl: float, book: LookRecorder) -> None:
    """Hold the lease in a task, which lets the event loop run between looks."""
    over = ending()
    async with lessor.aio.connect(endpoints, session_timeout=SESSION_TIMEOUT) as client:
        try:
            async with client.lock(name, ttl) as lease:
                announce(lease)
                while not over.is_set():
                    book.look(lease)
                    await asyncio.sleep(0)
        except lessor.LeaseLost as lost:
            tell("lost", lost)
        else:
            tell("released")


def in_a_fork(work: Callable[[], None]) -> None:
    """Run it in a child process and wait for its end."""
    pid = os.fork()
    if pid == 0:
        work()
        os._exit(0)
    os.waitpid(pid, 0)


def main(api: str, endpoints: str, name: str, ttl: float, file: str) -> None:
    """Hold the lease with this client."""
    sys.setswitchinterval(0.05)  # the looking thread continues before one that could tell it of a loss
    if api == "asyncio":
        asyncio.run(hold_in_a_task(endpoints, name, ttl, LookRecorder(file)))
        return
    with lessor.connect(endpoints, session_timeout=SESSION_TIMEOUT) as client:
        if api == "forked":  # the client is in use when the process forks
            with client.lock(f"{name} of the parent"):
                in_a_fork(lambda: hold(client.lock(name, ttl), LookRecorder(file)))
        elif api == "forks":
            with client.lock(name, ttl) as lease:
                if os.fork() == 0:
                    # the child looks at its parent's lease, then waits for its own
                    theirs = LookRecorder(file + ".child")
                    for _ in range(INHERITED_LOOKS):
                        theirs.look(lease)
                    hold(client.lock(name, 60), theirs)  # it must hold until it is told to end
                    os._exit(0)
                announce(lease)
                over, book = ending(), LookRecorder(file)
                while not over.is_set():
                    book.look(lease)
        else:
            hold(client.lock(name, ttl, keeper="process" if api == "keeper" else None), LookRecorder(file))


def spans(seen: list[Look]) -> Iterator[tuple[int, int, int]]:
    """Return the spans in which each token definitely counted as held: start, end and token."""
    for token in dict.fromkeys(look.token for look in seen):
        # `before` is also the start of the last look: what it reported as held was held all the time
        times = [look.before for look in seen if look.token == token and look.said]
        if times:
            yield min(times), max(times), token


if __name__ == "__main__":
    _, API, ENDPOINTS, NAME, TTL, FILE = sys.argv
    main(API, ENDPOINTS, NAME, float(TTL), FILE)
