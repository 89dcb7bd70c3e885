"""Clients whose keys the cluster keeps: each reads and changes only what its rights allow, also after a change."""

import json
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest
import zmq

import lessor
from lessor.client.backup import fetch_state
from lessor.client.status import ask_status, transfer_leadership
from lessor.core.effects import Role
from lessor.core.endpoints import of_role
from lessor.transport.feed import FeedSubscriber, topic_of, topics_within
from lessor.transport.security.keys import Identity, read_client

from ..cli.commands import Done, run_main
from ..support.keyed import Keyed, context_with, keyed
from ..support.waiting import until


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Keyed]:
    with keyed(tmp_path_factory.mktemp("rights"), 1) as cluster:
        until(cluster.is_upgraded, "a state version with names of keys")
        yield cluster


@pytest.fixture
def boss(alone: Keyed) -> Iterator[lessor.Client]:
    """An operator, whose key is in a file of the nodes."""
    with lessor.connect(alone.connect_to, key=alone.key("alice"), request_timeout=60) as client:
        yield client


def known(alone: Keyed, boss: lessor.Client, name: str, right: str | None = None, **where: str) -> Path:
    """Make a key that only the cluster's state knows, with a right."""
    private = alone.root / f"strangers/{name}.key"
    if not private.exists():
        alone.stranger(name)
    public = private.with_suffix(".pub").read_text().split()[0]
    assert boss.allow_key(
        name, public, right=right, namespace=where.get("namespace", "default"), under=where.get("under")
    )
    return private


def test_a_key_without_rights_reads_and_changes_nothing(
    alone: Keyed, boss: lessor.Client, caplog: pytest.LogCaptureFixture
) -> None:
    before = alone.counted("requests_not_allowed")
    alone.nodes[1].counters._warned_at.clear()  # another test may have caused the same line just before
    with (
        lessor.connect(alone.connect_to, key=known(alone, boss, "eve"), request_timeout=60) as eve,
        boss.lock("job") as lease,
    ):
        attempts = {
            "acquire": lambda: eve.acquire("x", timeout=0),
            "describe": lambda: eve.describe("job"),
            "break": lambda: eve.break_lease(lease.token, "why not"),
            "write": lambda: eve.write_register("job", b"x", lease.token),
            "create": lambda: eve.create_namespace("mine"),
            "allow": lambda: eve.allow_key("eve", right="operate"),
            "keys": eve.keys,
        }
        for what, attempt in attempts.items():
            with pytest.raises(lessor.NotAllowed, match="the key of this client may not"):
                pytest.fail(f"{what}: {attempt()}")
        assert eve.leases(all_namespaces=True) == []
        assert eve.sessions(all_namespaces=True) == []
        assert eve.events(since=0).events == ()
        refused = transfer_leadership(alone.endpoints[1], 0, 60)
        assert refused.answer is None
        assert lease.held
    said = "eve at 127.0.0.1: the key of this client may not see 'default'"
    assert f"requests_not_allowed: {said}" in caplog.messages
    assert alone.counted("requests_not_allowed") >= before + len(attempts)
    boss.revoke_key("eve")


def test_only_who_may_operate_hands_over_the_leadership_and_makes_backups(
    alone: Keyed, boss: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(known(alone, boss, "hal", "manage")))
    refused = transfer_leadership(alone.endpoints[1], 0, 60)
    assert "may not operate the cluster" in refused.error
    assert ask_status([alone.endpoints[1]], 60).healthy
    with lessor.connect(alone.connect_to, request_timeout=60) as hal:
        with pytest.raises(lessor.NotAllowed, match="may not operate the cluster"):
            list(fetch_state(hal, [alone.endpoints[1]], 60))
        boss.allow_key("hal", right="operate")
        assert list(fetch_state(hal, [alone.endpoints[1]], 60))
    assert alone.counted("requests_not_allowed")
    assert transfer_leadership(alone.endpoints[1], 0, 60).answer is not None


