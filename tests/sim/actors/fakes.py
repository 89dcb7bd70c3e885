"""Fakes for the nondeterministic layers below the production actors: ZeroMQ, scheduling, clocks and randomness.

The actors, their inbox, the links, the socket options and the codec are production code. The fakes replace
`zmq.Socket`, the loop that runs the actors (through Pykka's documented extension points), and the modules `time`,
`random` and `secrets`.
"""

import logging
import random
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast
from unittest import mock

import pykka
import zmq

from lessor.actors import acceptor as acceptor_module
from lessor.actors import gateway as gateway_module
from lessor.actors import learner as learner_module
from lessor.actors import node as node_module
from lessor.actors.base import RoleActor
from lessor.actors.inbox import Envelope, Inbox, Reader
from lessor.core.effects import Role
from lessor.core.endpoints import parse
from lessor.platforms import clock as clock_module
from lessor.storage import directory as directory_module
from lessor.transport import sockets as sockets_module

if TYPE_CHECKING:
    from .world import ShellNode, ShellWorld

BASE_PORT = 7411
OUT, IN = int(zmq.POLLOUT), int(zmq.POLLIN | zmq.POLLOUT)
MAX_STOP_TURNS = 10_000
"""An actor must stop within this many turns of being asked to."""


# --- ZeroMQ ----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class SimFrame:
    """A frame of a message, and whether another one follows."""

    bytes: bytes
    more: bool

    def get(self, option: int) -> int:
        assert option == zmq.SRCFD
        return -1  # the connection has no descriptor


class SimSocket:
    """The subset of `zmq.Socket` that lessor uses, on top of the simulated network."""

    on_unroutable: Callable[[bytes], None]  # of the gateway's port

    def __init__(self, node: "ShellNode", kind: int) -> None:
        self.node = node
        self.kind = kind
        self.arrived: deque[list[bytes]] = deque()
        self.frames: list[bytes] = []  # of the message being sent
        self.address: tuple[int, Role] | None = None  # its own address, or that of its peer
        self.inbox: SimInbox | None = None
        self.monitor: SimSocket | None = None
        self.closed = False
        self.listeners = ()
        self.peers_only = True
        self.identify = None  # it has no keys

    def setsockopt(self, option: int, value: Any) -> None:
        """Accept an option; tests/transport tests that ZeroMQ applies it."""

    def get(self, option: int) -> int:
        """Return whether there is something to read."""
        assert option == zmq.EVENTS
        return IN if self.arrived else OUT

    def bind(self, endpoint: str) -> None:
        self.address = _parse_address(endpoint)
        self.node.ports[self.address[1]] = self
        if self.kind == zmq.XPUB:
            self.arrived.append([b"\x01"])  # a subscriber of the whole feed

    def connect(self, endpoint: str) -> None:
        self.address = _parse_address(endpoint)
        self.node.dealers.append(self)

    connect_endpoint = connect

    def getsockopt(self, option: int) -> bytes:
        assert option == zmq.LAST_ENDPOINT
        assert self.address is not None
        return b"tcp://n%d:%d\0" % (self.address[0], BASE_PORT + self.address[1])

    def get_monitor_socket(self, events: int, address: str) -> "SimSocket":
        """Return a socket with the events of this one."""
        self.monitor = SimSocket(self.node, zmq.PAIR)
        return self.monitor

    def read_monitor(self, monitor: Any) -> list[tuple[int, str]]:
        """Return the monitor's events. None has a refusal reason, since simulated handshakes never fail."""
        return [(event, "") for event, _ in sockets_module.read_events(monitor)]

    def disable_monitor(self) -> None:
        self.monitor = None

    def recv(self, flags: int = 0, *, copy: bool) -> "SimFrame":
        """Return the next frame of the first arrived message."""
        assert not copy
        if not self.arrived:
            raise zmq.Again
        frames = self.arrived[0]
        frame = SimFrame(frames.pop(0), bool(frames))
        if not frames:
            self.arrived.popleft()
        return frame

    def recv_multipart(self, flags: int = 0, *, copy: bool = True) -> list[Any]:
        """Return the first arrived message."""
        if not self.arrived:
            raise zmq.Again
        frames = self.arrived.popleft()
        return [*frames] if copy else [zmq.Frame(frame) for frame in frames]

    def send(self, frame: bytes, flags: int = 0) -> None:
        """Buffer the frame, and send the message once it is complete."""
        assert not self.closed, "send on a closed socket"
        self.frames.append(frame)
        if not flags & zmq.SNDMORE:
            frames, self.frames = self.frames, []
            self.node.send_frames(self, frames)

    def arrive(self, frames: list[bytes]) -> None:
        """Queue an incoming message and wake the actor."""
        self.arrived.append(frames)
        if self.inbox is not None:
            self.inbox.signal(cast(Any, self))
            self.inbox.wake(0)

    def close(self, linger: int | None = None) -> None:
        self.closed = True
        self.arrived.clear()


def _parse_address(endpoint: str) -> tuple[int, Role]:
    host, port = parse(endpoint)
    return int(host.removeprefix("n")), Role(port - BASE_PORT)


