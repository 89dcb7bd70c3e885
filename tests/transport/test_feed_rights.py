"""Which subscribers of an encrypted feed are disconnected when keys and rights change."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import zmq
from zmq.utils import z85

from lessor.core import limits
from lessor.core.wire.access import NO_QUOTA, AccessRule, Grant, Quota, Right
from lessor.transport.feed import FeedPublisher
from lessor.transport.ingress.authentication import KeyAuthenticator
from lessor.transport.security.keys import KeyDirectory, make_key, read_client_credentials
from lessor.transport.sockets import SecureContext, Socket, make_context
from lessor.transport.topics import encode_topic

from ..support.waiting import until
from .guards import FakeCounters
from .test_feed import event

A, B = Grant(Right.SEE, "a", ()), Grant(Right.SEE, "b", ())


class Feed:
    """A publisher without a guard, so that nothing but its own calls can disconnect a subscriber."""

    def __init__(self, root: Path, endpoint: str) -> None:
        for name in ("service", "node-1", "root"):
            make_key(root, name)
        self.root, self.endpoint = root, endpoint
        self.keys, self.counts = KeyDirectory(root, 1), FakeCounters()
        self.context = make_context(self.keys.credentials)
        assert isinstance(self.context, SecureContext)
        self._authenticator = KeyAuthenticator(self.context, self.keys, self.counts)
        self._authenticator.serve()
        self.publisher = FeedPublisher(self.context, endpoint, self.counts)
        self._files = {"root": root / "root.key"}
        self._rules: dict[str, AccessRule] = {}
        self._sockets: list[Socket] = []

    def allow(self, name: str, *grants: Grant, quota: Quota = NO_QUOTA) -> None:
        """Replace the rights of a key."""
        if name not in self._files:
            service = (self.root / "service.pub").read_text().split()
            self._files[name] = make_key(self.root / "clients", name, services=service)[0]
        key = z85.decode(read_client_credentials(self._files[name]).public)
        self._rules = self._rules | {name: AccessRule((key,), grants, quota)}
        self.keys.apply_rules(self._rules)

    def revoke(self, name: str) -> None:
        self._rules = {other: rule for other, rule in self._rules.items() if other != name}
        self.keys.apply_rules(self._rules)

    def connect(self, name: str, topic: bytes = b"", *, reconnects: bool = False) -> Socket:
        """Return an XSUB, which unlike a SUB can send anything."""
        reader, key = self.context.socket(zmq.XSUB), read_client_credentials(self._files[name])
        self._sockets.append(reader)
        reader.curve_publickey, reader.curve_secretkey = key.public, key.secret
        reader.curve_serverkey, reader.reconnect_ivl = key.service_keys[0], 10 if reconnects else -1
        reader.connect(self.endpoint)
        reader.send(b"\1" + topic)
        return reader

    def publish(self, namespace: str, name: str) -> None:
        self.publisher.publish((event(1, namespace, name),))

    def receives(self, reader: Socket, namespace: str, name: str = "probe") -> list[bytes]:
        """Publish until the reader gets that event. Return the topics of all that it got."""
        topics = []

        def has_arrived() -> bool:
            self.publish(namespace, name)
            while reader.poll(10):
                topics.append(reader.recv_multipart()[0])
            return f"{namespace}\0{name}\0".encode() in topics

        until(has_arrived, f"an event in {namespace}")
        return topics

    def close(self) -> None:
        self._authenticator.stop()
        self.context.destroy(0)


@pytest.fixture
def feed(tmp_path: Path, endpoint: str) -> Iterator[Feed]:
    with closing(Feed(tmp_path, endpoint)) as instance:
        yield instance


def test_only_the_events_that_have_a_subscriber_are_encoded(feed: Feed, monkeypatch: pytest.MonkeyPatch) -> None:
    feed.allow("team", A)
    feed.receives(feed.connect("team", b"a\0pro"), "a")
    monkeypatch.setattr("lessor.transport.feed.encode_packet", lambda events: pytest.fail(f"encoded {events}"))
    feed.publish("a", "busy")
    feed.publish("b", "probe")


def test_the_longest_topic_can_be_subscribed_to(feed: Feed) -> None:
    count = limits.PATH_SEGMENTS_MAX
    namespace, path = "n" * limits.NAMESPACE_BYTES_MAX, ("x" * (limits.PATH_BYTES_MAX // count),) * count
    reader = feed.connect("root", encode_topic(namespace, path))
    until(lambda: feed.publisher.publish((event(1, namespace, *path),)) or reader.poll(10), "an event")


@pytest.mark.parametrize("remaining", [(B,), (B, Grant(Right.SEE, "a", ("other",)))])
def test_no_event_follows_the_loss_of_a_right(feed: Feed, remaining: tuple[Grant, ...]) -> None:
    feed.allow("team", A, B)
    reader = feed.connect("team", reconnects=True)
    feed.receives(reader, "a")
    feed.allow("team", *remaining)
    feed.publish("a", "secret")
    assert b"a\0secret\0" not in feed.receives(reader, "b")
    feed.publish("a", "secret")
    assert b"a\0secret\0" not in feed.receives(reader, "b", "last")
    assert feed.counts["keys_removed"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("name", ["team", "root"])
def test_no_event_follows_the_removal_of_a_key(feed: Feed, name: str) -> None:
    feed.allow("team", A)
    reader = feed.connect(name, reconnects=True)
    feed.receives(reader, "a")
    feed.revoke("team")
    (feed.root / "root.pub").unlink()
    feed.keys.refresh()
    feed.publish("a", "secret")
    until(lambda: feed.counts["keys_unknown"], "the reader to be refused when it reconnects")
    while reader.poll(0):
        assert reader.recv_multipart()[0] != b"a\0secret\0"


def test_a_right_that_was_granted_after_connecting_can_be_lost_too(feed: Feed) -> None:
    feed.allow("team", A)
    reader = feed.connect("team", reconnects=True)
    feed.receives(reader, "a")
    feed.allow("team", A, B)
    reader.send(b"\1")  # a new right applies once the subscription is repeated
    feed.receives(reader, "b")
    feed.allow("team", A)
    feed.publish("b", "secret")
    assert b"b\0secret\0" not in feed.receives(reader, "a", "last")


@pytest.mark.slow
def test_no_other_change_disconnects_a_subscriber(feed: Feed) -> None:
    feed.allow("team", A, B)
    feed.allow("other", A)
    reader, other, noisy = feed.connect("team", b"a\0"), feed.connect("other"), feed.connect("root")
    for each in (reader, other, noisy):
        feed.receives(each, "a")
    changes = [
        lambda: feed.allow("newcomer", A),
        lambda: feed.allow("other", A, B),
        lambda: feed.revoke("other"),
        lambda: feed.allow("team", A, B, Grant(Right.HOLD, "c", ())),
        lambda: feed.allow("team", A, B, quota=Quota(1, 1, 1)),
        lambda: feed.allow("team", A),  # it has not subscribed to b
        lambda: feed.allow("team", Grant(Right.HOLD, "a", ())),
        lambda: noisy.send(b"not a subscription"),
    ]
    for index, change in enumerate(changes):
        change()
        feed.receives(reader, "a", f"after-{index}")  # it never reconnects
    assert feed.counts["keys_removed"] == 1


def test_a_subscriber_that_could_see_nothing_gets_its_first_right(feed: Feed) -> None:
    feed.allow("team", B)
    reader = feed.connect("team", b"a\0", reconnects=True)
    until(lambda: feed.publisher.socket.poll(10), "the subscription")
    feed.publisher.poll_subscriptions()
    feed.allow("team", A, B)
    feed.receives(reader, "a")
    assert not feed.counts["keys_removed"]


def test_a_subscriber_gets_a_topic_back_with_its_right_although_it_has_kept_another(feed: Feed) -> None:
    feed.allow("team", A, B)
    reader = feed.connect("team", b"a\0", reconnects=True)
    reader.send(b"\1b\0")
    feed.receives(reader, "b")
    feed.allow("team", B)
    feed.receives(reader, "b", "reconnected")  # topics are sent in order, so the first has been refused by now
    feed.allow("team", A, B)
    feed.receives(reader, "a")