def test_a_client_holds_and_sees_what_its_right_is_for(alone: Keyed, boss: lessor.Client) -> None:
    key = known(alone, boss, "bob", "hold", under="nightly")
    with lessor.connect(alone.connect_to, key=key, request_timeout=60) as bob, boss.lock("other"):
        with bob.lock(("nightly", "eu"), ttl=30) as lease:
            lease.renew()
            assert [view.path for view in bob.leases()] == [("nightly", "eu")]
            assert len(boss.leases()) == 2
        with pytest.raises(lessor.NotAllowed, match="may not hold 'default/other'"):
            bob.acquire("other", timeout=0)


def test_events_and_the_log_say_who_broke_a_lease(
    alone: Keyed, boss: lessor.Client, caplog: pytest.LogCaptureFixture
) -> None:
    since = boss.revision()
    with caplog.at_level(logging.INFO):
        lease = boss.acquire("watched", timeout=0)
        boss.break_lease(lease.token, "it hangs")
        until(lambda: "alice at 127.0.0.1: broken default/watched" in caplog.text, "the log line")
    assert "it hangs" in caplog.text
    events = boss.events("watched", since=since).events
    said = [(event.kind, event.who, event.address) for event in events]
    assert said == [("granted", "alice", ""), ("broken", "alice", "127.0.0.1")]


def test_a_right_and_a_key_are_taken_away_at_once(alone: Keyed, boss: lessor.Client) -> None:
    key = known(alone, boss, "carl", "hold")
    with lessor.connect(alone.connect_to, key=key, request_timeout=60) as carl:
        carl.acquire("mine", timeout=0).release()
        assert boss.revoke_key("carl", right="hold", namespace="default")
        with pytest.raises(lessor.NotAllowed):
            carl.acquire("mine", timeout=0)
        assert boss.revoke_key("carl")
        with pytest.raises(lessor.KeyRefused, match="does not accept the key of 'carl'"):
            carl.leases()


def test_over_its_quota_a_client_is_refused_and_others_are_served(alone: Keyed, boss: lessor.Client) -> None:
    key = known(alone, boss, "finn", "hold")
    assert boss.allow_key("finn", sessions=1, claims=2)
    with lessor.connect(alone.connect_to, key=key, request_timeout=60) as finn:
        held = [finn.acquire(name, timeout=0) for name in ("q1", "q2")]
        with pytest.raises(lessor.ServiceBusy, match="'finn' has as many claims as its quota allows: 2"):
            finn.acquire("q3", timeout=0)
        with (
            lessor.connect(alone.connect_to, key=key, request_timeout=60) as second,
            pytest.raises(lessor.ServiceBusy, match="'finn' has as many sessions as its quota allows: 1"),
        ):
            second.acquire("q3", timeout=0)
        boss.acquire("q3", timeout=0).release()
        held.pop().release()
        finn.acquire("q3", timeout=0).release()
        assert boss.allow_key("finn", claims=0, requests=1_000)
        finn.acquire("q4", timeout=0).release()
        rule = {rule.name: rule for rule in boss.keys()}["finn"]  # noqa: SIM118 - it is no dictionary
        assert (rule.sessions, rule.claims, rule.requests) == (1, 0, 1_000)
        held.pop().release()
    boss.revoke_key("finn")


def test_a_byte_quota_is_set_by_the_client_or_the_command(
    alone: Keyed, boss: lessor.Client, capfd, monkeypatch
) -> None:
    key = known(alone, boss, "kim", "hold")
    assert boss.allow_key("kim", bytes=10_000)
    with lessor.connect(alone.connect_to, key=key, request_timeout=60) as kim:
        held = [kim.acquire("b1", timeout=0, data=bytes(6_000))]
        with pytest.raises(lessor.ServiceBusy, match="'kim'"):
            kim.acquire("b2", timeout=0, data=bytes(6_000))
        monkeypatch.setenv("LESSOR_KEY", str(alone.key("alice")))
        monkeypatch.setenv("LESSOR_ENDPOINTS", alone.connect_to)
        assert run_main(capfd, "keys", "allow", "kim", "--bytes", "50000").out == "allowed: kim\n"
        held.append(kim.acquire("b2", timeout=0, data=bytes(6_000)))
        rule = {rule.name: rule for rule in boss.keys()}["kim"]  # noqa: SIM118 - it is no dictionary
        assert rule.bytes == 50_000 > rule.bytes_used > 12_000
    boss.revoke_key("kim")


