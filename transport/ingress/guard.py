"""Watches the connections of a bound socket, and closes those that send too much (P10, P11).

ZeroMQ keeps the parts of a message until the last one arrives, however many there are, and does not report them. So
this regularly asks the kernel how many bytes each connection has received. While a connection is suspect, it also asks
ZeroMQ which connection each whole message came from. A connection that receives this much without a whole message is
not one of our clients. Nor is one that goes on sending whole messages while much of what it has sent waits to be read.

Only Linux provides these numbers. On other systems connections are counted, and none is closed.
"""

import array
import math
import os
import select
import struct
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from socket import AF_INET, IPPROTO_TCP, SHUT_RDWR, SO_LINGER, SOCK_STREAM, SOL_SOCKET
from socket import socket as KernelSocket  # noqa: N812 - it is a class, and `Socket` is ZeroMQ's
from typing import Any, Protocol, cast

import zmq

from ...core import limits
from ..security.handshakes import CRYPTOGRAPHIC, MISMATCH
from ..security.keys import Identity
from ..sockets import Port, Socket, arriving, end_monitor, monitor_port, read_events, read_rest, readable
from .admission import Admission
from .inspection import connections_at

if sys.platform == "linux":
    import fcntl
    import termios

CHECK_MS = 100
"""How often connections are checked. Everything that a fast sender sends in this time is kept in memory."""

CHECK_SUSPECT_MS = 5
"""The same while a suspect connection goes on sending."""

AHEAD_BYTES = 2 * 1024 * 1024
"""When a connection has sent this much since its port was last read empty, the node counts what it reads from it."""

PART_MEMORY = 64
"""What each part of a message takes in memory, besides its bytes."""

ENCRYPTED_BYTES = 33
"""What encryption adds to each part."""

CHECK_SHARE = 0.02
"""The share of one processor that checks may take. After a long check, the next one comes later."""

CHECK_SUSPECT_SHARE = 0.2
"""The same while a suspect connection goes on sending: in 10 ms it may fill ten megabytes of memory."""

CHECK_CONNECTIONS = 200
"""Connections with new data that one check covers, in about a millisecond. The others come next time."""

ROUND_CONNECTIONS = 3
"""Connections in each check whatever the kernel reports. It does not report new data of a peer that reads nothing of
what we send."""

TCP_INFO, TCP_INFO_BYTES, BYTES_RECEIVED = 11, 136, slice(128, 136)
"""The place of tcpi_bytes_received in struct tcp_info of linux/tcp.h, which has only ever grown at its end."""


HANDSHAKE_FAILED = "a connection ended before its handshake was over: it does not speak ZeroMQ, or it went away at once"

SHORT = "descriptors_short"
"""The counter for how many ports have too few file descriptors now."""


class Counters(Protocol):
    """Where a guard reports what it saw."""

    def count(self, name: str, times: int = 1) -> None:
        """Count an occurrence."""
        ...

    def warn(self, name: str, text: str) -> None:
        """Count an occurrence, and log it."""
        ...


@dataclass(slots=True)
class Connection:
    """The bytes received over a connection, and when they were first counted."""

    since: float
    received: int = 0
    whole: int = 0
    """How much had arrived with the last whole message, or when the connection became suspect."""
    judged_from: int | None = None
    """How many messages had been read from the port when too much had arrived without the end of one."""
    read: int = 0
    """How much of it was certainly read."""
    part_bytes: float = math.inf
    """The mean size of the parts of messages that were read from it lately, if they were counted."""
    sample: tuple[int, int] = (0, 0)
    """The bytes and the number of those that were read since the last check."""
    empties: int = 0
    """How often the port had been read empty at the last check."""
    ended: bool = False

    @property
    def unfinished(self) -> int:
        """Bytes that may belong to an unfinished message."""
        return self.received - self.whole

    @property
    def unread(self) -> int:
        """Bytes that may wait to be read."""
        return self.received - self.read

    @property
    def memory(self) -> float:
        """About how much memory they take."""
        return self.unread * (1 + PART_MEMORY / self.part_bytes)

    def count(self, parts: list[int]) -> None:
        """Note that parts of these sizes were read."""
        self.read += sum(parts)
        self.sample = self.sample[0] + sum(parts), self.sample[1] + len(parts)


