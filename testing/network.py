"""A TCP proxy that carries all connections to the nodes of a test cluster, and can simulate partitions.

A single thread forwards bytes between the proxy's ports and the nodes behind them. Every ordered pair of nodes has its
own ports, as do the clients, so each direction between two parties can be blocked independently. Blocking neither drops
data nor closes connections, and as with packet loss, neither side is notified. The data is delivered once the direction
is unblocked, unless one side has closed the connection by then.
"""

import errno
import logging
import selectors
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from ..core.effects import Role
from ..core.errors import LessorError
from ..transport.ports import AddressInUse, reserve_base_port
from .launcher import HOST

log = logging.getLogger(__name__)

CLIENTS: Final = 0
"""The pseudo node ID that represents all clients."""

CLIENT_ROLES: Final = (Role.GATEWAY, Role.FEED)
PEER_ROLES: Final = (Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)

READ_BYTES: Final = 64 * 1024
BUFFER_BYTES: Final = 256 * 1024
"""The amount of data buffered for a slow receiver before the sender sees backpressure, as on a real network."""

BIND_ATTEMPTS: Final = 20
LINGER_RESET: Final = b"\x01\x00\x00\x00\x00\x00\x00\x00"
"""SO_LINGER with a zero timeout, which makes `close` reset the connection."""

Direction = tuple[int, int]
"""A source and a target, each a node ID or CLIENTS."""


def _can_stop_listening() -> bool:
    """Return whether a listener can refuse connections without giving up its port.

    macOS rejects `shutdown` on a listener, and lets connections to a socket that is merely bound time out. There, the
    proxy closes the listener instead, and keeps the port reserved so that no other cluster takes it.
    """
    return sys.platform == "linux"


class Network:
    """The proxy ports of a cluster and the thread that serves them."""

    def __init__(self, nodes: Iterable[int]) -> None:
        """Bind the ports, or raise AddressInUse. Each node is treated as down until `up` is called for it."""
        self._selector = selectors.DefaultSelector()
        self._blocked: set[Direction] = set()
        self._paused: set[int] = set()
        self._connections: set[ProxyConnection] = set()
        self._tasks: deque[_Task] = deque()
        self._closing = False
        nodes = list(nodes)
        self._base_ports: dict[Direction, int] = {}
        self._ports: list[ProxyPort] = []
        self._reservations = ExitStack()
        self._wake_sender, self._wake_receiver = socket.socketpair()
        try:
            for target in nodes:
                for source in (CLIENTS, *nodes):
                    if source != target:
                        self._bind_ports((source, target))
        except BaseException:
            self._release()
            raise
        self._wake_receiver.setblocking(False)
        self._selector.register(
            self._wake_receiver, selectors.EVENT_READ, lambda _: self._wake_receiver.recv(READ_BYTES)
        )
        self._thread = threading.Thread(target=self._run, name="lessor-network", daemon=True)
        self._thread.start()

    def endpoint(self, source: int, target: int) -> str:
        """Return the endpoint at which `source` reaches `target`."""
        return f"tcp://{HOST}:{self._base_ports[source, target]}"

    # --- faults ------------------------------------------------------------------------------------------------------

    def up(self, node: int, base: int) -> None:
        """Start forwarding connections to a node whose base port is `base`."""

        def task() -> None:
            for port in self._ports:
                if port.direction[1] == node:
                    port.open(base)

        self._run_task(task)

    def down(self, node: int) -> None:
        """Close all of a node's connections and refuse new ones, as if its process had exited."""

        def task() -> None:
            for port in self._ports:
                if port.direction[1] == node:
                    port.refuse()
            for connection in list(self._connections):
                if node in connection.direction:
                    connection.close()

        self._run_task(task)

    def pause(self, node: int) -> None:
        """Hold back all traffic to and from a node until `resume`."""
        self._update_faults(lambda: self._paused.add(node))

    def resume(self, node: int) -> None:
        self._update_faults(lambda: self._paused.discard(node))

    def block(self, directions: Iterable[Direction]) -> None:
        """Hold back all traffic in these directions until `heal`."""
        directions = list(directions)
        self._update_faults(lambda: self._blocked.update(directions))

    def heal(self, directions: Iterable[Direction] | None = None) -> None:
        """Unblock the given directions, or by default all of them."""
        healed = None if directions is None else list(directions)
        self._update_faults(self._blocked.clear if healed is None else lambda: self._blocked.difference_update(healed))

    def is_reachable(self, source: int, target: int) -> bool:
        """Return whether traffic from `source` currently reaches `target`."""
        return (source, target) not in self._blocked and not self._paused & {source, target}

    def close(self) -> None:
        """Close all connections and release the ports. Idempotent."""
        self._closing = True
        try:
            self._wake_sender.send(b"!")
        except OSError:
            return
        self._thread.join()

    # --- proxy thread ------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            while not self._closing:
                for key, mask in self._selector.select():
                    key.data(mask)
                while self._tasks:
                    self._tasks.popleft().run()
        finally:
            self._closing = True
            self._release()
            while self._tasks:
                self._tasks.popleft().done.set()

    def _run_task(self, function: Callable[[], None]) -> None:
        """Run a function on the proxy thread and wait for it to finish."""
        task = _Task(function)
        self._tasks.append(task)
        if self._closing:
            raise LessorError("the cluster is closed")
        self._wake_sender.send(b"!")
        task.done.wait()
        if task.error is not None:
            raise task.error

    def _update_faults(self, function: Callable[[], object]) -> None:
        def task() -> None:
            function()
            for connection in list(self._connections):
                connection.update()

        self._run_task(task)

    def _bind_ports(self, direction: Direction) -> None:
        roles = CLIENT_ROLES if direction[0] == CLIENTS else PEER_ROLES
        for _ in range(BIND_ATTEMPTS):
            ports: list[ProxyPort] = []
            with ExitStack() as reservation:
                base = reservation.enter_context(reserve_base_port(HOST))
                try:
                    for role in roles:
                        ports.append(ProxyPort(self._selector, direction, base + role, role, self._accept))  # noqa: PERF401 - closed below
                except OSError as error:
                    for port in ports:
                        port.close()
                    if error.errno != errno.EADDRINUSE:
                        raise
                    continue  # another process took one of the ports
                if not _can_stop_listening():
                    self._reservations.push(reservation.pop_all())
            self._ports += ports
            self._base_ports[direction] = base
            return
        raise AddressInUse(f"no free ports on {HOST} after {BIND_ATTEMPTS} attempts")

    def _accept(self, port: ProxyPort, accepted: socket.socket) -> None:
        connection = ProxyConnection(
            self._selector, port.direction, accepted, self.is_reachable, self._connections.discard
        )
        self._connections.add(connection)
        connection.connect((HOST, port.target_base + port.role))

    def _release(self) -> None:
        for connection in list(self._connections):
            connection.close()
        for port in self._ports:
            port.close()
        self._reservations.close()
        self._selector.close()
        self._wake_receiver.close()
        self._wake_sender.close()


