"""A port learns whose connection has closed, after its last message, and never mistakes a live one for it."""

import pytest
import zmq

from lessor.core import limits
from lessor.transport.ingress.closures import ClosureTracker
from lessor.transport.ingress.guard import IngressGuard
from lessor.transport.sockets import bind_router, is_readable, send

from ..support.waiting import until
from .guards import FakeCounters

OLD, NEW = b"\0old", b"\0new"


@pytest.fixture
def tracker():
    return ClosureTracker(lambda: None)


@pytest.fixture
def guard(context, endpoint, tracker):
    guard = IngressGuard(bind_router(context, endpoint), FakeCounters())
    guard.closures, guard.socket.on_unroutable = tracker, tracker.on_unroutable
    yield guard
    guard.close()


def dial(context, endpoint, messages):
    dealer = context.socket(zmq.DEALER)
    dealer.connect(endpoint)
    for _ in range(messages):
        dealer.send(b"request")
    return dealer


def wait_for_count(guard, counter):
    until(lambda: guard.read_monitor() or guard._counters[counter], counter)


def test_a_close_follows_the_messages_that_were_still_unread(context, endpoint, guard, tracker):
    dial(context, endpoint, 3 * limits.RECEIVE_BURST).close(linger=60_000)
    wait_for_count(guard, "connections_ended")
    closed = []
    for _ in range(3):
        messages = list(guard.iter_messages())
        closed.append(tracker.take(len(messages), (), is_drained=not is_readable(guard.socket)))
    assert closed == [[], [], [messages[0][0]]]


def test_a_response_reveals_a_close_whose_descriptor_was_reused_first(context, endpoint, guard, tracker):
    dial(context, endpoint, 1).close(linger=60_000)
    wait_for_count(guard, "connections_ended")
    tracker.on_accept(*tracker._closed_fds)
    ((identity, _),) = guard.iter_messages()
    until(lambda: not send(guard.socket, [identity, b"response"]), "the response to fail")
    assert tracker.take(0, (), is_drained=True) == [identity]


def test_a_reused_descriptor_closes_only_its_old_connection(tracker):
    tracker.on_message(OLD, 5)
    tracker.on_disconnect(5)
    tracker.on_accept(5)
    tracker.on_message(NEW, 5)
    tracker.on_message(OLD, 5)
    assert tracker.take(2, (), is_drained=True) == [OLD]
    assert tracker.settled == {NEW}


@pytest.mark.parametrize("fd", [5, 6])
def test_a_peer_that_returns_under_its_chosen_identity_is_not_closed(tracker, fd):
    tracker.on_message(b"chosen", 5)
    assert not tracker.settled
    tracker.on_disconnect(5)
    tracker.on_accept(fd)
    tracker.on_message(b"chosen", fd)
    assert tracker.take(1, (), is_drained=True) == []


def test_an_overloaded_port_waits_for_a_round_and_for_its_owners_backlog(tracker):
    tracker.on_message(OLD, 5)
    tracker.on_disconnect(5)
    assert tracker.take(limits.RECEIVE_BURST, (), is_drained=False) == []
    assert tracker.take(2 * limits.RECEIVE_BURST, {OLD}, is_drained=False) == []
    assert tracker.take(1, (), is_drained=False) == [OLD]
