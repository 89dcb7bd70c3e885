"""A load balancer that hangs up must not be mistaken for a node with another service key."""

from types import SimpleNamespace

import pytest
import zmq

from lessor.transport.security import handshakes


@pytest.mark.parametrize(
    ("greetings", "is_refused"), [(["", "CURVE"], False), (["CURVE", "CURVE", ""] * 2, False), (["CURVE"] * 3, True)]
)
def test_only_consistent_failures_blame_the_service_key(monkeypatch, greetings, is_refused):
    remaining = iter(greetings)
    monkeypatch.setattr(handshakes, "probe_mechanism", lambda *_: next(remaining))
    monkeypatch.setattr(handshakes, "native", SimpleNamespace(start_thread=lambda run, _: run()))
    monkeypatch.setattr(handshakes, "PROBE_INTERVAL_S", 0)
    tracker = handshakes.HandshakeTracker("tcp://balancer:7411", SimpleNamespace(service_keys=[b""], path="app.key"))
    for _ in greetings:
        tracker.on_event(zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, 0)
    assert bool(tracker.refusal) == is_refused
