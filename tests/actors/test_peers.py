"""How a node logs unresponsive peers: promptly, with the likely cause, and then with backoff."""

import dataclasses
import logging
from collections.abc import Callable
from itertools import pairwise

import pytest

from lessor.actors import peers as actors_peers
from lessor.actors.node import Node
from lessor.actors.peers import REPEAT_MS, REPEAT_MS_MAX, SILENCE_MS, PeerHealth

from ..support.waiting import until
from .conftest import Nodes

ENDPOINTS = {1: "tcp://h1:7411", 2: "tcp://h2:7411", 3: "tcp://h3:7411"}


def run_checks(
    peers: PeerHealth, seconds: int, *, seen: set[int], connected: set[int], start: int = 0
) -> dict[int, str]:
    """Run one check per second for `seconds`, and return the log lines keyed by second."""
    lines = {}
    for second in range(start, start + seconds):
        for peer in seen:
            peers.on_packet(peer)
        for line in peers.check(second * 1000, connected):
            lines[second] = line
    return lines


def test_responsive_peers_are_not_logged() -> None:
    assert run_checks(PeerHealth(1, ENDPOINTS), 3_600, seen={2, 3}, connected={2, 3}) == {}
    assert run_checks(PeerHealth(1, {1: ENDPOINTS[1]}), 3_600, seen=set(), connected=set()) == {}


