"""Keys stored in the cluster: a client can read and change only what its current rights allow."""

import json
import logging
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import zmq

import lessor
from lessor.client.ops.backup import fetch_state
from lessor.client.ops.status import query_status, transfer_leadership
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.transport.feed_rights import restrict_topic
from lessor.transport.feed_subscriber import FeedSubscriber
from lessor.transport.security.keys import Identity, read_client_credentials
from lessor.transport.topics import encode_topic

from ..cli.commands import CliResult, run_main
from ..support.keyed import Keyed, context_with, keyed
from ..support.waiting import until


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Keyed]:
    with keyed(tmp_path_factory.mktemp("rights"), 1) as cluster:
        cluster.wait_for_upgrade()
        yield cluster


@pytest.fixture
def operator(single: Keyed) -> Iterator[lessor.Client]:
    """An operator whose key is in the nodes' key directory."""
    with lessor.connect(single.connect_to, key=single.key("alice")) as client:
        yield client


def register_key(single: Keyed, operator: lessor.Client, name: str, right: str | None = None, **scope: str) -> Path:
    """Create a key that is known only to the replicated state, and grant it a right."""
    private = single.root / f"unknown-keys/{name}.key"
    if not private.exists():
        single.make_unknown_key(name)
    public = private.with_suffix(".pub").read_text().split()[0]
    assert operator.allow_key(
        name, public, right=right, namespace=scope.get("namespace", "default"), under=scope.get("under")
    )
    return private


def test_a_key_without_rights_reads_and_changes_nothing(
    single: Keyed, operator: lessor.Client, caplog: pytest.LogCaptureFixture
) -> None:
    before = single.counted("requests_not_allowed")
    single.nodes[1].counters._warned_at.clear()  # another test may have caused the same line just before
    with (
        lessor.connect(single.connect_to, key=register_key(single, operator, "eve")) as eve,
        operator.lock("job") as lease,
    ):
        attempts = {
            "acquire": lambda: eve.acquire("x", timeout=0),
            "describe": lambda: eve.describe("job"),
            "break": lambda: eve.break_lease(lease.token, "why not"),
            "write": lambda: eve.write_register("job", b"x", lease.token),
            "create": lambda: eve.create_namespace("mine"),
            "allow": lambda: eve.allow_key("eve", right="operate"),
            "keys": eve.keys,
            "leases": lambda: eve.leases(all_namespaces=True),
            "sessions": lambda: eve.sessions(all_namespaces=True),
            "events": lambda: eve.events(since=0),
        }
        for action, attempt in attempts.items():
            with pytest.raises(lessor.NotAllowed, match="the key of this client may not"):
                pytest.fail(f"{action}: {attempt()}")
        refused = transfer_leadership(single.endpoints[1], 0, 60)
        assert refused.response is None
        assert lease.held
    logged = [message for message in caplog.messages if message.endswith("[requests_not_allowed]")]
    assert any(message.startswith("eve at 127.0.0.1: ") and "namespace 'default'" in message for message in logged)
    assert single.counted("requests_not_allowed") >= before + len(attempts)
    operator.revoke_key("eve")


@pytest.mark.slow
def test_leader_transfer_and_backup_require_the_operate_right(
    single: Keyed, operator: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(register_key(single, operator, "hal", "manage")))
    refused = transfer_leadership(single.endpoints[1], 0, 60)
    assert "may not operate the cluster" in refused.error
    assert query_status([single.endpoints[1]], 60).healthy
    with lessor.connect(single.connect_to) as hal:
        with pytest.raises(lessor.NotAllowed, match="may not operate the cluster"):
            list(fetch_state(hal, [single.endpoints[1]], 60))
        operator.allow_key("hal", right="operate")
        assert list(fetch_state(hal, [single.endpoints[1]], 60))
    assert single.counted("requests_not_allowed")
    assert transfer_leadership(single.endpoints[1], 0, 60).response is not None


