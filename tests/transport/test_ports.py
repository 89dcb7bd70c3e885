"""Finding free ports quickly, without overlap, and outside the kernel's ephemeral range."""

import asyncio
import errno
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest

import lessor
from lessor.actors.node import Node
from lessor.core import limits
from lessor.testing import Cluster
from lessor.testing.network import ProxyPort
from lessor.transport import ports
from lessor.transport.ports import AddressInUse, ReservedPorts, get_ephemeral_range, reserve_base_port

from ..support.isolation import release_ports_at_once
from ..support.platforms import needs_linux

HOST = "127.0.0.1"


@pytest.fixture(autouse=True)
def real_reservations(monkeypatch: pytest.MonkeyPatch) -> None:
    release_ports_at_once(monkeypatch)


def free_base_port() -> int:
    with reserve_base_port() as base:
        return base


def test_offered_ports_do_not_overlap_and_avoid_the_ephemeral_range() -> None:
    with closing(ReservedPorts(5)) as reserved:
        bases = reserved.bases
    assert all(later - earlier >= limits.PORTS_PER_NODE for earlier, later in pairwise(bases))
    low, high = get_ephemeral_range()
    assert not [base for base in bases if low <= base + limits.PORTS_PER_NODE - 1 and base <= high]


@pytest.fixture
def base(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """The only base port that can be offered in this test, whose own reservations use the next UDP port."""
    with closing(ReservedPorts(1)) as reserved:
        [base] = reserved.bases
        reserve = ports._reserve
        monkeypatch.setattr(ports, "_reserve", lambda port: reserve(port + 1))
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
ports.LOWEST_PORT, ports.PORT_MAX = int(sys.argv[1]), int(sys.argv[2])
reserve = ports._reserve
ports._reserve = lambda port: reserve(port + 1)
held = ports.ReservedPorts(1)
print(*held.bases, flush=True)
sys.stdin.read()
"""


def test_reserved_ports_are_not_offered_to_other_processes_until_the_owner_ends(base: int) -> None:
    """Otherwise two nodes could be offered the same ports, and the second would fail to bind."""
    args = [str(ports.LOWEST_PORT), str(ports.PORT_MAX)]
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
    read, is_free = Path.read_bytes, ports._is_free

    def spy_read_bytes(path: Path) -> bytes:
        reads.append(path)
        return read(path)

    def spy_is_free(host: str, port: int) -> bool:
        tried.append(port)
        return is_free(host, port)

    monkeypatch.setattr(Path, "read_bytes", spy_read_bytes)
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


def test_a_base_is_not_offered_if_its_previous_owner_binds_it_at_the_last_moment(
    base: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    reserve = ports._reserve
    with ExitStack() as stack:

        def bind_then_reserve(port: int) -> socket.socket | None:
            stack.enter_context(socket.create_server((HOST, port)))
            return reserve(port)

        monkeypatch.setattr(ports, "_reserve", bind_then_reserve)
        with pytest.raises(AddressInUse):
            ReservedPorts(1)
    monkeypatch.setattr(ports, "_reserve", reserve)
    assert free_base_port() == base, "the rejected base must not stay reserved"


@pytest.mark.slow
@needs_linux("a proxy that keeps its ports without reservations")
@pytest.mark.parametrize(
    ("start", "binder", "method"),
    [
        (lessor.embedded, Node, "_bind"),
        (partial(Cluster, 1), Node, "_bind"),
        (partial(Cluster, 1), ProxyPort, "__init__"),
    ],
    ids=["embedded", "cluster", "proxy"],
)
def test_ports_stay_reserved_until_they_are_bound(start, binder, method, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise another process could reserve them in between, and then fail to bind them."""
    reserve, bind = ports._reserve, getattr(binder, method)
    reservations: list[socket.socket] = []
    was_reserved: list[bool] = []

    def spy_reserve(port: int) -> socket.socket | None:
        if (reservation := reserve(port)) is not None:
            reservations.append(reservation)
        return reservation

    def spy_bind(*arguments):
        was_reserved.append(reservations[-1].fileno() >= 0)
        return bind(*arguments)

    monkeypatch.setattr(ports, "_reserve", spy_reserve)
    monkeypatch.setattr(binder, method, spy_bind)
    with start():
        assert set(was_reserved) == {True}
        assert {reservation.fileno() for reservation in reservations} == {-1}, "they are released once bound"


@pytest.mark.parametrize("free_descriptors", [0, 1])
def test_a_descriptor_shortage_is_reported_as_such_and_leaves_nothing_reserved(
    base: int, free_descriptors: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: list[socket.socket] = []
    real_socket = socket.socket

    def open_socket(*arguments):
        if len(opened) == free_descriptors:
            raise OSError(errno.EMFILE, "Too many open files")
        opened.append(real_socket(*arguments))
        return opened[-1]

    with monkeypatch.context() as patch:
        patch.setattr(socket, "socket", open_socket)
        with pytest.raises(OSError, match="Too many open files"):
            ReservedPorts(1)
    assert free_base_port() == base


def accepts(listener: socket.socket, address: str) -> bool:
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as client:
        return client.connect_ex((address, listener.getsockname()[1])) == 0


@pytest.mark.skipif(not ports.is_local_address("::1", default=False), reason="this machine has no IPv6")
@pytest.mark.parametrize(
    ("host", "reached"), [("*", [HOST, "::1"]), ("0.0.0.0", [HOST]), ("::", ["::1"]), ("[::]", ["::1"])]
)
def test_only_the_asterisk_listens_in_both_address_families(host: str, reached: list[str]) -> None:
    with ports.listen(ports.parse_host(host), 0, "") as listener:
        assert [address for address in (HOST, "::1") if accepts(listener, address)] == reached


def test_the_asterisk_means_ipv4_on_a_system_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "has_ipv6", False)
    with ports.listen("*", 0, "") as listener:
        assert (listener.family, accepts(listener, HOST)) == (socket.AF_INET, True)


def test_the_connections_of_a_listener_send_without_delay() -> None:
    """This uses asyncio's own loop, because uvloop turns off Nagle's algorithm by itself."""

    async def accept(listener: socket.socket) -> int:
        writers = asyncio.Queue[asyncio.StreamWriter]()
        async with await asyncio.start_server(lambda _, writer: writers.put_nowait(writer), sock=listener):
            with socket.create_connection((HOST, listener.getsockname()[1])), closing(await writers.get()) as writer:
                return writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    assert asyncio.run(accept(ports.listen(HOST, 0, "")))
