"""P10, P11: no port buffers an endless multipart message, and other connections are unaffected by one."""

from contextlib import suppress

import pytest

from lessor.core import limits
from lessor.core.effects import Role
from lessor.testing.local_cluster import LocalCluster

from ..support.platforms import needs_linux
from ..support.sockets import (
    counter,
    make_context,
    zmtp_frame,
)
from ..support.waiting import until
from .target import (
    ENDED,
    MALFORMED,
    MB,
    MEMORY_MAX,
    PORTS,
    Target,
    attack,
)

pytestmark = pytest.mark.deep


def send_endless_message(target: Target, role: Role, part: bytes) -> None:
    """Send frames with the MORE flag until the node closes the connection."""
    parts = zmtp_frame(part, more=True) * (MB // (len(part) + 9))
    with target.peer(role) as peer:
        for _ in range(4_000):
            if not peer.send(parts):
                break
        assert peer.is_closed(), "it has buffered some gigabytes of one message"


@needs_linux("socket introspection")
@pytest.mark.parametrize("role", PORTS)
def test_an_endless_message_is_not_kept_in_memory(target: Target, role: Role) -> None:  # P10, P11
    name = "subscriptions_endless" if role is Role.FEED else "messages_endless"

    def count():
        status = target.status()
        return counter(status, name), counter(status, "connections_flooding")

    def send(*_):
        """While a role waits for the disk, the limit on unread bytes can close the connection first. Then try again."""
        for _ in range(5):
            before = count()
            send_endless_message(target, role, bytes(2_000))
            until(lambda before=before: count() != before, "the node to count why it closed the connection")
            if count()[0] > before[0]:
                return

    attack(target, "never_ends", send, name, ENDED)
    until(lambda: target.memory() < target.initial_memory + 50 * MB, "the memory to be given back")


@needs_linux("socket introspection")
def test_an_endless_message_of_empty_parts_is_not_kept_in_memory() -> None:  # P10, P11
    """Empty frames use 30 times their wire size in memory, and the allocator does not release it."""
    with LocalCluster(1) as cluster, make_context() as context:
        cluster.start()
        cluster.wait_for_leader()
        target = Target(cluster, context)
        before = target.memory()
        for _ in range(3):
            send_endless_message(target, Role.GATEWAY, b"")
        target.worker.resume()
        target.worker.wait_for_more_pairs()
        assert target.memory("VmHWM") - before < MEMORY_MAX
        target.worker.close()


def test_messages_sent_to_a_paused_node_are_read_when_it_resumes(target: Target) -> None:
    """The backlog from the pause must not be mistaken for an endless message."""
    before = target.status()
    packets = 40
    frame = zmtp_frame(b"\xff" * MB)
    with target.peer(Role.GATEWAY) as peer:
        target.cluster.pause(1)
        peer.socket.setblocking(False)
        sent = 0
        with suppress(BlockingIOError):
            while True:
                sent += peer.socket.send((frame * 2)[sent % len(frame) :])
        assert sent > MB, "more than the node may be sent without inspection"
        peer.socket.settimeout(60)
        target.cluster.resume(1)
        assert peer.send((frame * packets)[sent:])
        until(
            lambda: counter(target.status(), MALFORMED) == counter(before, MALFORMED) + packets,
            "the node to have read all of it",
        )
    assert counter(target.status(), "messages_endless") == counter(before, "messages_endless")


def test_the_largest_packet_over_a_slow_connection_is_accepted(target: Target) -> None:
    before = target.status()
    frame = zmtp_frame(bytes(limits.SOCKET_MESSAGE_BYTES_MAX))
    with target.peer(Role.ACCEPTOR) as peer:
        for offset in range(0, len(frame), 64 * 1024):
            peer.send(frame[offset : offset + 64 * 1024])
            target.read_all(peer, Role.ACCEPTOR)
        until(lambda: counter(target.status(), MALFORMED) == counter(before, MALFORMED) + 1, "the node to have read it")
    assert counter(target.status(), "messages_endless") == counter(before, "messages_endless")


def test_short_lived_connections_are_counted_and_not_leaked(target: Target) -> None:  # P10
    before = target.status()
    for index in range(1_000):
        (target.peer if index % 2 else target.raw)(PORTS[index % 5]).close()

    def all_counted() -> bool:
        after = target.status()
        ended = counter(after, ENDED) - counter(before, ENDED)
        return ended >= 1_000 and counter(after, "connections_open") <= counter(before, "connections_open") + 1

    until(all_counted, "the node to have counted them")
