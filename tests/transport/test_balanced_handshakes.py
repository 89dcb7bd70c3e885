"""A load balancer that hangs up must not be mistaken for a node with another service key."""

import random
from contextlib import ExitStack
from itertools import cycle, permutations
from pathlib import Path
from types import SimpleNamespace

import pytest
import zmq

from lessor.client.sansio.redial import QUICK_REDIALS_MAX
from lessor.core.limits import NODES_MAX
from lessor.transport import sockets
from lessor.transport.security import handshakes
from lessor.transport.security.keys import Credentials

SECRET = zmq.curve_keypair()[1]
NEW, OLD, UNKNOWN = (zmq.curve_keypair()[0] for _ in range(3))
LEADER, FOLLOWER, DEAD = "leader", "follower", "dead"


@pytest.mark.parametrize(
    ("greetings", "is_refused"), [(["", "CURVE"], False), (["CURVE", "CURVE", ""] * 2, False), (["CURVE"] * 3, True)]
)
def test_only_consistent_failures_blame_the_service_key(monkeypatch, greetings, is_refused):
    remaining = iter(greetings)
    monkeypatch.setattr(handshakes, "probe_mechanism", lambda *_: next(remaining))
    monkeypatch.setattr(handshakes, "native", SimpleNamespace(start_thread=lambda run, _: run()))
    monkeypatch.setattr(handshakes, "PROBE_INTERVAL_S", 0)
    tracker = handshakes.HandshakeTracker("tcp://balancer:7411", SimpleNamespace(service_keys=[b""], source="app.key"))
    for _ in greetings:
        tracker.on_event(zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, 0)
    assert bool(tracker.refusal) == is_refused


@pytest.mark.parametrize("source", [Path("issues/app.key"), "LESSOR_KEY", "LESSOR_SECRET"])
def test_only_a_key_file_can_lack_the_service_key(monkeypatch, source):
    monkeypatch.setattr(handshakes, "probe_mechanism", lambda *_: "CURVE")
    monkeypatch.setattr(handshakes, "native", SimpleNamespace(start_thread=lambda run, _: run()))
    monkeypatch.setattr(handshakes, "PROBE_INTERVAL_S", 0)
    tracker = handshakes.HandshakeTracker("tcp://balancer:7411", Credentials("app", source, SECRET, (NEW,)))
    for _ in range(handshakes.WRONG_KEY_PROBES):
        tracker.on_event(zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, 0)
    assert tracker.refusal
    assert tracker.lacks_service_key == isinstance(source, Path)
    tracker.on_event(zmq.EVENT_HANDSHAKE_FAILED_AUTH, 0)
    assert not tracker.lacks_service_key


class RoundRobin:
    """Stands in for a balancer and for ZeroMQ's I/O thread. Every connection takes a turn, and no time passes."""

    def __init__(self, monkeypatch, context):
        self.attempts = 0
        self._context, self._turns, self._key = context, None, None
        monkeypatch.setattr(sockets.Dealer, "connect", lambda *_: None)
        monkeypatch.setattr(sockets, "read_events", lambda events: events)
        monkeypatch.setattr(sockets, "select_service_key", self._select_key)
        monkeypatch.setattr(handshakes, "probe_mechanism", lambda *_: "" if next(self._turns)[0] == DEAD else "CURVE")
        monkeypatch.setattr(handshakes, "native", SimpleNamespace(start_thread=lambda run, _: run()))
        monkeypatch.setattr(handshakes, "PROBE_INTERVAL_S", 0)
        monkeypatch.setattr(sockets, "_random", random.Random(0))

    def route(self, nodes):
        """Offer these nodes in turn. Each is a role and a service key."""
        self._turns, self.attempts = cycle(nodes), 0

    def dial(self, *keys):
        """Connect as a client does on each redial. Return the role of the node reached, or why the client gave up."""
        self._context.credentials = Credentials("app", Path("app.key"), SECRET, keys)
        dealer, monitor = sockets.connect_monitored_dealer(self._context, "tcp://127.0.0.1:7411")
        with dealer, ExitStack() as stack:
            stack.callback(sockets.close_monitor, dealer, monitor)
            while not dealer.handshakes.refusal:
                self.attempts += 1
                assert self.attempts < 1_000
                role, key = next(self._turns)
                if role != DEAD and key == self._key:
                    return role
                dealer.read_monitor([(zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, 0), (zmq.EVENT_DISCONNECTED, 0)])
            return dealer.handshakes.refusal

    def _select_key(self, dealer, attempt):
        keys = dealer.context.credentials.service_keys
        self._key = keys[attempt % len(keys)]


@pytest.fixture
def balancer(monkeypatch):
    with sockets.SecureContext() as context:
        yield RoundRobin(monkeypatch, context)


@pytest.mark.parametrize("dead", range(NODES_MAX // 2 + 1))
def test_dead_nodes_do_not_cost_the_leader_its_turn(balancer, dead):
    balancer.route([*[(DEAD, NEW)] * dead, (LEADER, NEW), *[(FOLLOWER, NEW)] * dead])
    assert balancer.dial(NEW) == LEADER
    assert balancer.attempts == dead + 1


@pytest.mark.parametrize("follower_key", [NEW, OLD], ids=["new", "old"])
@pytest.mark.parametrize("leader_key", [NEW, OLD], ids=["new", "old"])
@pytest.mark.parametrize("others", [(FOLLOWER,), (FOLLOWER, DEAD), (FOLLOWER, FOLLOWER)], ids="-".join)
def test_service_keys_do_not_change_in_step_with_the_balancer(balancer, others, leader_key, follower_key):
    for nodes in permutations([(LEADER, leader_key), *[(role, follower_key) for role in others]]):
        balancer.route(nodes)
        assert any(balancer.dial(NEW, OLD) == LEADER for _ in range(QUICK_REDIALS_MAX))


def test_every_service_key_is_tried_before_they_are_blamed(balancer):
    for _ in range(100):
        balancer.route([(LEADER, UNKNOWN)])
        assert balancer.dial(NEW, OLD, UNKNOWN) == LEADER


@pytest.mark.parametrize("keys", [(NEW,), (NEW, OLD)], ids=["one", "two"])
def test_a_wrong_service_key_is_still_blamed(balancer, keys):
    balancer.route([(LEADER, UNKNOWN), (FOLLOWER, UNKNOWN), (FOLLOWER, UNKNOWN)])
    assert "has a different service key" in balancer.dial(*keys)
