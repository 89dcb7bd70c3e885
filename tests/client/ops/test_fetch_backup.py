"""A backup is complete and comes from a current leader, or it fails with the reason. The nodes here are scripted."""

import itertools
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from lessor import Unavailable
from lessor.client.ops import backup
from lessor.client.ops.status import UNREACHABLE_ERROR, ClusterStatus, NodeStatus
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.wire.requests import BackupChunk, FetchBackup, StatusResponse
from lessor.transport.packets import decode_packet, encode_packet

ENDPOINT = "tcp://a:1"
LEADER = StatusResponse(1, 1, "lessor", "0", "leader", Ballot(3, 1), 1, ENDPOINT, 7, 7, 0, 0, 0, 0, 0, ())
TIMEOUT_S = 10


def seen(response, endpoint=ENDPOINT):
    return ClusterStatus((NodeStatus(endpoint, response),))


class Node:
    """Stands in for the sockets and the clock. `respond` returns the packets for a request. Each poll takes time."""

    def __init__(self):
        self.respond = lambda _: []
        self.error, self.events, self.requests, self.dials, self.now = "", [], [], 0, 1.0
        self._inbox = []

    def dial(self, endpoint, _node, _timeout):
        self.dials += 1
        status = NodeStatus(endpoint, None if self.error else LEADER, self.error)
        return nullcontext(SimpleNamespace(dealer=self, monitor=None, result=lambda _: status))

    def send(self, _dealer, frames):
        (request,) = [message for message in decode_packet(frames[0]) if isinstance(message, FetchBackup)]
        self.requests.append(request)
        self._inbox += [[packet] for packet in self.respond(request)]
        return True

    def receive(self, _dealer):
        received, self._inbox = self._inbox, []
        return received

    def poll(self, timeout_ms):
        self.now += timeout_ms / 1000

    def read_monitor(self, _monitor):
        return self.events


@pytest.fixture
def source(monkeypatch):
    node = Node()
    monkeypatch.setattr(backup, "query_majority", lambda *_: seen(LEADER))
    monkeypatch.setattr(backup, "dial_node", node.dial)
    monkeypatch.setattr(backup, "sockets", node)
    monkeypatch.setattr(backup, "time", SimpleNamespace(monotonic=lambda: node.now))
    return node


def fetch():
    return [chunk.data for chunk in backup.fetch_state(Mock(), [ENDPOINT], TIMEOUT_S)]


def chunk(request, offset):
    return encode_packet([BackupChunk(request.number, 7, offset, 4, b"abcd"[offset : offset + 2])])


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ({}, f"has not responded for {TIMEOUT_S} s"),
        ({"error": UNREACHABLE_ERROR}, UNREACHABLE_ERROR),
        ({"events": ["disconnected"], "respond": lambda request: [chunk(request, request.offset)]}, "broke"),
    ],
    ids=["silent", "unreachable", "reconnected"],
)
def test_a_backup_fails_with_the_reason_once_every_attempt_has_failed(source, fault, reason):
    vars(source).update(fault)
    with pytest.raises(Unavailable, match=reason) as caught:
        fetch()
    assert ENDPOINT in str(caught.value)
    assert (caught.value.indefinite, source.dials) == (False, backup.SOURCES_MAX)


@pytest.mark.parametrize(
    "bad_response",
    [lambda _: [], lambda _: [b"\xff\xff"], lambda request: [chunk(request, 0)]],
    ids=["lost", "malformed", "repeated"],
)
def test_a_chunk_is_requested_again_after_a_bad_response(source, bad_response):
    source.respond = lambda request: (
        bad_response(request) if len(source.requests) == 2 else [chunk(request, request.offset)]
    )
    assert fetch() == [b"ab", b"cd"]
    assert ([request.offset for request in source.requests], source.dials) == ([0, 2, 2], 1)


@pytest.mark.parametrize(
    "statuses",
    [
        [replace(LEADER, role="follower", ballot=NO_BALLOT, leader=0)],
        [LEADER, replace(LEADER, ballot=Ballot(4, 1))],
    ],
    ids=["no leader", "reelected"],
)
def test_only_a_node_that_led_throughout_the_barrier_is_a_source(monkeypatch, statuses):
    monkeypatch.setattr(backup, "query_majority", Mock(side_effect=itertools.cycle(map(seen, statuses))))
    with pytest.raises(Unavailable, match="the leader keeps changing"):
        backup.find_source(Mock(), [ENDPOINT], TIMEOUT_S)


def test_a_follower_names_a_leader_that_is_not_among_the_endpoints(monkeypatch):
    follower = replace(LEADER, node=2, role="follower")
    monkeypatch.setattr(backup, "query_majority", lambda *_: seen(follower, "tcp://b:1"))
    endpoint, status, _ = backup.find_source(Mock(), ["tcp://b:1"], TIMEOUT_S)
    assert (endpoint, status.leader) == (ENDPOINT, 1)


def test_a_source_that_has_failed_is_not_tried_again_without_a_new_barrier(source):
    client, given = Mock(), backup.Source(ENDPOINT, LEADER, seen(LEADER))
    with pytest.raises(Unavailable):
        list(backup.fetch_state(client, [ENDPOINT], TIMEOUT_S, given))
    assert (source.dials, client.validate.call_count) == (backup.SOURCES_MAX, backup.SOURCES_MAX - 1)
