"""When file descriptors run low, existing connections are kept, and new ones are served briefly and closed."""

import contextlib
import os
import resource
import socket as socketlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from lessor.platforms.fd_limits import (
    NoDescriptors,
    get_fd_limit,
    get_lowest_free_fd,
    raise_fd_limit,
    require_descriptors,
)
from lessor.transport.ingress import admission
from lessor.transport.ingress.admission import AdmissionControl
from lessor.transport.sockets import Context

from ..support.platforms import needs_linux
from ..support.sockets import HOST, zmtp_frame
from ..support.waiting import until
from .guards import GuardedPort

pytestmark = needs_linux("socket introspection")

AMPLE, SHORT, NOTHING = 1 << 20, 10_000, 5_000
"""Descriptor limits, given a reserve of 10,000.

With SHORT, every descriptor is within the reserve; with NOTHING, within its second half.
"""


@pytest.fixture
def limits(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The process's descriptor limit. Tests change it by appending."""
    limits = [AMPLE]
    monkeypatch.setattr(admission, "get_fd_limit", lambda: limits[-1])
    monkeypatch.setattr(AdmissionControl, "reserve_size", 10_000)
    return limits


@pytest.fixture
def port(context: Context, endpoint: str) -> Iterator[GuardedPort]:
    port = GuardedPort(context, endpoint)
    yield port
    port.guard.close()


@pytest.mark.slow
def test_a_temporary_connection_is_served_and_closed_and_others_stay(port: GuardedPort, limits: list[int]) -> None:
    with port.peer() as early:
        limits.append(SHORT)
        with port.peer() as late:
            late.send(zmtp_frame(b"how are you"))
            assert until(port.turn, "the request", interval=0.002)[0][1:] == [b"how are you"]
            assert port.counts["descriptors_short"] == 1
            until(
                lambda: port.turn() is not None and port.counts["connections_refused"],
                "the connection to be closed",
                interval=0.002,
            )
            assert late.is_closed()
        early.send(zmtp_frame(b"still here"))
        assert until(port.turn, "the first peer's message", interval=0.002)[0][1:] == [b"still here"]


@pytest.mark.slow
def test_the_end_of_the_descriptor_shortage_is_logged(
    port: GuardedPort, limits: list[int], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(admission, "RECOVERY_S", 0.1)
    limits.append(SHORT)
    with port.peer():
        until(
            lambda: port.turn() is not None and port.counts["connections_refused"],
            "the connection to be closed",
            interval=0.002,
        )
    assert "file descriptors are running out" in caplog.text
    assert "enough" not in caplog.text
    limits.append(AMPLE)
    until(lambda: port.turn() is not None and "descriptors are available" in caplog.text, "the recovery to be logged")
    assert port.counts["descriptors_short"] == 0


def can_connect(port: GuardedPort) -> bool:
    with socketlib.socket() as probe:
        probe.settimeout(0.2)
        try:
            probe.connect((HOST, port.number))
        except TimeoutError:
            return False
    return True


@pytest.mark.slow
def test_without_free_descriptors_new_connections_are_dropped_until_some_are_free(
    port: GuardedPort, limits: list[int]
) -> None:
    limits.append(NOTHING)
    with port.peer():
        until(lambda: port.turn() is not None and port.guard._admission._blocked, "admission to close")
        assert not can_connect(port)
    limits.append(AMPLE)
    until(lambda: port.turn() is not None and not port.guard._admission._blocked, "admission to reopen")
    with port.peer() as peer:
        peer.send(zmtp_frame(b"at last"))
        assert until(port.turn, "the request", interval=0.002)[0][1:] == [b"at last"]


@pytest.mark.slow
def test_a_temporary_connection_is_closed_even_without_free_descriptors(port: GuardedPort, limits: list[int]) -> None:
    limits.append(SHORT)
    with port.peer() as late:
        descriptors: list[int] = []
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        highest = max(int(number.name) for number in Path("/proc/self/fd").iterdir())
        resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 1, hard))
        try:
            with contextlib.suppress(OSError):
                while True:
                    descriptors.append(os.dup(0))
            until(
                lambda: port.turn() is not None and port.counts["connections_refused"],
                "the connection to be closed",
                interval=0.002,
            )
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            for descriptor in descriptors:
                os.close(descriptor)
        assert late.is_closed()


@pytest.mark.parametrize(("free_from", "closed"), [(SHORT - 1, []), (SHORT, [7])])
def test_temporary_connections_are_closed_sooner_while_no_descriptor_is_free(
    free_from: int, closed: list[int], limits: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """ZeroMQ spins for as long as it cannot accept a connection that the kernel has queued."""
    times = [0.0]
    monkeypatch.setattr(admission, "time", SimpleNamespace(monotonic=lambda: times[-1]))
    monkeypatch.setattr(admission, "get_lowest_free_fd", lambda: free_from)
    limits.append(SHORT)
    port = AdmissionControl(7411, (), peers_only=False)
    port.on_accept(7)
    assert port.poll() == []
    times.append(0.1)
    assert port.poll() == closed


# --- the process limit -----------------------------------------------------------------------------------------------


def run_with_limits(lines: str, soft: int, hard: int) -> str:
    """Run Python code in a process with the given descriptor limits, and return its output."""
    prelude = f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard}))\n"
    prelude += "from lessor.platforms.fd_limits import *\nfrom lessor.transport import sockets\n"
    return subprocess.check_output([sys.executable, "-c", prelude + lines], text=True, timeout=120).strip()


def test_the_descriptor_limit_is_raised_as_far_as_possible() -> None:
    assert (
        run_with_limits("print(get_fd_limit(), raise_fd_limit(), get_fd_limit(), raise_fd_limit())", 200, 300)
        == "200 300 300 300"
    )


@pytest.mark.slow
def test_zeromq_is_not_used_when_it_would_abort_the_process() -> None:
    """It aborts if its threads get no descriptors."""
    lines = """
import os
taken = []
try:
    while True: taken.append(os.dup(0))
except OSError: pass
refused = 0
while True:
    try: context = sockets.make_context()
    except NoDescriptors: refused += 1
    else: break
    os.close(taken.pop())
while True:
    try: sockets.connect_monitored_dealer(context, "tcp://127.0.0.1:1")
    except NoDescriptors as error: print(refused, error); break
"""
    refused, message = run_with_limits(lines, 100, 100).split(maxsplit=1)
    assert int(refused) >= 10
    assert "no file descriptors left" in message


def test_checking_for_free_descriptors_leaves_none_open() -> None:
    before = get_lowest_free_fd()
    require_descriptors(10)
    with pytest.raises(NoDescriptors, match="ulimit"):
        require_descriptors(get_fd_limit() + 1)
    assert get_lowest_free_fd() == before
    assert raise_fd_limit() >= before
