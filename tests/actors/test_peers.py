"""What a node logs about silent peers: the likely cause, first soon and then at growing intervals."""

import dataclasses
import logging
from collections.abc import Callable
from itertools import pairwise

import pytest

from lessor.actors import peers as actors_peers
from lessor.actors.node import Node
from lessor.actors.peers import REPEAT_MS, REPEAT_MS_MAX, SILENCE_MS, Peers

from ..support.waiting import until
from .conftest import Nodes

ENDPOINTS = {1: "tcp://h1:7411", 2: "tcp://h2:7411", 3: "tcp://h3:7411"}


def lines_of(peers: Peers, seconds: int, *, heard: set[int], reached: set[int], begin: int = 0) -> dict[int, str]:
    """Let this time pass, with a check every second; return each log line by its second."""
    found = {}
    for second in range(begin, begin + seconds):
        for peer in heard:
            peers.heard(peer)
        for line in peers.check(second * 1000, reached):
            found[second] = line
    return found


def test_peers_that_are_heard_are_not_logged() -> None:
    assert lines_of(Peers(1, ENDPOINTS), 3_600, heard={2, 3}, reached={2, 3}) == {}
    assert lines_of(Peers(1, {1: ENDPOINTS[1]}), 3_600, heard=set(), reached=set()) == {}