class SimContext:
    """The context of one node."""

    def __init__(self, node: "ShellNode") -> None:
        self.node = node

    def socket(self, kind: int, socket_class: object = None) -> SimSocket:
        return SimSocket(self.node, kind)

    def destroy(self, linger: int | None = None) -> None:
        """Do nothing: there is nothing to release."""


# --- the loop --------------------------------------------------------------------------------------------------------


class SimInbox(Inbox):
    """The production inbox with its own scheduler, so that roles can run in any order."""

    asleep = True
    is_idle = False

    def __init__(self, node: "ShellNode") -> None:
        super().__init__()
        self.node = node
        self.role = Role.GATEWAY  # until it is known

    def add_reader(self, socket: Any, reader: Reader) -> None:
        """Let the socket signal this inbox."""
        super().add_reader(socket, reader)
        socket.inbox = self

    def remove_reader(self, socket: Any) -> None:
        super().remove_reader(socket)
        socket.inbox = None

    def call_periodically(self, function: Callable[[], int], **_: bool) -> None:
        """Ignore the callback: simulated connections have no kernel state to poll."""

    def put(self, envelope: Envelope, /) -> None:
        """Route a message between actors through the simulator. A stop request is delivered immediately."""
        if envelope.reply_to is not None:
            envelope.reply_to.inbox = self
            super().put(envelope)
        else:
            self.node.tell(self, envelope)

    def put_now(self, envelope: Envelope) -> None:
        """Enqueue a message directly, bypassing the simulator."""
        super().put(envelope)

    def wake(self, after_us: int | None = None) -> None:
        """Schedule the actor's next turn."""
        world = self.node.world
        self.node.schedule_turn(self.role, world.now_us + (world.options.hop_us if after_us is None else after_us))

    def sockets_changed(self) -> None:
        """Do nothing: each socket knows its inbox."""


class SimFuture(pykka.ThreadingFuture[Any]):
    """A future that runs the actor until it responds, instead of blocking on its thread."""

    inbox: SimInbox | None = None
    resolved = False

    def get(self, *, timeout: float | None = None) -> Any:
        turns = 0
        while self.inbox is not None and not self.resolved:
            if self.inbox.role not in self.inbox.node.shells:
                raise pykka.ActorDeadError(f"the {self.inbox.role.name} has died")
            self.inbox.node.take_turn(self.inbox.role)
            turns += 1
            assert turns < MAX_STOP_TURNS, f"the {self.inbox.role.name} does not stop"
        return super().get(timeout=timeout)

    def set(self, value: Any | None = None) -> None:
        self.resolved = True
        super().set(value)

    def set_exception(self, exc_info: Any = None) -> None:
        self.resolved = True
        super().set_exception(exc_info)


# --- patching --------------------------------------------------------------------------------------------------------


class NoThread:
    """A thread that never runs: a node starts one only to end itself, and by then the process is dead."""

    def __init__(self, **_: Any) -> None:
        pass

    def start(self) -> None:
        """Do nothing: there is nothing to release."""


@contextmanager
def simulated(world: "ShellWorld") -> Iterator[None]:
    """Install the fakes for the duration of the block."""
    clock = SimpleNamespace(
        monotonic_ns=lambda: world.running.now_ms * 1_000_000,
        monotonic=lambda: world.running.now_ms / 1000,
        time_ns=lambda: world.now_us * 1_000,
    )
    replaced: dict[str, tuple[Any, Any]] = {"time": (time, clock), "random": (random, world.rng)}
    replaced["Random"] = (random.Random, lambda _seed: world.rng)
    replaced["awake_ns"] = (clock_module.awake_ns, clock.monotonic_ns)
    threads = SimpleNamespace(Event=threading.Event, Lock=threading.Lock, Thread=NoThread)
    with ExitStack() as stack:

        def patch(owner: Any, name: str, value: Any) -> None:
            stack.enter_context(mock.patch.object(owner, name, value))

        for name, module in list(sys.modules.items()):
            if name.startswith(("lessor.actors.", "lessor.transport.", "lessor.platforms.clock")):
                for attribute, (real, simulation) in replaced.items():
                    if getattr(module, attribute, None) is real:
                        patch(module, attribute, simulation)
        patch(gateway_module, "get_fd_limit", lambda: 65_536)  # this and the free space reach clients in a status
        patch(acceptor_module, "measure_free_space", lambda _: SimpleNamespace(bytes=2**40, inodes=None))
        patch(directory_module, "secrets", SimpleNamespace(randbelow=world.rng.randrange))
        patch(node_module, "threading", threads)
        patch(learner_module, "FeedGuard", mock.Mock())  # it would start a thread
        patch(sockets_module, "resolve_endpoint", lambda endpoint: [])
        patch(node_module, "make_context", lambda credentials=None: SimContext(world.running))
        patch(node_module, "DataDirectory", world.open_directory)
        patch(RoleActor, "_create_actor_inbox", staticmethod(lambda: SimInbox(world.running)))
        patch(RoleActor, "_create_future", staticmethod(SimFuture))
        patch(RoleActor, "_start_actor_loop", lambda actor: world.running.launch(cast(RoleActor, actor)))
        disabled = logging.root.manager.disable
        logging.disable(logging.CRITICAL)
        try:
            yield
        finally:
            logging.disable(disabled)