def test_client_holds_and_sees_only_paths_covered_by_its_right(single: Keyed, operator: lessor.Client) -> None:
    key = register_key(single, operator, "bob", "hold", under="nightly")
    with lessor.connect(single.connect_to, key=key) as bob, operator.lock("other"):
        with bob.lock(("nightly", "eu"), ttl=30) as lease:
            lease.renew()
            assert [view.path for view in bob.leases()] == [("nightly", "eu")]
            assert len(operator.leases()) == 2
        with pytest.raises(lessor.NotAllowed, match=r"may not hold 'other' in namespace 'default'.*lessor keys allow"):
            bob.acquire("other", timeout=0)


def test_events_and_the_log_say_who_broke_a_lease(
    single: Keyed, operator: lessor.Client, caplog: pytest.LogCaptureFixture
) -> None:
    since = operator.revision()
    with caplog.at_level(logging.INFO):
        lease = operator.acquire("watched", timeout=0)
        operator.break_lease(lease.token, "it hangs")
        until(lambda: "alice at 127.0.0.1: broken 'watched' in namespace 'default'" in caplog.text, "the log line")
    assert "it hangs" in caplog.text
    events = operator.events("watched", since=since).events
    summary = [(event.kind, event.who, event.address) for event in events]
    assert summary == [("granted", "alice", ""), ("broken", "alice", "127.0.0.1")]


def test_revoking_a_right_or_a_key_takes_effect_immediately(single: Keyed, operator: lessor.Client) -> None:
    key = register_key(single, operator, "carl", "hold")
    with lessor.connect(single.connect_to, key=key) as carl:
        carl.acquire("mine", timeout=0).release()
        assert operator.revoke_key("carl", right="hold", namespace="default")
        with pytest.raises(lessor.NotAllowed):
            carl.acquire("mine", timeout=0)
        assert operator.revoke_key("carl")
        with pytest.raises(lessor.KeyRefused, match="rejected the key of 'carl'"):
            carl.leases()


@pytest.mark.slow
@pytest.mark.progress_messages
def test_a_waiter_and_a_watch_outlast_a_restart_and_log_a_rejected_key(
    single: Keyed, operator: lessor.Client, caplog: pytest.LogCaptureFixture
) -> None:
    key = register_key(single, operator, "wes", "hold")
    public, blocker = key.with_suffix(".pub").read_text().split()[0], operator.acquire("queue", ttl=600)
    with (
        ThreadPoolExecutor() as pool,
        lessor.connect(single.connect_to, key=key) as wes,
        wes.watch("queue") as watch,
    ):
        wait = pool.submit(wes.acquire, "queue")
        assert watch.next(60).kind == "queued"
        event = pool.submit(watch.next)
        single.stop()
        single.start()  # until it has loaded its data, the node rejects the key
        operator.revoke_key("wes", public)
        for start in ("waiting for a lock", "cannot watch 'queue'"):
            until(lambda start=start: re.search(f"{start}.*rejected the key of 'wes'", caplog.text), start)
        operator.allow_key("wes", public)
        blocker.release()
        assert wait.result(60).held
        assert event.result(60)
    operator.revoke_key("wes")


@pytest.mark.slow
def test_commands_that_can_see_nothing_say_so(
    single: Keyed, operator: lessor.Client, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(register_key(single, operator, "ned")))
    for command in ("ls", "watch", "top"):
        result = run_main(capfd, command, "--endpoints", single.connect_to)
        assert result.code == 1
        assert "may not see" in " ".join((result.out + result.err).split())
    operator.revoke_key("ned")


@pytest.mark.slow
def test_client_over_quota_is_refused_while_others_are_served(single: Keyed, operator: lessor.Client) -> None:
    key = register_key(single, operator, "finn", "hold")
    assert operator.allow_key("finn", sessions=1, claims=2)
    with lessor.connect(single.connect_to, key=key) as finn:
        held = [finn.acquire(name, timeout=0) for name in ("q1", "q2")]
        with pytest.raises(lessor.ServiceBusy, match=r"'finn'.* claims .* 2"):
            finn.acquire("q3", timeout=0)
        with (
            lessor.connect(single.connect_to, key=key) as second,
            pytest.raises(lessor.ServiceBusy, match=r"'finn'.* sessions .* 1"),
        ):
            second.acquire("q3", timeout=0)
        operator.acquire("q3", timeout=0).release()
        held.pop().release()
        finn.acquire("q3", timeout=0).release()
        assert operator.allow_key("finn", claims=0, requests=1_000)
        finn.acquire("q4", timeout=0).release()
        rule = {rule.name: rule for rule in operator.keys()}["finn"]  # noqa: SIM118 - not a dict
        assert (rule.sessions, rule.claims, rule.requests) == (1, 0, 1_000)
        held.pop().release()
    operator.revoke_key("finn")