def test_an_unreachable_peer_is_logged_with_its_endpoint_at_growing_intervals() -> None:
    found = lines_of(Peers(1, ENDPOINTS), 7_200, heard={3}, reached={3})
    assert found[5].startswith("node 2 could not be reached at tcp://h2:7411 for 5 s: is it running")
    times = list(found)
    apart = [later - earlier for earlier, later in pairwise(times)]
    assert times[0] == SILENCE_MS // 1000
    assert apart[:3] == [REPEAT_MS // 1000, 2 * REPEAT_MS // 1000, 4 * REPEAT_MS // 1000]
    assert set(apart[5:]) == {REPEAT_MS_MAX // 1000}


def test_a_silent_peer_that_is_connected_is_logged_with_a_likely_cause() -> None:
    """Its --cluster has a wrong endpoint for this node, so it can be reached, but never sends anything here."""
    found = lines_of(Peers(1, ENDPOINTS), 20, heard={3}, reached={2, 3})
    assert list(found) == [5]
    assert "does its --cluster say that this node is at tcp://h1:7411?" in found[5]


def test_a_peer_that_also_ran_from_a_copy_is_logged_and_does_not_count_as_heard() -> None:
    peers = Peers(1, ENDPOINTS)
    lines = []
    for second in range(10):
        peers.heard(2, current=False)
        peers.heard(3)
        lines += peers.check(second * 1000, {2, 3})
    assert len(lines) == 1
    assert "node 2 is ignored, since another process has run from a copy of its data directory" in lines[0]
    assert peers.heard_lately() == (3,)


def test_a_peer_that_is_heard_but_unreachable_is_logged() -> None:
    """The --cluster of this node has a wrong endpoint for that peer."""
    found = lines_of(Peers(1, ENDPOINTS), 20, heard={2, 3}, reached={3})
    assert found == {
        5: "node 2 could not be reached at tcp://h2:7411 for 5 s, though it is heard: "
        "is its place in this node's --cluster right?"
    }


def test_the_return_of_a_peer_is_logged_once() -> None:
    peers = Peers(1, ENDPOINTS)
    lines_of(peers, 200, heard={3}, reached={3})
    assert lines_of(peers, 100, heard={2, 3}, reached={2, 3}, begin=200) == {200: "node 2 is heard again"}
    assert list(lines_of(peers, 50, heard={3}, reached={3}, begin=300)) == [304, 334]


@pytest.mark.parametrize(("heard", "reached"), [({2, 3}, {3}), ({3}, {2, 3})])
def test_a_peer_that_dies_and_returns_is_not_said_to_have_a_wrong_address(heard: set[int], reached: set[int]) -> None:
    """Its packets and the connection to it need not end, or begin, before the same check."""
    peers = Peers(1, ENDPOINTS)
    found = lines_of(peers, 3, heard={2, 3}, reached={2, 3})
    found |= lines_of(peers, 1, heard=heard, reached=reached, begin=3)
    found |= lines_of(peers, 10, heard={3}, reached={3}, begin=4)
    found |= lines_of(peers, 1, heard=heard, reached=reached, begin=14)
    found |= lines_of(peers, 3, heard={2, 3}, reached={2, 3}, begin=15)
    assert list(found) == [8, 15], found
    assert "is it running" in found[8]
    assert found[15] == "node 2 is heard again"


def test_a_node_that_stalled_does_not_log_its_peers_as_silent() -> None:
    peers = Peers(1, ENDPOINTS)
    assert peers.check(0, {2, 3}) == []
    assert peers.check(60_000, {2, 3}) == []
    assert peers.check(61_000, {2, 3}) == []


def test_forged_packets_do_not_fill_the_log_beside_a_peer_that_is_heard() -> None:
    """P11. A valid greeting may sometimes come a little late."""
    peers = Peers(1, {node: ENDPOINTS[node] for node in (1, 2)})
    lines = []
    for second in range(60):
        peers.foreign(2)
        if second % 2:
            peers.heard(2)
        lines += peers.check(second * 1000, {2})
    assert lines == []


def test_a_peer_of_another_cluster_is_logged_soon_and_not_for_each_packet() -> None:
    peers = Peers(1, ENDPOINTS)
    assert peers.check(0, ()) == []
    lines = []
    for second in range(1, 31):
        assert peers.foreign(2)
        lines += [line for line in peers.check(second * 1000, {2}) if "node 2" in line]
    (line,) = lines
    assert line.startswith("node 2 describes another cluster and is ignored: its --cluster-name, or ")
    assert line.endswith("the numbers in its --cluster (here 1, 2, 3), differ from those here")
    assert not peers.foreign(7), "it is no peer; to keep every number that is claimed would take room without bound"


Make = Callable[[int], Nodes]


def test_nodes_with_different_cluster_lists_log_it(nodes: Make, caplog: pytest.LogCaptureFixture) -> None:
    pair = nodes(2)
    with caplog.at_level(logging.WARNING):
        pair.start(1)
        other = dataclasses.replace(pair.config(2), endpoints=pair.endpoints | {3: "tcp://127.0.0.1:9"})
        with Node(other).start():
            for node, members in ((2, "1, 2"), (1, "1, 2, 3")):
                words = f"node {node} describes another cluster and is ignored"
                until(lambda w=words, m=members: f"(here {m})" in text_with(caplog, w), words)  # type: ignore[misc]


def text_with(caplog: pytest.LogCaptureFixture, words: str) -> str:
    return "\n".join(line for line in caplog.text.splitlines() if words in line)


def test_a_node_logs_which_peers_are_missing_and_when_they_return(
    nodes: Make, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(actors_peers, "SILENCE_MS", 3_000)
    pair = nodes(2)
    with caplog.at_level(logging.INFO):
        pair.start(1)
        until(lambda: f"node 2 could not be reached at {pair.endpoints[2]}" in caplog.text, "it is missed")
        pair.start(2)
        until(lambda: "node 2 is heard again" in caplog.text, "it is back")
    alone, _, _ = caplog.text.partition("could not be reached")
    assert alone.count("no leader is known") == 1, "it stands again and again, and that is told once"


def test_a_peer_counts_as_heard_only_after_it_was_heard_and_for_some_seconds() -> None:
    peers = Peers(1, ENDPOINTS)
    lines_of(peers, 2, heard=set(), reached={2, 3})
    assert peers.heard_lately() == ()
    lines_of(peers, 1, heard={2}, reached={2, 3}, begin=2)
    assert peers.heard_lately() == (2,)
    lines_of(peers, SILENCE_MS // 1000, heard={3}, reached={2, 3}, begin=3)
    assert peers.heard_lately() == (3,)