def test_the_commands_give_and_take_no_more_than_they_say(alone: Keyed, boss, capfd, monkeypatch, caplog) -> None:
    key = known(alone, boss, "lea", "hold", under="nightly")
    monkeypatch.setenv("LESSOR_KEY", str(alone.key("alice")))
    monkeypatch.setenv("LESSOR_ENDPOINTS", alone.connect_to)
    assert "whole cluster" in run_main(capfd, "keys", "allow", "lea", "--right", "operate", "--namespace", "n").err
    assert "give --right" in run_main(capfd, "keys", "revoke", "lea", "--namespace", "n").err
    assert "with --under" in run_main(capfd, "keys", "revoke", "lea", "--right", "hold").err
    assert boss.allow_key("twice", alone.key("alice").with_suffix(".pub").read_text().split()[0], right="see")
    until(lambda: "alice.pub may do everything" in caplog.text, "a warning")
    boss.revoke_key("twice")
    monkeypatch.setenv("LESSOR_KEY", str(key))
    assert "nobody holds" in run_main(capfd, "show", "--path", "nightly/a").err
    boss.revoke_key("lea")


def test_the_command_sets_and_shows_quotas(
    alone: Keyed, boss: lessor.Client, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(alone.key("alice")))
    monkeypatch.setenv("LESSOR_ENDPOINTS", alone.connect_to)
    known(alone, boss, "ivy", "hold")
    assert run_main(capfd, "keys", "allow", "ivy", "--claims", "5", "--requests", "70") == Done(0, "allowed: ivy\n", "")
    assert run_main(capfd, "keys", "allow", "ivy", "--claims", "5") == Done(0, "nothing new: ivy\n", "")
    assert run_main(capfd, "keys", "allow", "ivy", "--sessions", "9999999999").err.startswith(
        "lessor keys allow: the quota of sessions must be between 0 and"
    )
    assert "give --public, --right, or a quota" in run_main(capfd, "keys", "allow", "ivy").err
    (row,) = [line.split() for line in run_main(capfd, "keys", "list").out.splitlines() if line.startswith("ivy")]
    assert row[:5] == ["ivy", "1", "-", "5", "70"]
    listed = json.loads(run_main(capfd, "keys", "list", "--json").out)["keys"]
    (rule,) = [rule for rule in listed if rule["name"] == "ivy"]
    assert (rule["sessions"], rule["claims"], rule["requests"]) == (0, 5, 70)
    boss.revoke_key("ivy")


def busy(alone: Keyed) -> int:
    (node,) = ask_status([alone.endpoints[1]], 60).nodes
    assert node.answer is not None
    return {counter.name: counter.value for counter in node.answer.counters}["requests_busy"]


def test_a_client_over_its_requests_a_second_waits_and_others_do_not(
    alone: Keyed, boss: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(alone.key("alice")))
    key = known(alone, boss, "gil", "hold")
    assert boss.allow_key("gil", requests=4)
    with lessor.connect(alone.connect_to, key=key, request_timeout=60) as gil:
        before = busy(alone)
        for _ in range(6):
            gil.acquire("slow", timeout=0).release()
            boss.acquire("fast", timeout=0).release()
        assert busy(alone) > before
    boss.revoke_key("gil")


