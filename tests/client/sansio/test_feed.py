"""The topics that a client subscribes to cover all its watches, and stay within what a node accepts."""

from random import Random

import pytest

from lessor.client.sansio import feed
from lessor.client.sansio.feed import FeedTopics
from lessor.core import limits
from lessor.core.wire.access import Grant, Right
from lessor.transport.feed_rights import restrict_topic
from lessor.transport.security.keys import Identity
from lessor.transport.topics import encode_topic


def test_a_message_goes_to_the_watches_of_its_path_and_of_those_above() -> None:
    topics = FeedTopics[bytes]()
    for topic in (b"", b"n\0", b"n\0a\0", b"n\0ab\0", b"n\0a\0b\0", b"n\0a\0b\0c\0", b"m\0a\0"):
        topics.add(topic, topic)
    assert topics.route(b"n\0a\0b\0") == [b"", b"n\0", b"n\0a\0", b"n\0a\0b\0"]


@pytest.mark.parametrize("seed", range(5))
def test_every_watch_is_covered_by_a_bounded_number_of_subscriptions(monkeypatch, seed) -> None:
    monkeypatch.setattr(feed, "TOPICS_MAX", 10)
    random, topics, watches, sent = Random(seed), FeedTopics[int](), {}, []
    for step in range(600):
        if watches and random.random() < (0.3 if step < 300 else 0.7):
            del watches[watch := random.choice(list(watches))]
            topics.remove(watch)
        else:
            watches[step] = encode_topic("n", (str(random.randrange(99)), "x" * random.choice([1, 300])))
            topics.add(step, watches[step])
        if topics.needs_new_connections:
            topics.start_over()
            sent = []
        sent += topics.take_subscriptions()
        assert len(sent) <= 20
        assert all(len(topic) <= feed.TOPIC_BYTES_MAX for topic in sent)
        assert all(topic.startswith(tuple(sent)) and each in topics.route(topic) for each, topic in watches.items())


def test_the_subscriptions_of_a_connection_fit_its_budget_on_the_node() -> None:
    framing = 64
    assert 2 * feed.TOPICS_MAX * (feed.TOPIC_BYTES_MAX + framing) < limits.FEED_READER_BYTES_MAX


def test_only_messages_for_closed_watches_lead_to_new_connections() -> None:
    topics, long = FeedTopics[str](), b"n\0" + b"x" * 200
    topics.add("open", long + b"a\0")
    topics.add("closed", b"n\0busy\0")
    topics.take_subscriptions()
    topics.remove("closed")
    for topic, is_needed in ((long + b"b\0", False), (b"n\0busy\0", True)):
        assert not any(topics.route(topic) for _ in range(2 * feed.STRAYS_MAX))
        assert topics.needs_new_connections == is_needed
    topics.start_over()
    assert (topics.take_subscriptions(), topics.needs_new_connections) == ({long[: feed.TOPIC_BYTES_MAX]}, False)


@pytest.mark.parametrize("depth", range(4))
def test_a_cut_topic_gets_the_events_of_the_long_one_and_none_beyond_the_rights(depth: int) -> None:
    path, topics = ("x" * 100,) * 3, FeedTopics[str]()
    topics.add("watch", encode_topic("n", path))
    [cut] = topics.take_subscriptions()
    [allowed] = restrict_topic(cut, Identity("anna", grants=(Grant(Right.SEE, "n", path[:depth]),)))
    assert encode_topic("n", path).startswith(allowed)
    assert allowed.startswith(encode_topic("n", path[:depth]))
