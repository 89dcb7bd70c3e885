"""Finding free ports quickly, without overlap, and outside the kernel's ephemeral range."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from lessor.core import limits
from lessor.transport import ports
from lessor.transport.ports import AddressInUse, ReservedPorts, free_base_port, get_ephemeral_range

HOST = "127.0.0.1"


def test_offered_ports_do_not_overlap_and_avoid_the_ephemeral_range() -> None:
    with closing(ReservedPorts(5)) as reserved:
        bases = reserved.bases
    assert all(later - earlier >= limits.PORTS_PER_NODE for earlier, later in pairwise(bases))
    low, high = get_ephemeral_range()
    assert not [base for base in bases if low <= base + limits.PORTS_PER_NODE - 1 and base <= high]


@pytest.fixture
def base(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """The only base port that can be offered in this test, which uses a private reservation namespace."""
    with closing(ReservedPorts(1)) as reserved:
        [base] = reserved.bases
        monkeypatch.setattr(ports, "RESERVATION", f"\0test-{os.getpid()}-{{}}")
        monkeypatch.setattr(ports, "LOWEST_PORT", base)
        monkeypatch.setattr(ports, "PORT_MAX", base + limits.PORTS_PER_NODE + 1)
        yield base


def test_a_base_is_not_offered_while_one_of_its_ports_is_taken(base: int) -> None:
    assert free_base_port() == base
    for offset in range(limits.PORTS_PER_NODE):
        with (
            socket.create_server((HOST, base + offset)),
            pytest.raises(AddressInUse, match="1 x 5 consecutive free ports"),
        ):
            free_base_port()
    with pytest.raises(AddressInUse):
        ReservedPorts(2)


RESERVE = r"""
import sys
from lessor.transport import ports
ports.RESERVATION, ports.LOWEST_PORT, ports.PORT_MAX = "\0" + sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
held = ports.ReservedPorts(1)
print(*held.bases, flush=True)
sys.stdin.read()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="port reservations need Linux")
def test_reserved_ports_are_not_offered_to_other_processes_until_the_owner_ends(base: int) -> None:
    """Otherwise two nodes could be offered the same ports, and the second would fail to bind."""
    args = [ports.RESERVATION.removeprefix("\0"), str(ports.LOWEST_PORT), str(ports.PORT_MAX)]
    command = [sys.executable, "-c", RESERVE, *args]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdin is not None
        assert other.stdout is not None
        assert int(other.stdout.readline()) == base
        with pytest.raises(AddressInUse):
            free_base_port()
        other.stdin.close()
    assert free_base_port() == base
    with closing(ReservedPorts(1)), pytest.raises(AddressInUse):
        free_base_port()
    assert free_base_port() == base


def test_the_kernels_range_is_read_once_and_only_offered_ports_are_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Looking up each candidate separately would add half a second to the start of a local cluster."""
    reads: list[Path] = []
    tried: list[int] = []
    read, is_free = Path.read_text, ports._is_free

    def spy_read_text(path: Path, encoding: str | None = None) -> str:
        reads.append(path)
        return read(path, encoding)

    def spy_is_free(host: str, port: int) -> bool:
        tried.append(port)
        return is_free(host, port)

    monkeypatch.setattr(Path, "read_text", spy_read_text)
    monkeypatch.setattr(ports, "_is_free", spy_is_free)
    ReservedPorts(3).close()
    assert reads == [ports.EPHEMERAL_RANGE_FILE]
    assert len(tried) < 20 * limits.PORTS_PER_NODE


def test_ports_are_found_even_if_the_kernels_range_is_unknown_or_covers_all(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    range_file = tmp_path / "range"
    monkeypatch.setattr(ports, "EPHEMERAL_RANGE_FILE", range_file)
    assert get_ephemeral_range() == ports.DEFAULT_EPHEMERAL_RANGE
    range_file.write_text("1024\t65535\n")
    with closing(ReservedPorts(2)) as reserved:
        assert len(reserved.bases) == 2