@pytest.mark.slow
def test_a_byte_quota_is_set_by_the_client_or_the_command(
    single: Keyed, operator: lessor.Client, capfd, monkeypatch
) -> None:
    key = register_key(single, operator, "kim", "hold")
    assert operator.allow_key("kim", bytes=10_000)
    with lessor.connect(single.connect_to, key=key) as kim:
        held = [kim.acquire("b1", timeout=0, data=bytes(6_000))]
        with pytest.raises(lessor.ServiceBusy, match="'kim'"):
            kim.acquire("b2", timeout=0, data=bytes(6_000))
        monkeypatch.setenv("LESSOR_KEY", str(single.key("alice")))
        monkeypatch.setenv("LESSOR_ENDPOINTS", single.connect_to)
        assert run_main(capfd, "keys", "allow", "kim", "--bytes", "50000").out == "allowed: kim\n"
        held.append(kim.acquire("b2", timeout=0, data=bytes(6_000)))
        rule = {rule.name: rule for rule in operator.keys()}["kim"]  # noqa: SIM118 - not a dict
        assert rule.bytes == 50_000 > rule.bytes_used > 12_000
    operator.revoke_key("kim")


def test_allow_and_revoke_commands_never_exceed_the_requested_scope(
    single: Keyed, operator, capfd, monkeypatch, caplog
) -> None:
    key = register_key(single, operator, "lea", "hold", under="nightly")
    monkeypatch.setenv("LESSOR_KEY", str(single.key("alice")))
    monkeypatch.setenv("LESSOR_ENDPOINTS", single.connect_to)
    assert "cluster-wide" in run_main(capfd, "keys", "allow", "lea", "--right", "operate", "--namespace", "n").err
    assert "require --right" in run_main(capfd, "keys", "revoke", "lea", "--namespace", "n").err
    assert "with --under" in run_main(capfd, "keys", "revoke", "lea", "--right", "hold").err
    assert operator.allow_key("twice", single.key("alice").with_suffix(".pub").read_text().split()[0], right="see")
    until(lambda: "alice.pub has full access" in caplog.text, "a warning")
    operator.revoke_key("twice")
    monkeypatch.setenv("LESSOR_KEY", str(key))
    assert "nobody holds" in run_main(capfd, "show", "--path", "nightly/a").err
    operator.revoke_key("lea")


def test_commands_report_a_change_that_affects_no_client(single: Keyed, operator, capfd, monkeypatch) -> None:
    register_key(single, operator, "noah", "hold", under="nightly")
    monkeypatch.setenv("LESSOR_KEY", str(single.key("alice")))
    monkeypatch.setenv("LESSOR_ENDPOINTS", single.connect_to)
    typo = run_main(capfd, "keys", "revoke", "naoh")
    assert (typo.code, typo.out) == (1, "")
    assert "nothing was revoked: the cluster has no client named 'naoh' (did you mean 'noah'?)" in typo.err
    inexact = run_main(capfd, "keys", "revoke", "noah", "--right", "hold", "--json")
    assert (inexact.code, inexact.json["changed"]) == (1, False)
    assert "nothing was revoked: 'noah' still has these rights: hold /nightly in default" in inexact.err
    assert "does not have this public key" in run_main(capfd, "keys", "revoke", "noah", "--public", "ab" * 32).err
    keyless = run_main(capfd, "keys", "allow", "naoh", "--right", "see")
    assert "warning: 'naoh' has no public key in the cluster (did you mean 'noah'?)" in keyless.err
    for name in ("naoh", "noah"):
        assert run_main(capfd, "keys", "revoke", name) == CliResult(0, f"revoked: {name}\n", "")