class _Task:
    """A function call that another thread hands to the proxy thread."""

    def __init__(self, function: Callable[[], None]) -> None:
        self.function = function
        self.done = threading.Event()
        self.error: Exception | None = None

    def run(self) -> None:
        try:
            self.function()
        except Exception as error:  # noqa: BLE001 - re-raised in the calling thread
            self.error = error
        finally:
            self.done.set()


class ProxyPort:
    """A port that forwards to a node. While the node is down, the port refuses connections."""

    def __init__(
        self,
        selector: selectors.BaseSelector,
        direction: Direction,
        port: int,
        role: Role,
        on_accept: Callable[[ProxyPort, socket.socket], None],
    ) -> None:
        self.direction = direction
        self.role = role
        self.target_base = 0
        self._selector = selector
        self._on_accept = on_accept
        self._is_open = False
        self._port = port
        self._accept_failed = False
        self._socket = self._listen()
        try:
            self._stop_listening()
        except BaseException:
            self._socket.close()
            raise

    def open(self, target_base: int) -> None:
        """Accept connections on behalf of the node whose base port is `target_base`."""
        self.target_base = target_base
        if not self._is_open:
            if _can_stop_listening():
                self._set_reuse(True)
                self._socket.listen()
            else:
                self._socket = self._listen()
            self._selector.register(self._socket, selectors.EVENT_READ, self._accept)
            self._is_open = True

    def refuse(self) -> None:
        if self._is_open:
            self._unregister()
            self._stop_listening()

    def close(self) -> None:
        if self._is_open:
            self._unregister()
        self._socket.close()

    def _unregister(self) -> None:
        self._selector.unregister(self._socket)
        self._is_open = False

    def _listen(self) -> socket.socket:
        listener = socket.create_server((HOST, self._port))
        listener.setblocking(False)
        return listener

    def _stop_listening(self) -> None:
        if _can_stop_listening():
            # The socket stays bound after shutdown, and without SO_REUSEADDR no other socket can take its port.
            self._socket.shutdown(socket.SHUT_RDWR)
            self._set_reuse(False)
        else:
            self._socket.close()

    def _set_reuse(self, reuse: bool) -> None:  # noqa: FBT001 - private
        # Without SO_REUSEADDR, connections in TIME_WAIT would make `listen` fail.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuse)

    def _accept(self, _: int) -> None:
        try:
            with ExitStack() as on_error:
                self._on_accept(self, on_error.enter_context(self._socket.accept()[0]))
                on_error.pop_all()
        except BlockingIOError, ConnectionError:
            pass  # the peer has already disconnected
        except OSError as error:  # such as a lack of descriptors, which would otherwise look like a partition
            if not self._accept_failed:
                log.warning("the test cluster cannot forward connections to node %d: %s", self.direction[1], error)
            self._accept_failed = True
        else:
            self._accept_failed = False


