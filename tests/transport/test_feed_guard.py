"""The thread that monitors subscribers of the event feed."""

import threading

import pytest

from lessor.core import limits
from lessor.transport.ingress.feed_guard import FeedGuard
from lessor.transport.ingress.guard import IngressGuard
from lessor.transport.sockets import Context, bind_publisher

from ..support.platforms import needs_linux
from ..support.sockets import RawPeer, zmtp_frame
from .guards import FakeCounters


@needs_linux("socket introspection")
def test_flooding_subscriber_is_disconnected_while_the_socket_is_not_read(
    context: Context, endpoint: str
) -> None:  # P10
    counts, failures = FakeCounters(), []
    guard = FeedGuard(bind_publisher(context, endpoint), counts, failures.append)
    frame = zmtp_frame(b"\x01" + bytes(400))
    with RawPeer(int(endpoint.rpartition(":")[2])).handshake(b"SUB") as peer:
        assert peer.send(frame * 100)
        peer.send(frame * (limits.FEED_READER_BYTES_MAX // len(frame)))
        assert peer.is_closed()
    guard.close()
    assert (counts["subscriptions_endless"], failures) == (1, [])
    assert " bytes of subscriptions; closing the connection" in counts.texts[0]


def test_error_in_the_guard_thread_is_reported(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    error, failures, reported = RuntimeError("it is broken"), [], threading.Event()

    def fail(_: IngressGuard) -> int:
        raise error

    def report(failure: BaseException) -> None:
        failures.append(failure)
        reported.set()

    monkeypatch.setattr(IngressGuard, "check", fail)
    guard = FeedGuard(bind_publisher(context, endpoint), FakeCounters(), report)
    assert reported.wait(60)
    guard.close()
    assert failures == [error]