@pytest.mark.slow
def test_a_refusal_suggests_path_for_a_plain_name_with_a_slash(single: Keyed, operator, capfd, monkeypatch) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(register_key(single, operator, "mia", "hold", under="nightly")))
    monkeypatch.setenv("LESSOR_ENDPOINTS", single.connect_to)
    hint = "'nightly/a' is treated as a plain name, so pass --path"
    assert hint in run_main(capfd, "lock", "nightly/a", "--", "true").err
    assert hint in run_main(capfd, "show", "nightly/a").err
    for name in (["weekly"], ["--path", "weekly/a"]):
        refusal = run_main(capfd, "show", *name).err
        assert ("may not see" in refusal, "pass --path" in refusal) == (True, False)
    operator.revoke_key("mia")


@pytest.mark.slow
def test_the_command_sets_and_shows_quotas(
    single: Keyed, operator: lessor.Client, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(single.key("alice")))
    monkeypatch.setenv("LESSOR_ENDPOINTS", single.connect_to)
    register_key(single, operator, "ivy", "hold")
    assert run_main(capfd, "keys", "allow", "ivy", "--claims", "5", "--requests", "70") == CliResult(
        0, "allowed: ivy\n", ""
    )
    assert run_main(capfd, "keys", "allow", "ivy", "--claims", "5") == CliResult(0, "unchanged: ivy\n", "")
    assert run_main(capfd, "keys", "allow", "ivy", "--sessions", "9999999999").err.startswith(
        "lessor keys allow: the sessions quota must be between 0 and"
    )
    assert "specify --public, --right, or a quota" in run_main(capfd, "keys", "allow", "ivy").err
    (row,) = [line.split() for line in run_main(capfd, "keys", "list").out.splitlines() if line.startswith("ivy")]
    assert row[:5] == ["ivy", "1", "-", "5", "70"]
    rules = json.loads(run_main(capfd, "keys", "list", "--json").out)["keys"]
    (rule,) = [rule for rule in rules if rule["name"] == "ivy"]
    assert (rule["sessions"], rule["claims"], rule["requests"]) == (0, 5, 70)
    operator.revoke_key("ivy")


def busy_count(single: Keyed) -> int:
    (node,) = query_status([single.endpoints[1]], 60).nodes
    assert node.response is not None
    return {counter.name: counter.value for counter in node.response.counters}["requests_busy"]


@pytest.mark.slow
def test_rate_limit_throttles_only_the_offending_client(
    single: Keyed, operator: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(single.key("alice")))
    key = register_key(single, operator, "gil", "hold")
    assert operator.allow_key("gil", requests=4)
    with lessor.connect(single.connect_to, key=key) as gil:
        before = busy_count(single)

        def is_throttled() -> bool:  # on a stalled machine, any fixed number of requests may stay within the quota
            for _ in range(6):
                gil.acquire("slow", timeout=0).release()
                operator.acquire("fast", timeout=0).release()
            return busy_count(single) > before

        until(is_throttled, "a request to be refused")
    conditions = query_status([single.endpoints[1]], 60).conditions
    assert any("key 'gil' has reached its --requests quota" in condition.cause for condition in conditions)
    operator.revoke_key("gil")