def test_the_feed_brings_only_what_a_reader_may_see(alone: Keyed, boss: lessor.Client) -> None:
    key = known(alone, boss, "dora", "see", under="open")
    feed = of_role(alone.endpoints[1], Role.FEED)
    with context_with(key) as context, context_with(alone.key("alice")) as all_seeing:
        dora, alice = FeedSubscriber(context, feed), FeedSubscriber(all_seeing, feed)
        nosy = FeedSubscriber(context, feed, namespace="default", path=("secret",))
        assert dora.wait_connected(60_000)
        assert nosy.wait_connected(60_000)
        assert alice.wait_connected(60_000)

        def heard() -> bool:
            boss.acquire("secret", timeout=0).release()
            boss.acquire("open", timeout=0).release()
            event = dora.next(50)
            assert event is None or event.path == ("open",)
            return event is not None

        until(heard, "an event that the reader may see")
        missed = {("secret",), ("open",)}

        def heard_all() -> bool:
            boss.acquire("secret", timeout=0).release()  # again each time: her subscription may take effect late
            boss.acquire("open", timeout=0).release()
            event = alice.next(50)
            missed.discard(event.path if event is not None else ())
            return not missed

        until(heard_all, "all events for who may see them")
        while (event := dora.next(50)) is not None:
            assert event.path == ("open",)
        assert nosy.next(50) is None

        boss.revoke_key("dora", right="see", namespace="default", under="open")
        boss.allow_key("dora", right="see", namespace="default", under="later")

        def heard_later() -> bool:
            boss.acquire("later", timeout=0).release()
            event = dora.next(50)
            return event is not None and event.path == ("later",)

        until(heard_later, "an event of the new right")
        boss.acquire("open", timeout=0).release()
        while (event := dora.next(50)) is not None:
            assert event.path == ("later",)
        for reader in (dora, alice, nosy):
            reader.close()


def test_a_reader_that_sends_other_things_gets_no_subscription_of_others(alone: Keyed, boss: lessor.Client) -> None:
    """After such a message, ZeroMQ would apply the next subscription to the wrong reader."""
    key = known(alone, boss, "eric", "see", under="open")
    feed = of_role(alone.endpoints[1], Role.FEED)
    with context_with(key) as context, context_with(alone.key("alice")) as all_seeing:
        nosy = context.socket(zmq.XSUB)
        credentials = read_client(key)
        nosy.curve_publickey, nosy.curve_secretkey = credentials.public, credentials.secret
        nosy.curve_serverkey = credentials.services[0]
        nosy.connect(feed)
        nosy.send(b"\1")
        until(lambda: boss.acquire("open", timeout=0).release() or nosy.poll(20), "the first event")
        for _ in range(5):
            nosy.send(b"hello")
            alice = FeedSubscriber(all_seeing, feed)  # to everything
            assert alice.wait_connected(60_000)
            late = FeedSubscriber(context, feed)
            assert late.wait_connected(60_000)
            boss.acquire("secret", timeout=0).release()
            boss.acquire("open", timeout=0).release()
            while (event := late.next(100)) is not None:
                assert event.path == ("open",)
            alice.close()
            late.close()
        nosy.close()


def test_rights_survive_restarts_and_reach_every_node(tmp_path: Path) -> None:
    with keyed(tmp_path, 3) as cluster:
        with lessor.connect(cluster.connect_to, key=cluster.key("alice"), request_timeout=60) as boss:
            key = known(cluster, boss, "bob", "hold")
        for node in cluster.endpoints:
            cluster.stop(node)
            cluster.start(node)
            assert cluster.take(key=key)
        for endpoint in cluster.endpoints.values():
            until(lambda endpoint=endpoint: ask_status([endpoint], 10, key).answers, "each node to know the key")


def test_a_wider_subscription_is_narrowed_to_the_rights() -> None:
    from lessor.core.wire.access import Grant, Right

    reader = Identity("x", (Grant(Right.SEE, "n", ("a",)), Grant(Right.SEE, "m", ())))
    assert topics_within(b"", reader) == [topic_of("n", ("a",)), topic_of("m", ())]
    assert topics_within(topic_of("n", ()), reader) == [topic_of("n", ("a",))]
    assert topics_within(topic_of("n", ("a", "b")), reader) == [topic_of("n", ("a", "b"))]
    assert topics_within(topic_of("n", ("ab",)), reader) == []
    assert topics_within(b"", Identity("boss")) == [b""]
    assert topics_within(b"", None) == []
