"""A node under hostile input, in its own process, with a well-behaved client and a feed subscriber."""

import hashlib
import os
import random
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import lessor
from lessor.core.effects import Role
from lessor.core.endpoints import for_role, parse
from lessor.core.wire.requests import StatusResponse
from lessor.testing.local_cluster import LocalCluster
from lessor.transport.feed_subscriber import FeedSubscriber
from lessor.transport.headers import Header, encode_header
from lessor.transport.sockets import Context

from ..support.platforms import require_linux
from ..support.seeds import seeded_rng
from ..support.sockets import (
    RawPeer,
    counter,
    fetch_status,
    make_context,
    zmtp_frame,
)
from ..support.waiting import until

MB = 1024 * 1024
MEMORY_MAX = 400 * MB
"""The maximum growth of the node's memory. It starts with about 40 MB."""
MEMORY_KEPT_MAX = 100 * MB
"""The maximum growth that may remain at the end."""

ROUTERS = (Role.GATEWAY, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)
PORTS = (*ROUTERS, Role.FEED)
CLUSTER = int.from_bytes(hashlib.sha256(b"lessor (1,)").digest()[:7], "big")
"""Sent in the packets of this cluster's nodes; not a secret."""

MALFORMED, FOREIGN, BAD, HANDSHAKE = "packets_malformed", "packets_foreign", "messages_malformed", "handshakes_failed"
ENDED = "connections_ended"


class Worker:
    """A well-behaved client that acquires and releases in a loop and counts the pairs."""

    def __init__(self, endpoint: str) -> None:
        self.client = lessor.connect(endpoint, session_timeout=60)
        self.pairs = 0
        self.error: BaseException | None = None
        self._running = threading.Event()
        self._idle = threading.Event()
        self._stopping = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        last_token = 0
        try:
            while not self._stopping:
                if not self._running.is_set():
                    self._idle.set()
                    self._running.wait()
                    continue
                with self.client.lock("work", ttl=30) as lease:
                    assert lease.token > last_token
                    last_token = lease.token
                self.pairs += 1
        except BaseException as error:  # noqa: BLE001 - the test's thread raises it
            self.error = error
            self._idle.set()

    def resume(self) -> None:
        self._idle.clear()
        self._running.set()

    def pause(self) -> None:
        self._running.clear()
        assert self._idle.wait(60)
        self.check()

    def check(self) -> None:
        if self.error is not None:
            raise self.error

    def wait_for_more_pairs(self) -> None:
        """Wait until some more leases were acquired and released."""
        goal = self.pairs + 5

        def has_progressed() -> bool:
            self.check()
            return self.pairs >= goal

        until(has_progressed, "the node to keep serving", interval=0.005)

    def close(self) -> None:
        self._stopping = True
        self._running.set()
        self._thread.join(60)
        self.client.close()


class Target:
    """A node in its own process, with a client that uses it and a feed subscriber."""

    def __init__(self, cluster: LocalCluster, context: Context) -> None:
        self.cluster = cluster
        self.endpoint = cluster.endpoint_of[1]
        self.base = parse(self.endpoint)[1]
        self.feed = FeedSubscriber(context, for_role(self.endpoint, Role.FEED))
        self.revision = 0
        self.worker = Worker(self.endpoint)
        self.initial_memory = self.memory()

    def check_feed(self) -> None:
        """Read the feed: it must contain only what the client has acquired and released."""
        while self.revision < 1 + 2 * self.worker.pairs:
            event = self.feed.next(60_000)
            assert event is not None, "the feed has stalled"
            # the first events may have passed before the feed was joined: the client opened its session and worked
            assert event.revision == self.revision + 1 or not self.revision
            self.revision = event.revision
            if event.revision > 1:
                expected = "granted" if event.revision % 2 == 0 else "released"
                assert (event.kind, event.path, event.session) == (expected, ("work",), 1)
        assert self.feed.next(0) is None

    def memory(self, field: str = "VmRSS") -> int:
        lines = Path(f"/proc/{self.cluster.pid(1)}/status").read_text(encoding="ascii").splitlines()
        return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(f"{field}:"))

    def reset_peak_memory(self) -> None:
        Path(f"/proc/{self.cluster.pid(1)}/clear_refs").write_text("5", encoding="ascii")

    def status(self) -> StatusResponse:
        return fetch_status(self.endpoint)

    def raw(self, role: Role) -> RawPeer:
        return RawPeer(self.base + role)

    def peer(self, role: Role) -> RawPeer:
        """Return a connection after a valid handshake."""
        return self.raw(role).handshake(b"SUB" if role is Role.FEED else b"DEALER")

    def send_packets(self, role: Role, *packets: bytes) -> None:
        """Send each packet in its own message, and wait until the node has read them."""
        is_for_peers = role in (Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)
        header = zmtp_frame(encode_header(Header()), more=True) if is_for_peers else b""
        with self.peer(role) as peer:
            peer.send(b"".join(header + zmtp_frame(packet) for packet in packets))
            self.read_all(peer, role)

    def read_all(self, peer: RawPeer, role: Role) -> None:
        """Wait until the node has read everything, according to its kernel, or has closed the connection."""
        until(lambda: peer.is_drained(self.base + role), "the node to read", interval=0.002)


@contextmanager
def working_target() -> Iterator[Target]:
    """Start a node that has served its client."""
    require_linux("/proc")
    with LocalCluster(1) as cluster, make_context() as context:
        cluster.start()
        cluster.wait_for_leader()
        target = Target(cluster, context)
        try:
            target.worker.resume()
            assert target.feed.next(60_000) is not None
            target.worker.wait_for_more_pairs()
            target.worker.pause()
            yield target
        finally:
            target.worker.close()


def check_node_unchanged(target: Target) -> None:
    target.check_feed()
    until(lambda: target.status().revision == target.revision, "the status to reach the feed's revision")
    status = target.status()
    assert (status.sessions, status.held, status.waiting) == (1, 0, 0)
    assert target.memory() < 50 * MB + MEMORY_KEPT_MAX
    target.worker.close()
    log = target.cluster.log_path(1).read_text(encoding="utf-8")
    assert "Traceback" not in log
    assert len(log) < 100_000, "a log line for every invalid packet could fill the disk"
    process = target.cluster.handles[1].process
    target.cluster.stop(1)
    assert process.returncode == os.EX_OK


Attack = Callable[[Target, random.Random], Any]


def attack(target: Target, name: str, send_input: Attack, *counters: str) -> None:
    """Send hostile input while the client works, and check that it has no effect except on the counters."""
    worker = target.worker
    before = target.status()
    pairs, memory = worker.pairs, target.memory()
    target.reset_peak_memory()
    worker.resume()
    with ExitStack() as stack:
        held = send_input(target, seeded_rng(name))
        if held is not None:
            stack.enter_context(held)
        worker.wait_for_more_pairs()
    worker.wait_for_more_pairs()
    worker.pause()

    def counters_increased() -> bool:
        after = target.status()
        return all(counter(after, name) > counter(before, name) for name in counters)

    until(counters_increased, f"the counters {counters} to go up")
    target.check_feed()
    after = target.status()
    assert (after.role, after.ballot, after.leader) == (before.role, before.ballot, before.leader)
    assert target.cluster.running == [1]
    peak = target.memory("VmHWM") - memory
    print(f"{name}: {worker.pairs - pairs} pairs meanwhile, {peak / MB:.0f} MB at the peak")
    assert peak < MEMORY_MAX