@dataclass(slots=True, eq=False)
class Side:
    """One of the two sockets of a proxied connection, with its write buffer."""

    party: int
    """The ID of the node at the other end of the socket, or CLIENTS."""
    socket: socket.socket
    unsent: bytearray = field(default_factory=bytearray)
    connecting: bool = False
    eof: bool = False
    mask: int = 0


class ProxyConnection:
    """A proxied connection from a client or peer to a node. Forwards bytes between its two sockets."""

    def __init__(
        self,
        selector: selectors.BaseSelector,
        direction: Direction,
        accepted: socket.socket,
        is_reachable: Callable[[int, int], bool],
        on_close: Callable[[ProxyConnection], None],
    ) -> None:
        self.direction = direction
        self._selector = selector
        self._is_reachable = is_reachable
        self._on_close = on_close
        self._closed = False
        self.downstream = Side(direction[0], accepted)
        self.upstream = Side(direction[1], socket.socket(), connecting=True)
        for side in (self.downstream, self.upstream):
            side.socket.setblocking(False)

    def connect(self, address: tuple[str, int]) -> None:
        with self._closing_on_error():  # also ignores the BlockingIOError of a pending connect
            for side in (self.downstream, self.upstream):
                side.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # fails on macOS after a reset
            self.upstream.socket.connect(address)

    def update(self) -> None:
        """Update the selector's event masks based on which directions are blocked and how much data is buffered."""
        if not self._closed:
            for side, other in ((self.downstream, self.upstream), (self.upstream, self.downstream)):
                can_read = (
                    self._is_reachable(side.party, other.party) and not side.eof and len(other.unsent) < BUFFER_BYTES
                )
                can_write = side.connecting or (bool(side.unsent) and self._is_reachable(other.party, side.party))
                self._set_events(side, can_read * selectors.EVENT_READ | can_write * selectors.EVENT_WRITE)

    def close(self, *, reset: bool = False) -> None:
        """Close both sockets. With `reset`, send RST instead of FIN."""
        if not self._closed:
            self._closed = True
            for side in (self.downstream, self.upstream):
                self._set_events(side, 0)
                if reset:
                    with suppress(OSError):  # macOS, if the connection has already been reset
                        side.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
                side.socket.close()
            self._on_close(self)

    def _set_events(self, side: Side, mask: int) -> None:
        if mask == side.mask:
            return
        if not mask:
            self._selector.unregister(side.socket)
        elif not side.mask:
            self._selector.register(side.socket, mask, self._make_handler(side))
        else:
            self._selector.modify(side.socket, mask, self._make_handler(side))
        side.mask = mask

    def _make_handler(self, side: Side) -> Callable[[int], None]:
        def handle(mask: int) -> None:
            if not self._closed:
                with self._closing_on_error():
                    if mask & selectors.EVENT_WRITE:
                        self._write(side)
                    if mask & selectors.EVENT_READ:
                        self._read(side)

        return handle

    def _read(self, side: Side) -> None:
        other = self.upstream if side is self.downstream else self.downstream
        if not self._is_reachable(side.party, other.party):
            return
        data = side.socket.recv(READ_BYTES)
        other.unsent += data
        side.eof = not data
        if not other.connecting:
            self._write(other)

    def _write(self, side: Side) -> None:
        other = self.upstream if side is self.downstream else self.downstream
        if side.connecting:
            error = side.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if error:
                raise OSError(error, "cannot connect")
            side.connecting = False
        if side.unsent and self._is_reachable(other.party, side.party):
            del side.unsent[: side.socket.send(side.unsent)]

    @contextmanager
    def _closing_on_error(self) -> Iterator[None]:
        """Reset the connection on error. Close it once one side has reached EOF and its data has been forwarded."""
        try:
            yield
        except BlockingIOError:
            pass
        except OSError:
            self.close(reset=True)
            return
        if any(
            side.eof and not other.unsent
            for side, other in ((self.downstream, self.upstream), (self.upstream, self.downstream))
        ):
            self.close()
        else:
            self.update()