@pytest.mark.slow
def test_feed_delivers_only_events_that_the_subscriber_may_see(single: Keyed, operator: lessor.Client) -> None:
    key = register_key(single, operator, "dora", "see", under="open")
    feed = for_role(single.endpoints[1], Role.FEED)
    with context_with(key) as context, context_with(single.key("alice")) as admin_context:
        dora, alice = FeedSubscriber(context, feed), FeedSubscriber(admin_context, feed)
        eavesdropper = FeedSubscriber(context, feed, namespace="default", path=("secret",))
        assert dora.wait_connected(60_000)
        assert eavesdropper.wait_connected(60_000)
        assert alice.wait_connected(60_000)

        def has_event() -> bool:
            operator.acquire("secret", timeout=0).release()
            operator.acquire("open", timeout=0).release()
            event = dora.next(50)
            assert event is None or event.path == ("open",)
            return event is not None

        until(has_event, "an event that the reader may see")
        missed = {("secret",), ("open",)}

        def has_all_events() -> bool:
            operator.acquire("secret", timeout=0).release()  # retry, since the subscription may take effect late
            operator.acquire("open", timeout=0).release()
            event = alice.next(50)
            missed.discard(event.path if event is not None else ())
            return not missed

        until(has_all_events, "all events to reach the unrestricted subscriber")
        while (event := dora.next(50)) is not None:
            assert event.path == ("open",)
        assert eavesdropper.next(50) is None

        operator.revoke_key("dora", right="see", namespace="default", under="open")
        operator.allow_key("dora", right="see", namespace="default", under="later")

        def has_later_event() -> bool:
            operator.acquire("later", timeout=0).release()
            event = dora.next(50)
            return event is not None and event.path == ("later",)

        until(has_later_event, "an event of the new right")
        operator.acquire("open", timeout=0).release()
        while (event := dora.next(50)) is not None:
            assert event.path == ("later",)
        for reader in (dora, alice, eavesdropper):
            reader.close()


@pytest.mark.slow
def test_stray_message_does_not_leak_another_readers_subscription(single: Keyed, operator: lessor.Client) -> None:
    """After such a message, ZeroMQ would apply the next subscription to the wrong reader."""
    key = register_key(single, operator, "eric", "see", under="open")
    feed = for_role(single.endpoints[1], Role.FEED)
    with context_with(key) as context, context_with(single.key("alice")) as admin_context:
        eavesdropper = context.socket(zmq.XSUB)
        credentials = read_client_credentials(key)
        eavesdropper.curve_publickey, eavesdropper.curve_secretkey = credentials.public, credentials.secret
        eavesdropper.curve_serverkey = credentials.service_keys[0]
        eavesdropper.connect(feed)
        eavesdropper.send(b"\1")
        until(lambda: operator.acquire("open", timeout=0).release() or eavesdropper.poll(20), "the first event")
        for _ in range(5):
            eavesdropper.send(b"hello")
            alice = FeedSubscriber(admin_context, feed)  # to everything
            assert alice.wait_connected(60_000)
            late = FeedSubscriber(context, feed)
            assert late.wait_connected(60_000)
            operator.acquire("secret", timeout=0).release()
            operator.acquire("open", timeout=0).release()
            while (event := late.next(100)) is not None:
                assert event.path == ("open",)
            alice.close()
            late.close()
        eavesdropper.close()


@pytest.mark.deep
def test_rights_survive_restarts_and_reach_every_node(tmp_path: Path) -> None:
    with keyed(tmp_path, 3) as cluster:
        with lessor.connect(cluster.connect_to, key=cluster.key("alice")) as operator:
            key = register_key(cluster, operator, "bob", "hold")
        for node in cluster.endpoints:
            cluster.stop(node)
            cluster.start(node)
            assert cluster.take(key=key)
        for endpoint in cluster.endpoints.values():
            until(lambda endpoint=endpoint: query_status([endpoint], 10, key).responses, "each node to know the key")


def test_a_wider_subscription_is_narrowed_to_the_rights() -> None:
    from lessor.core.wire.access import Grant, Right

    reader = Identity("x", (Grant(Right.SEE, "n", ("a",)), Grant(Right.SEE, "m", ())))
    assert restrict_topic(b"", reader) == [encode_topic("n", ("a",)), encode_topic("m", ())]
    assert restrict_topic(encode_topic("n", ()), reader) == [encode_topic("n", ("a",))]
    assert restrict_topic(encode_topic("n", ("a", "b")), reader) == [encode_topic("n", ("a", "b"))]
    assert restrict_topic(encode_topic("n", ("ab",)), reader) == []
    assert restrict_topic(b"", Identity("boss")) == [b""]
    assert restrict_topic(b"", None) == []
