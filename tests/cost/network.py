"""ZeroMQ's sockets on the virtual machine: a network without losses, on which every message takes equally long."""

import struct
from collections import defaultdict, deque
from functools import partial
from typing import Any, NamedTuple

import zmq
import zmq.backend

from .machine import Descriptor, Poller, machine

_IN, _OUT, _MORE = int(zmq.POLLIN), int(zmq.POLLOUT), int(zmq.SNDMORE)


class Network:
    def __init__(self) -> None:
        self.latency_s = 0.001
        self.ports: dict[str, Socket] = {}
        self.dialers: defaultdict[str, list[Socket]] = defaultdict(list)

    def install(self) -> None:
        """Replace pyzmq's classes. Call this before lessor is imported, so that its sockets derive from these."""
        vars(zmq).update(Socket=Socket, Context=Context, Poller=Poller)
        vars(zmq.backend).update(Socket=Socket)


class Frame(NamedTuple):
    bytes: bytes
    more: bool

    def get(self, option: int) -> int:
        assert option == zmq.SRCFD
        return -1  # the connection has no descriptor


class Socket(Descriptor):
    """As in ZeroMQ, the descriptor signals arrivals, and any use of the socket resets it."""

    def __init__(self, context: "Context", kind: int) -> None:
        super().__init__()
        self.context = context
        self.closed = False
        self._kind = kind
        self._arrived: deque[Frame] = deque()
        self._unsent: list[bytes] = []
        self._port: Socket | None = None
        self._identity = b""
        self._dealers: dict[bytes, Socket] = {}
        self._monitor: Socket | None = None

    def __class_getitem__(cls, _: object) -> type:
        return cls

    def setsockopt(self, option: int, value: object) -> None:
        """Ignore the option."""

    def getsockopt(self, option: int) -> Any:
        if option == zmq.LAST_ENDPOINT:
            return b"inproc://"  # not TCP, so nobody asks the kernel about connections
        assert option == zmq.EVENTS
        self.clear()
        return (_IN if self._arrived else 0) | (_OUT if self._port or self._dealers else 0)

    get = getsockopt

    def get_monitor_socket(self, _events: int, _address: str) -> "Socket":
        self._monitor = Socket(self.context, zmq.PAIR)
        return self._monitor

    def disable_monitor(self) -> None:
        self._monitor = None

    def bind(self, endpoint: str) -> None:
        network.ports[endpoint] = self
        for dealer in network.dialers.pop(endpoint, ()):
            dealer.connect(endpoint)

    def connect(self, endpoint: str) -> None:
        if endpoint in network.ports:
            machine.call_later(network.latency_s, partial(self._shake_hands, network.ports[endpoint]))
        else:
            network.dialers[endpoint].append(self)

    def _shake_hands(self, port: "Socket") -> None:
        self._port, self._identity = port, struct.pack(">xI", len(port._dealers))
        port._dealers[self._identity] = self
        if self._monitor is not None:
            self._monitor._arrive([struct.pack("=hi", zmq.EVENT_HANDSHAKE_SUCCEEDED, 0), b""])

    def send(self, frame: bytes, flags: int = 0) -> None:
        self.clear()
        if self._kind == zmq.DEALER and self._port is None:
            raise zmq.Again
        self._unsent.append(frame)
        if not flags & _MORE:
            frames, self._unsent = self._unsent, []
            if self._port is None:
                arrive = partial(self._dealers[frames[0]]._arrive, frames[1:])
            else:
                arrive = partial(self._port._arrive, [self._identity, *frames])
            machine.call_later(network.latency_s, arrive)

    def _arrive(self, frames: list[bytes]) -> None:
        self._arrived.extend(Frame(frame, number < len(frames)) for number, frame in enumerate(frames, 1))
        self.signal()

    def recv(self, _flags: int = 0, *, copy: bool = True) -> Any:
        self.clear()
        if not self._arrived:
            raise zmq.Again
        frame = self._arrived.popleft()
        return frame.bytes if copy else frame

    def recv_multipart(self, flags: int = 0, *, copy: bool = True) -> list[Any]:
        frames = [self.recv(flags, copy=False)]
        while frames[-1].more:
            frames.append(self.recv(flags, copy=False))
        return [frame.bytes for frame in frames] if copy else frames

    def close(self, _linger: int | None = None) -> None:
        self.closed = True


class Context:
    def __class_getitem__(cls, _: object) -> type:
        return cls

    def socket(self, kind: int, socket_class: type[Socket] = Socket) -> Socket:
        return socket_class(self, kind)

    def destroy(self, _linger: int | None = None) -> None:
        """Do nothing. A node that fails to start calls this."""


network = Network()
