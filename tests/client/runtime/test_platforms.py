"""Both clients work without the features that macOS lacks, simulated on Linux."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from lessor.actors.embedded import Embedded
from lessor.transport import waker

PROGRAM = Path(__file__).parent / "programs" / "platforms.py"


@pytest.mark.deep
def test_both_clients_work(node: Embedded) -> None:
    endpoints = node.endpoints.replace("127.0.0.1", "localhost")
    done = subprocess.run(
        [sys.executable, "-W", "error", PROGRAM],
        env=os.environ | {"LESSOR_ENDPOINTS": endpoints},
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert [line for line in done.stderr.splitlines() if "terminating this process" not in line] == []
    assert done.stdout.splitlines() == ["asyncio", "blocking", "keeper", "terminate"]
    assert done.returncode == -signal.SIGKILL


def test_the_waker_for_windows_never_blocks_and_closes_its_sockets() -> None:
    pair = waker._SocketPair()
    pair.clear()
    assert select.select([pair], [], [], 0)[0] == []
    for _ in range(10_000):
        pair.wake()
    assert select.select([pair], [], [], 0)[0] == [pair]
    for _ in range(3):
        pair.clear()
    assert select.select([pair], [], [], 0)[0] == []
    descriptor = pair.fileno()
    pair.close()
    pair.wake()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)
