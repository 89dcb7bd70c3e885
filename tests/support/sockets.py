"""Test peers for a node's sockets: a minimal gateway client, and a raw TCP peer that can send invalid ZMTP."""

import atexit
import secrets
import socket
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

import zmq

from lessor.core.wire.requests import StatusRequest, StatusResponse
from lessor.transport.packets import decode_packet, encode_packet
from lessor.transport.ports import ReservedPorts
from lessor.transport.sockets import Context, Socket, connect_dealer, receive, send

from .waiting import until

HOST = "127.0.0.1"


@contextmanager
def make_context() -> Iterator[Context]:
    """Yield a ZeroMQ context that closes its sockets on exit, discarding queued messages."""
    sockets: list[Any] = []

    class TrackingContext(zmq.Context[Socket]):
        def socket(self, *arguments: Any, **options: Any) -> Any:
            sockets.append(super().socket(*arguments, **options))
            return sockets[-1]

    context = TrackingContext(io_threads=1)
    try:
        yield context
    finally:
        context.destroy(linger=0)


def bind_encrypted(socket: Any, endpoint: str) -> Any:
    """Bind a socket as a CURVE server, so that it rejects peers without a key."""
    socket.setsockopt(zmq.CURVE_SERVER, 1)
    socket.setsockopt(zmq.CURVE_SECRETKEY, zmq.curve_keypair()[1])
    socket.bind(endpoint)
    return socket


_reserved: list[ReservedPorts] = []


@atexit.register
def _close_reservations() -> None:
    for ports in _reserved:
        ports.close()


def free_port() -> int:
    """Reserve a block of ports for one node, and return its base port."""
    return free_ports(1)[0]


def free_ports(count: int) -> list[int]:
    """Reserve port blocks for `count` nodes, and return their base ports."""
    _reserved.append(ReservedPorts(count, HOST))
    if len(_reserved) > 100:  # the oldest reservation is no longer needed
        _reserved.pop(0).close()
    return _reserved[-1].bases


def free_endpoints(count: int) -> dict[int, str]:
    """Return endpoints with free ports for a cluster on this machine."""
    return {node: f"tcp://{HOST}:{base}" for node, base in enumerate(free_ports(count), start=1)}


def is_free(port: int) -> bool:
    """Return whether a node could bind the port. Like ZeroMQ, ignore connections in TIME_WAIT."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
            probe.listen(1)
        except OSError:
            return False
    return True


class RawClient:
    """A minimal client of one gateway, without sessions or retries."""

    def __init__(self, context: Context, endpoint: str) -> None:
        self.socket = connect_dealer(context, endpoint)
        self.received: list[Any] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def send(self, *messages: Any) -> None:
        self.send_frames([encode_packet(messages)])

    def send_frames(self, frames: list[bytes]) -> None:
        """Send as soon as the socket is connected."""
        until(lambda: send(self.socket, frames), "the connection to a gateway", interval=0.005)

    def wait_for(self, predicate: Callable[[Any], bool], description: str, timeout: float = 60.0) -> Any:
        """Wait for a matching message, remove it from the buffer, and return it."""

        def poll() -> Any:
            self.socket.poll(20)
            for frames in receive(self.socket):
                self.received += decode_packet(frames[-1])
            return next((message for message in self.received if predicate(message)), None)

        match = until(poll, description, timeout=timeout, interval=0)
        self.received.remove(match)
        return match

    def request(self, message: Any, timeout: float = 60.0) -> Any:
        """Send a request and return its response."""
        self.send(message)
        return self.wait_for(
            lambda response: getattr(response, "number", None) == message.number, f"a response to {message}", timeout
        )

    def status(self) -> StatusResponse:
        response = self.request(StatusRequest(secrets.randbits(40)))
        assert isinstance(response, StatusResponse)
        return response


def fetch_status(endpoint: str) -> StatusResponse:
    with make_context() as context, RawClient(context, endpoint) as client:
        return client.status()


def counter(status: StatusResponse, name: str) -> int:
    """Return a counter of a node, or 0 if it does not exist yet."""
    return next((counter.value for counter in status.counters if counter.name == name), 0)


# --- raw ZMTP 3.0 (rfc.zeromq.org/spec/23) ---------------------------------------------------------------------------

GREETING = b"\xff" + bytes(8) + b"\x7f" + b"\x03\x00" + b"NULL".ljust(20, b"\0") + bytes(32)
"""Signature, version, mechanism, as-server flag, filler."""

MORE, LONG, COMMAND = 1, 2, 4


def zmtp_frame(body: bytes, *, more: bool = False) -> bytes:
    return (
        bytes([MORE * more, len(body)]) + body
        if len(body) < 256
        else bytes([MORE * more | LONG]) + struct.pack(">Q", len(body)) + body
    )


def zmtp_command(name: bytes, rest: bytes) -> bytes:
    body = bytes([len(name)]) + name + rest
    return bytes([COMMAND, len(body)]) + body


def zmtp_ready(kind: bytes) -> bytes:
    name = b"Socket-Type"
    return zmtp_command(b"READY", bytes([len(name)]) + name + struct.pack(">I", len(kind)) + kind)


BURST = zmtp_frame(b"x") * 1_500 + zmtp_command(b"PING", bytes(2))
"""Many messages followed by a heartbeat, small enough for ZeroMQ to fetch in one read."""


class RawPeer:
    """A TCP connection to one of a node's ports."""

    def __init__(self, port: int | socket.socket) -> None:
        """Connect to a port, or wrap an accepted connection."""
        self.socket = socket.create_connection((HOST, port), timeout=60) if isinstance(port, int) else port
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.socket.close()

    def abort(self) -> None:
        """Abort the connection with a TCP reset."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()

    def send(self, data: bytes) -> bool:
        """Send `data`; return False if the node has closed the connection."""
        try:
            self.socket.sendall(data)
        except OSError:
            return False
        return True

    def handshake(self, kind: bytes) -> Self:
        """Perform the ZMTP handshake as a socket of type `kind`."""
        self.socket.sendall(GREETING)
        self.read(len(GREETING))
        self.socket.sendall(zmtp_ready(kind))
        _, size = self.read(2)
        self.read(size)
        return self

    def read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            chunk = self.socket.recv(size - len(data))
            assert chunk, "the node closed the connection"
            data += chunk
        return data

    def is_drained(self, port: int) -> bool:
        """Return whether the process at this port has read everything, or has closed the connection."""
        local_port = f"{self.socket.getsockname()[1]:04X}"
        tables = "".join(Path("/proc/net", table).read_text(encoding="ascii") for table in ("tcp", "tcp6"))
        for line in tables.splitlines():
            _, local, remote, _, queues, *_ = line.split()
            if local.endswith(f":{port:04X}") and remote.endswith(f":{local_port}"):
                return queues.endswith(":00000000")
        return True

    def is_closed(self, timeout: float = 60.0) -> bool:
        """Return whether the node closes the connection within `timeout`. Incoming data is discarded."""
        deadline = time.monotonic() + timeout
        try:
            while (remaining := deadline - time.monotonic()) > 0:
                self.socket.settimeout(remaining)
                if not self.socket.recv(65_536):
                    return True
        except TimeoutError:
            return False
        except OSError:
            return True
        return False