class Guard:
    """Watches one bound socket. The thread that reads the socket owns this, except with `total_max`."""

    def __init__(self, socket: Socket, counters: Counters, *, total_max: int | None = None) -> None:
        """Watch `socket`.

        `total_max` limits the bytes of a connection in its whole life, in whatever messages. So it does not matter what
        was read, and the guard may belong to another thread than the socket: see `FeedGuard`.
        """
        self.socket = cast(Port, socket)
        self._counters = counters
        self._total_max = total_max
        self._monitor = monitor_port(socket)
        self._connections: dict[int, Connection] = {}
        self._suspects: dict[int, Connection] = {}
        self._ahead: dict[int, Connection] = {}  # they have sent much since the port was last read empty
        self._empties = 0
        self._messages = 0  # read while some connections were suspect
        self.looks = 0
        """How often the connections were checked: it stops growing when the reader stands still."""
        self._again: list[int] = []
        self._round: list[int] = []
        self._epoll: Any = select.epoll() if sys.platform == "linux" else None
        self._spare = os.dup(self._epoll.fileno()) if self._epoll is not None else -1
        self.number = self._port()
        """The number of the port."""
        self._admission = Admission(self.number, self.socket.listeners, peers_only=self.socket.peers_only)
        self._short = False
        self.sender: Identity | None = None
        """Whose key the message came with that `arriving` yielded last; None without keys."""
        self.address = ""
        """Where that message came from; "" without keys."""
        self._identify = self.socket.identify
        self._removals = self.socket.removals()

    @property
    def sources(self) -> list[Any]:
        """What to poll: one is readable when a connection has begun, ended, or sent something."""
        return [self._monitor] if self._epoll is None else [self._monitor, self._epoll]

    @property
    def connections(self) -> int:
        """How many connections are open, as far as known."""
        return len(self._connections)

    @property
    def suspects(self) -> int:
        """How many of them have sent much since their last whole message."""
        return len(self._suspects)

    def arriving(self) -> Iterator[list[bytes]]:
        """Yield the messages that have arrived, and note their connections while some are suspect."""
        checked = self._suspects or self._ahead or self._identify
        return self._arriving_checked() if checked else arriving(self.socket)

    def drained(self, count: int) -> bool:
        """Return whether `arriving` has certainly found the socket empty, if it has ended after so many messages."""
        return count < limits.RECEIVE_BURST and self._identify is None  # with keys, it also counts those that it drops

    def look(self) -> int:
        """Check all connections. Return after how many milliseconds to do so again.

        Do not call this while reading from `arriving`, which would not note the source of messages if a suspect is
        found now.
        """
        began = time.thread_time_ns()
        self.looks += 1
        if self._total_max is None and not readable(self.socket):
            self._empties += 1
            self._ahead.clear()
            if self._admission.held:
                self._admission.release()
        for event, value in read_events(self._monitor):
            if event == zmq.EVENT_ACCEPTED:
                self._open(value)
            elif event == zmq.EVENT_DISCONNECTED:
                self._forget(value)
            else:
                self._report_failure(event, value)
        for number in self._admission.look():
            self._refuse(number)
        if self._admission.short != self._short:
            self._short = self._admission.short
            self._counters.count(SHORT, 1 if self._short else -1)
        if self._total_max is not None and self.socket.removals() != self._removals:
            self._removals = self.socket.removals()
            for number in list(self._connections):  # readers send nothing that shows whose they are, and connect again
                self._refuse(number)
        urgent = self._admission.urgent
        for number in self._connections_to_check():
            urgent |= self._check(number)
        took_ms = (time.thread_time_ns() - began) / 1_000_000
        if urgent:
            return max(CHECK_SUSPECT_MS, int(took_ms / CHECK_SUSPECT_SHARE))
        return max(CHECK_MS, int(took_ms / CHECK_SHARE))

    def shut(self) -> None:
        """Close all connections, and admit none before the port is read again.

        Another thread calls this while the one that owns this stands still.
        """
        self._admission.hold()
        for _, connection in connections_at(self.number):
            with suppress(OSError):  # it has just ended by itself
                _reset(connection)
        self._counters.warn(
            "ports_shut", f"port {self.number} is closed: much has arrived there, and its role hangs. Is the disk slow?"
        )

    def close(self) -> None:
        """Stop watching. May be called twice."""
        end_monitor(self.socket, self._monitor)
        if self._spare >= 0:
            os.close(self._spare)
            self._epoll.close()
            self._spare = -1

    # --- reading -----------------------------------------------------------------------------------------------------

    def _arriving_checked(self) -> Iterator[list[bytes]]:
        for _ in range(limits.RECEIVE_BURST):
            try:
                first = self.socket.recv(zmq.NOBLOCK, copy=False)
            except zmq.Again:
                return
            ahead = None
            if self._suspects or self._ahead:
                source = _source(first)
                ahead = self._ahead.get(source)
                cleared = self._suspects.pop(source, None)
                if cleared is not None:
                    cleared.whole, cleared.judged_from = cleared.received, None
                self._messages += 1
            frames = read_rest(self.socket, first)
            if ahead is not None:
                ahead.count([self._bytes_on_the_wire(frame) for frame in frames[1:]])
            if self._identify is not None:
                self.sender = self._identify(str(first.get("User-Id")))
                self.address = str(first.get("Peer-Address")).removeprefix("::ffff:")
                if self.sender is None:
                    self._counters.warn("keys_removed", "a key was removed that is in use; its connection is closed")
                    self._refuse(_source(first))
                    continue
            yield frames

    def _bytes_on_the_wire(self, frame: bytes) -> int:
        size = len(frame) + (ENCRYPTED_BYTES if self._identify is not None else 0)
        return size + (2 if size < 256 else 9)

    # --- checking ----------------------------------------------------------------------------------------------------

    def _connections_to_check(self) -> list[int]:
        if self._epoll is None:
            return []
        if not self._round:
            self._round = list(self._connections)
        some, self._round = self._round[:ROUND_CONNECTIONS], self._round[ROUND_CONNECTIONS:]
        some += self._again
        self._again = []
        some += [number for number, _ in self._epoll.poll(0, CHECK_CONNECTIONS)]
        return list(dict.fromkeys(some))

    def _report_failure(self, event: int, detail: int) -> None:
        port = self.number
        if event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
            return  # `Authentication` has reported it, with the address
        if self._identify is not None and detail != CRYPTOGRAPHIC:
            # a client without a key may hang up before ZeroMQ has read that it has none
            self._counters.warn(
                "keys_missing", f"somebody tried to connect to port {port} without a key, or does not speak ZeroMQ"
            )
        elif detail == MISMATCH:
            self._counters.warn(
                "keys_unknown",
                f"somebody with a key tried to connect to port {port}, but this node runs without --keys",
            )
        elif detail == CRYPTOGRAPHIC:
            self._counters.warn(
                "keys_unknown",
                f"somebody tried to connect to port {port} who has another public key of the service than this node",
            )
        else:
            self._counters.warn("handshakes_failed", HANDSHAKE_FAILED)

    def _check(self, number: int) -> bool:
        """Ask how much a connection has received. Return whether it is suspect and goes on sending."""
        connection = self._connections.get(number)
        if connection is None or connection.ended:
            return False
        before = connection.received
        try:
            connection.received = _received(number)
        except OSError:
            self._forget(number)  # ZeroMQ has closed it, perhaps without an event
            return False
        if connection.empties != self._empties:
            connection.empties, connection.read = self._empties, before
        elif connection.unread > AHEAD_BYTES:
            self._ahead[number] = connection
            sampled, parts = connection.sample
            if parts:
                connection.part_bytes, connection.sample = sampled / parts, (0, 0)
        if self._total_max is not None:
            if connection.received > self._total_max:
                self._end(number, connection, "subscriptions_endless")
        elif connection.memory > limits.UNREAD_MEMORY_MAX:
            self._end_flood(number, connection)
        elif number not in self._suspects:
            if connection.unfinished > limits.UNSUSPECTED_BYTES_MAX:
                connection.whole, connection.since = connection.received, time.monotonic()
                self._suspects[number] = connection
                return True
        elif connection.unfinished > limits.UNFINISHED_BYTES_MAX:
            self._check_suspect(number, connection)
            return True
        else:
            return connection.received > before
        return False

    def _check_suspect(self, number: int, suspect: Connection) -> None:
        try:
            taken_in = suspect.unfinished - _unread(number)
        except OSError:
            return  # it has ended
        if taken_in > limits.UNFINISHED_BYTES_MAX and self._had_its_turn(suspect):
            self._end(number, suspect, "messages_endless")
        else:
            self._again.append(number)

    def _had_its_turn(self, suspect: Connection) -> bool:
        """Return whether a whole message of this connection would have been read by now.

        ZeroMQ reads one message from each connection in turn. Some that have ended may still have messages, too.
        """
        if suspect.judged_from is None:
            suspect.judged_from = self._messages
        turns = self._messages - suspect.judged_from
        return not readable(self.socket) or turns > 2 * len(self._connections) + limits.RECEIVE_BURST

    def _end(self, number: int, connection: Connection, name: str) -> None:
        peer = self._cut_off(number, connection)
        if peer is None:
            return
        host, port = peer
        if connection.unfinished < limits.HEARTBEAT_BYTES_S * (time.monotonic() - connection.since):
            self._counters.count("connections_renewed")
        else:
            what = "without the end of a message" if self._total_max is None else "of subscriptions"
            sent = f"{connection.unfinished} bytes {what}"
            self._counters.warn(
                name, f"{host.removeprefix('::ffff:')} port {port} has sent {sent}; the connection is closed"
            )

    def _end_flood(self, number: int, connection: Connection) -> None:
        peer = self._cut_off(number, connection)
        if peer is not None:
            self._admission.hold()  # it could connect again, and send as much again
            self._counters.warn(
                "connections_flooding",
                f"{peer[0].removeprefix('::ffff:')} port {peer[1]} has sent {connection.unread} bytes that are still "
                "to be read; the connection is closed",
            )

    def _refuse(self, number: int) -> None:
        connection = self._connections.get(number)
        if connection is not None and not connection.ended and self._cut_off(number, connection):
            self._counters.count("connections_refused")

    def _cut_off(self, number: int, connection: Connection) -> tuple[str, int] | None:
        """Close a connection. Return the address of its peer, None if it has ended by itself."""
        try:
            with self._copy_of(number) as own:
                if own.getsockname()[1] != self.number or bytes_received(own) < connection.received:
                    self._forget(number)
                    return None
                host, port = own.getpeername()[:2]
                _reset(own)
        except OSError:
            return None  # the monitor reports it
        connection.ended = True
        self._suspects.pop(number, None)
        self._ahead.pop(number, None)
        return host, port

    @contextmanager
    def _copy_of(self, number: int) -> Iterator[KernelSocket]:
        """Return a copy, since ZeroMQ may close the descriptor at any moment, and its number may go to another file.

        The copy replaces the spare descriptor, since no other may be free.
        """
        os.dup2(number, self._spare, inheritable=False)
        try:
            copy = KernelSocket(fileno=self._spare)
            try:
                yield copy
            finally:
                copy.detach()
        finally:
            os.dup2(self._epoll.fileno(), self._spare, inheritable=False)

    def _port(self) -> int:
        endpoint = self.socket.getsockopt(zmq.LAST_ENDPOINT)
        assert isinstance(endpoint, bytes)
        return int(endpoint.rstrip(b"\0").rpartition(b":")[2])

    # --- tracking connections ----------------------------------------------------------------------------------------

    def _open(self, number: int) -> None:
        self._forget(number)
        self._connections[number] = Connection(time.monotonic(), empties=self._empties)
        self._counters.count("connections_open")
        if self._epoll is None:
            return
        self._admission.accepted(number)
        try:
            # with EPOLLOUT, which lasts, new data is reported even if ZeroMQ has already read it
            self._epoll.register(number, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)
        except OSError:
            pass  # it has already ended; the monitor reports it next

    def _forget(self, number: int) -> None:
        if self._connections.pop(number, None) is not None:
            self._suspects.pop(number, None)
            self._ahead.pop(number, None)
            self._admission.ended(number)
            self._counters.count("connections_open", -1)
            self._counters.count("connections_ended")


def _reset(connection: KernelSocket) -> None:
    connection.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 0))  # or the peer would keep trying to send
    connection.shutdown(SHUT_RDWR)


def _received(number: int) -> int:
    """Return how many bytes have arrived over the connection with this descriptor, which still belongs to ZeroMQ."""
    borrowed = KernelSocket(AF_INET, SOCK_STREAM, 0, fileno=number)
    try:
        return bytes_received(borrowed)
    finally:
        borrowed.detach()


def _source(frame: zmq.Frame) -> int:
    """Return the descriptor that a frame came over, -1 if it is unknown, as for peers with ZMTP 1.0."""
    try:
        return int(frame.get(zmq.SRCFD))
    except zmq.ZMQError:
        return -1


def bytes_received(connection: KernelSocket) -> int:
    """Return how many bytes have arrived over a connection, also those that were read."""
    return int.from_bytes(connection.getsockopt(IPPROTO_TCP, TCP_INFO, TCP_INFO_BYTES)[BYTES_RECEIVED], sys.byteorder)


def _unread(number: int) -> int:
    """Return how many of its bytes ZeroMQ has not read yet."""
    size = array.array("i", [0])
    fcntl.ioctl(number, termios.FIONREAD, size)
    return size[0]
