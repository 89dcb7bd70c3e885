"""`query_status` against healthy nodes, unreachable nodes and servers that are not lessor."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import Mock, patch

import pytest
import zmq

import lessor
from lessor.client.ops.status import ClusterStatus, Failure, NodeStatus, dial_node, query_status
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.wire.requests import Rejected, StatusResponse
from lessor.transport.packets import encode_packet

from ...support.timeouts import escalating_timeouts

RESPONSE = StatusResponse(1, 1, "lessor", "0", "leader", Ballot(3, 1), 1, "tcp://a:1", 7, 7, 0, 0, 0, 0, 0, ())


def cluster(*responses: StatusResponse | None) -> ClusterStatus:
    return ClusterStatus(tuple(NodeStatus(f"tcp://h{number}:1", each) for number, each in enumerate(responses)))


@contextmanager
def responding_with(*frames: bytes) -> Iterator[str]:
    """Run a ROUTER socket that responds to every message with each of these frames."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    router = context.socket(zmq.ROUTER)
    port = router.bind_to_random_port("tcp://127.0.0.1")
    stop = threading.Event()

    def run() -> None:
        while not stop.is_set():
            if router.poll(20):
                peer = router.recv_multipart()[0]
                for frame in frames:
                    router.send_multipart([peer, frame])

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield f"tcp://127.0.0.1:{port}"
    finally:
        stop.set()
        thread.join()
        context.destroy(linger=0)


def test_a_node_reports_its_status() -> None:
    with lessor.embedded() as node:
        found = query_status([node.endpoints], timeout=60)
        assert found.nodes[0].endpoint == node.endpoints
        assert [response.node for response in found.responses] == [1]


def test_an_unreachable_node_is_reported_before_the_timeout() -> None:
    found = query_status(["tcp://127.0.0.1:9"], timeout=60)
    assert found.nodes == (NodeStatus("tcp://127.0.0.1:9", None, "cannot be reached", failure=Failure.UNREACHABLE),)


@pytest.mark.slow
def test_an_unresponsive_node_costs_one_timeout_and_hides_no_other_node() -> None:
    with socket.create_server(("127.0.0.1", 0)) as unresponsive, lessor.embedded() as node:
        endpoint = f"tcp://127.0.0.1:{unresponsive.getsockname()[1]}"
        for timeout in escalating_timeouts(0.3):
            found = query_status([endpoint, node.endpoints], timeout)
            assert found.nodes[0] == NodeStatus(
                endpoint, None, f"no response in {timeout:g} s", failure=Failure.TIMED_OUT
            )
            if found.responses:
                return
    raise AssertionError("the other is hidden")


def test_a_response_in_another_protocol_is_reported_as_an_error() -> None:
    """P11."""
    for frame, message in (
        (b"\xff\xff", "malformed response"),
        (encode_packet([]), "unexpected response"),
        (encode_packet([Rejected(1, "never heard of it")]), "never heard of it"),
    ):
        with responding_with(frame) as endpoint:
            node = query_status([endpoint], timeout=60).nodes[0]
        assert node.response is None
        assert message in node.error


def test_a_shared_address_is_redialed_until_the_wanted_node_responds() -> None:
    responses = [NodeStatus("", replace(RESPONSE, node=node)) for node in (1, 3, 2)]
    queries = [Mock(**{"result.return_value": status}) for status in responses]
    with (
        patch("lessor.client.ops.status._Query", side_effect=queries),
        patch("lessor.client.ops.status._wait"),
        dial_node("tcp://127.0.0.1:9", 2, timeout=60) as connection,
    ):
        assert connection is queries[2]
        assert [query.close.called for query in queries] == [True, True, False]


@pytest.mark.slow
def test_an_endpoint_given_twice_is_listed_twice() -> None:
    with lessor.embedded() as node:
        found = query_status([node.endpoints, node.endpoints], timeout=60)
        assert len(found.responses) == 2


def test_the_leader_is_the_one_of_the_highest_ballot() -> None:
    """A node that was cut off may still consider itself the leader."""
    newer = replace(RESPONSE, node=2, ballot=Ballot(4, 2), leader=2)
    found = cluster(RESPONSE, newer, None)
    assert (found.leader, found.ballot) == (2, Ballot(4, 2))
    assert found.healthy


def test_a_cluster_without_a_majority_or_leader_is_unhealthy() -> None:
    assert not cluster(RESPONSE, None, None).healthy
    lost = replace(RESPONSE, role="follower", ballot=NO_BALLOT, leader=0)
    found = cluster(lost, lost, lost)
    assert (found.leader, found.healthy) == (0, False)
    assert not cluster(None).healthy