def test_an_unreachable_peer_is_logged_with_its_endpoint_at_growing_intervals() -> None:
    lines = run_checks(PeerHealth(1, ENDPOINTS), 7_200, seen={3}, connected={3})
    assert lines[5].startswith("node 2 has been unreachable at tcp://h2:7411 for 5 s; is it running")
    times = list(lines)
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert times[0] == SILENCE_MS // 1000
    assert gaps[:3] == [REPEAT_MS // 1000, 2 * REPEAT_MS // 1000, 4 * REPEAT_MS // 1000]
    assert set(gaps[5:]) == {REPEAT_MS_MAX // 1000}


def test_connected_but_unresponsive_peer_is_logged_with_a_likely_cause() -> None:
    """Its --cluster has the wrong endpoint for this node, so it is reachable but sends nothing here."""
    lines = run_checks(PeerHealth(1, ENDPOINTS), 20, seen={3}, connected={2, 3})
    assert list(lines) == [5]
    assert "check that its --cluster lists this node at tcp://h1:7411" in lines[5]


def test_peer_that_also_ran_from_a_copy_is_logged_and_not_counted_as_seen() -> None:
    peers = PeerHealth(1, ENDPOINTS)
    lines = []
    for second in range(10):
        peers.on_packet(2, current=False)
        peers.on_packet(3)
        lines += peers.check(second * 1000, {2, 3})
    assert len(lines) == 1
    assert "node 2 is ignored because another process has run from a copy of its data directory" in lines[0]
    assert peers.get_recently_seen() == (3,)


def test_peer_that_sends_but_is_unreachable_is_logged() -> None:
    """The --cluster of this node has a wrong endpoint for that peer."""
    lines = run_checks(PeerHealth(1, ENDPOINTS), 20, seen={2, 3}, connected={3})
    assert lines == {
        5: "node 2 has been unreachable at tcp://h2:7411 for 5 s, but we still receive its packets; "
        "check its address in this node's --cluster"
    }


def test_the_return_of_a_peer_is_logged_once() -> None:
    peers = PeerHealth(1, ENDPOINTS)
    run_checks(peers, 200, seen={3}, connected={3})
    assert run_checks(peers, 100, seen={2, 3}, connected={2, 3}, start=200) == {200: "node 2 is responding again"}
    assert list(run_checks(peers, 50, seen={3}, connected={3}, start=300)) == [304, 334]


@pytest.mark.parametrize(("seen", "connected"), [({2, 3}, {3}), ({3}, {2, 3})])
def test_restarting_peer_is_not_reported_as_misconfigured(seen: set[int], connected: set[int]) -> None:
    """Its packets and the connection to it may stop, or resume, in different checks."""
    peers = PeerHealth(1, ENDPOINTS)
    lines = run_checks(peers, 3, seen={2, 3}, connected={2, 3})
    lines |= run_checks(peers, 1, seen=seen, connected=connected, start=3)
    lines |= run_checks(peers, 10, seen={3}, connected={3}, start=4)
    lines |= run_checks(peers, 1, seen=seen, connected=connected, start=14)
    lines |= run_checks(peers, 3, seen={2, 3}, connected={2, 3}, start=15)
    assert list(lines) == [8, 15], lines
    assert "is it running" in lines[8]
    assert lines[15] == "node 2 is responding again"


def test_stalled_node_does_not_blame_its_peers() -> None:
    peers = PeerHealth(1, ENDPOINTS)
    assert peers.check(0, {2, 3}) == []
    assert peers.check(60_000, {2, 3}) == []
    assert peers.check(61_000, {2, 3}) == []


def test_forged_packets_for_a_responsive_peer_do_not_flood_the_log() -> None:
    """P11. A valid greeting may sometimes come a little late."""
    peers = PeerHealth(1, {node: ENDPOINTS[node] for node in (1, 2)})
    lines = []
    for second in range(60):
        peers.on_foreign_packet(2)
        if second % 2:
            peers.on_packet(2)
        lines += peers.check(second * 1000, {2})
    assert lines == []


def test_a_peer_of_another_cluster_is_logged_soon_and_not_for_each_packet() -> None:
    peers = PeerHealth(1, ENDPOINTS)
    assert peers.check(0, ()) == []
    lines = []
    for second in range(1, 31):
        assert peers.on_foreign_packet(2)
        lines += [line for line in peers.check(second * 1000, {2}) if "node 2" in line]
    (line,) = lines
    assert line.startswith("node 2 is configured for another cluster and is ignored; check that it has the same ")
    assert line.endswith("--cluster-name as this node, and the same node IDs in --cluster (1, 2, 3)")
    assert not peers.on_foreign_packet(7), (
        "it is no peer; to keep every number that is claimed would take room without bound"
    )


ClusterFactory = Callable[[int], Nodes]


@pytest.mark.deep
def test_nodes_with_different_cluster_lists_log_it(nodes: ClusterFactory, caplog: pytest.LogCaptureFixture) -> None:
    pair = nodes(2)
    with caplog.at_level(logging.WARNING):
        pair.start(1)
        other = dataclasses.replace(pair.config(2), endpoints=pair.endpoints | {3: "tcp://127.0.0.1:9"})
        with Node(other).start():
            for node, members in ((2, "1, 2"), (1, "1, 2, 3")):
                fragment = f"node {node} is configured for another cluster and is ignored"
                until(lambda w=fragment, m=members: f"--cluster ({m})" in matching_lines(caplog, w), fragment)  # type: ignore[misc]


def matching_lines(caplog: pytest.LogCaptureFixture, fragment: str) -> str:
    return "\n".join(line for line in caplog.text.splitlines() if fragment in line)


@pytest.mark.deep
def test_a_node_logs_which_peers_are_missing_and_when_they_return(
    nodes: ClusterFactory, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(actors_peers, "SILENCE_MS", 3_000)
    pair = nodes(2)
    with caplog.at_level(logging.INFO):
        pair.start(1)
        until(
            lambda: f"node 2 has been unreachable at {pair.endpoints[2]}" in caplog.text,
            "the peer to be reported unreachable",
        )
        pair.start(2)
        until(lambda: "node 2 is responding again" in caplog.text, "the peer to return")
    before_warning, _, _ = caplog.text.partition("has been unreachable")
    assert before_warning.count("no leader is known") == 1, "it campaigns repeatedly, and that is reported once"


def test_peer_counts_as_seen_for_a_few_seconds_after_its_last_packet() -> None:
    peers = PeerHealth(1, ENDPOINTS)
    run_checks(peers, 2, seen=set(), connected={2, 3})
    assert peers.get_recently_seen() == ()
    run_checks(peers, 1, seen={2}, connected={2, 3}, start=2)
    assert peers.get_recently_seen() == (2,)
    run_checks(peers, SILENCE_MS // 1000, seen={3}, connected={2, 3}, start=3)
    assert peers.get_recently_seen() == (3,)
