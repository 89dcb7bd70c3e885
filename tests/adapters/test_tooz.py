"""The tooz driver passes tooz's own test suite, plus tests of what that suite does not cover."""

import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
from tooz import ToozError, coordination

import lessor
from lessor.actors.embedded import Embedded
from lessor.adapters.tooz import LessorDriver
from lessor.core.wire.commands import Renew
from lessor.testing import Cluster
from lessor.transport.packets import decode_packet

from ..docs.manual import example
from ..support.children import read_program
from ..support.names import UNICODE_NAME
from ..support.nodes import running_node
from ..support.project import ROOT
from ..support.startup.adjustments import PATIENCE_S
from ..support.timeouts import escalating_timeouts, extended_close_timeouts
from ..support.waiting import until

Start = Callable[..., LessorDriver]


def tooz_url(endpoints: str) -> str:
    return "lessor://" + endpoints.replace("tcp://", "")


def acquire_briefly(lock: Any) -> bool:
    """Acquire with a short timeout, and retry with a longer one if the machine stalls before the node responds."""
    *shorter, longest = escalating_timeouts(0.1)
    for timeout in shorter:
        with suppress(coordination.ToozConnectionError):
            return bool(lock.acquire(timeout=timeout))
    return bool(lock.acquire(timeout=longest))


@pytest.fixture(autouse=True)
def long_timeout(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The driver always passes its own timeout to the client."""
    if not request.node.get_closest_marker("default_timeouts"):
        monkeypatch.setattr("lessor.adapters.tooz.DEFAULT_TIMEOUT", str(PATIENCE_S))


@pytest.fixture
def start(node: Embedded, request: pytest.FixtureRequest) -> Iterator[Start]:
    started: list[Any] = []

    def start_coordinator(member: str, options: str = "") -> Any:
        url = f"{tooz_url(node.endpoints)}/{request.node.originalname}{options}"
        started.append(coordination.get_coordinator(url, member.encode()))
        started[-1].start()
        return started[-1]

    yield start_coordinator
    for coordinator in started:
        if coordinator.is_started:
            coordinator.stop()


@pytest.mark.deep
@pytest.mark.timeout(900)
def test_the_upstream_tooz_suite_passes() -> None:
    with Cluster(3) as cluster:
        environment = {**os.environ, "TOOZ_TEST_URL": tooz_url(cluster.endpoints)}
        command = [sys.executable, ROOT / "tests" / "adapters" / "tooz_suite.py"]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    report = json.loads(result.stdout.splitlines()[-1])
    assert report["failures"] == [], "\n".join(report["failures"])
    assert (report["run"], report["skipped"]) == (
        98,
        ["This test only works with coordinators that have the ability to destroy groups."],
    )


@pytest.mark.deep
def test_the_documented_example_runs(node: Embedded, capsys: pytest.CaptureFixture[str]) -> None:
    block = example("from tooz import", language="python")
    exec(re.sub(r'"lessor://[^"?]+', f'"{tooz_url(node.endpoints)}', block.text), {})
    assert capsys.readouterr().out == block.output == "only here\n"


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("lessor://7411", "an endpoint must look like tcp://HOST:PORT"),
        ("lessor://", "a URL must look like lessor://h1:7411"),
        ("lessor://:password@127.0.0.1:7411", "with no password .* got 'lessor://…@127.0.0.1:7411'"),
        ("lessor://127.0.0.1:7411,x y:1", "the host of an endpoint"),
        (
            "lessor://127.0.0.1:7411?timeout=soon",
            "timeout must be a number of seconds or a duration like 1m30s, got 'soon'",
        ),
        ("lessor://127.0.0.1:7411?timeout=0", "session timeout must be between"),
        ("lessor://127.0.0.1:7411?timout=5", "unknown option timout; the options are timeout, membership_timeout"),
        ("lessor://127.0.0.1:7411?lock_timeout=0", "lock_timeout must be between"),
        ("lessor://127.0.0.1:7411?leader_timeout=x", "leader_timeout must be a number of seconds"),
        ("lessor://127.0.0.1:7411/${NAMESPACE}?timeout=5", "a URL must look like"),
        ("lessor://127.0.0.1:7411/a?namespace=b", "the URL specifies two namespaces"),
    ],
)
def test_an_invalid_url_is_refused(url: str, text: str) -> None:
    with pytest.raises(ToozError, match=text):
        coordination.get_coordinator(url, b"one")


@pytest.mark.parametrize(
    "tail", ["/shop # production", "/shop#1", "#/shop", "/shop,127.0.0.2/shop", "/${NAME}", "/a%20b", "/a/b", '/shop"']
)
def test_a_url_that_the_client_refuses_is_refused_for_the_same_reason(tail: str) -> None:
    with pytest.raises(lessor.BadRequest) as by_client:
        lessor.connect(f"lessor://127.0.0.1{tail}")
    with pytest.raises(ToozError) as by_driver:
        coordination.get_coordinator(f"lessor://127.0.0.1{tail}", b"one")
    assert str(by_driver.value) == str(by_client.value)


@pytest.mark.parametrize(
    ("tail", "namespace"),
    [("", "default"), ("/shop ", "shop"), ("/shop/?timeout=5", "shop"), ("?namespace=team:a/b", "team:a/b")],
)
def test_a_url_selects_its_namespace(tail: str, namespace: str) -> None:
    coordinator: Any = coordination.get_coordinator(f"lessor://127.0.0.1{tail}", b"one")
    assert coordinator._client.namespace == namespace


@pytest.mark.slow
def test_names_must_be_text(start: Start) -> None:
    with pytest.raises(ToozError, match=r"names must be UTF-8, got b'\\xff'"):
        start("one").create_group(b"\xff").get()


def test_locks_and_groups_may_have_invisible_characters(start: Start) -> None:
    coordinator, name = start("one"), UNICODE_NAME.encode()
    coordinator.create_group(name).get()
    assert list(coordinator.get_groups().get()) == [name]
    with coordinator.get_lock(name):
        assert not start("other").get_lock(name).acquire(blocking=False)


def test_a_coordinator_must_be_started_first(node: Embedded) -> None:
    with pytest.raises(ToozError, match="must be started first"):
        coordination.get_coordinator(tooz_url(node.endpoints), b"one").create_group(b"g")


@pytest.mark.default_timeouts
@pytest.mark.deep
def test_one_heartbeat_renews_groups_and_leaderships_in_one_packet(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinator = start("one")
    for group in (b"a", b"b", b"c"):
        coordinator.join_group_create(group)
        coordinator.watch_elected_as_leader(group, lambda event: event.group_id)
    assert sorted(coordinator.run_watchers()) == []
    protocol = coordinator._client._connection.protocol
    sent, take = [], protocol.take_output

    def take_output() -> Any:
        packets = take()
        for packet in packets:  # count only renewals, because a ping may be due at the same time
            operations = [getattr(message, "operation", None) for message in decode_packet(packet.frame)]
            sent.append(sum(isinstance(operation, Renew) for operation in operations))
        return packets

    monkeypatch.setattr(protocol, "take_output", take_output)
    assert coordinator.heartbeat() == 10
    assert [number for number in sent if number > 1] == [6]


@pytest.mark.deep
def test_a_coordinator_can_be_stopped_without_the_service() -> None:
    with running_node() as stopped_node:
        for timeout in escalating_timeouts(0.5):
            coordinator = coordination.get_coordinator(f"{tooz_url(stopped_node.endpoints)}?timeout={timeout}", b"one")
            with suppress(coordination.ToozConnectionError):  # the machine stalled for longer than the timeout
                coordinator.start(start_heart=True)
                coordinator.join_group_create(b"g")
                break
            if coordinator.is_started:
                coordinator.stop()
        assert coordinator.is_started
    with pytest.raises(coordination.ToozConnectionError):
        coordinator.get_members(b"g").get()
    coordinator.stop()
    assert not coordinator.heart.is_alive()


@pytest.mark.deep
def test_a_member_without_heartbeats_loses_its_membership(start: Start) -> None:
    coordinator, other = start("one", "?timeout=0.5"), start("other")
    coordinator.join_group_create(b"g")
    until(lambda: not other.get_members(b"g").get(), "its membership ends")
    with pytest.raises(coordination.MemberNotJoined):
        coordinator.update_capabilities(b"g", {}).get()
    coordinator.heartbeat()
    coordinator.join_group(b"g").get()


def test_a_lock_is_kept_without_heartbeats_and_any_thread_may_release_it(start: Start) -> None:
    coordinator, other = start("one"), start("other")
    lock = coordinator.get_lock(b"x")
    assert lock.acquire()
    assert lock.is_still_owner()
    assert not acquire_briefly(other.get_lock(b"x"))
    thread = threading.Thread(target=lock.release)
    thread.start()
    thread.join(60)
    assert not lock.acquired
    assert not lock.is_still_owner()
    assert not lock.release()
    assert not lock.break_()


def test_member_info_has_the_times_of_joining_and_of_the_last_heartbeat(start: Start) -> None:
    coordinator = start("one")
    coordinator.join_group_create(b"g", {"role": "primary"})
    info = coordinator.get_member_info(b"g", b"one").get()
    assert info["capabilities"] == {"role": "primary"}
    assert info["created_at"] <= info["updated_at"]


def expire(member: Any, observer: Any, *groups: bytes) -> None:
    """Join groups, and send no heartbeat until the memberships have ended."""
    for group in groups:
        member.join_group_create(group, {"group": group})
    until(lambda: not any(observer.get_members(group).get() for group in groups), "the memberships end")
    member._membership_ttl = 600  # so that the next ones survive a stall of the machine


SHORT = "?membership_timeout=0.3"


@pytest.mark.deep
def test_a_heartbeat_rejoins_with_the_capabilities(start: Start, caplog: pytest.LogCaptureFixture) -> None:
    coordinator, other = start("one", SHORT), start("other")
    expire(coordinator, other, b"g")
    coordinator.heartbeat()
    assert other.get_members_with_capabilities(b"g").get() == {b"one": {"group": b"g"}}
    assert "'one' rejoined group 'g'" in caplog.text


@pytest.mark.deep
def test_a_member_returns_after_an_outage() -> None:
    with Cluster(1) as cluster:
        coordinator = coordination.get_coordinator(f"{tooz_url(cluster.endpoints)}?membership_timeout=2", b"one")
        coordinator.start(start_heart=True)
        coordinator.join_group_create(b"g", {"weight": 1})
        coordinator.update_capabilities(b"g", {"weight": 2}).get()
        lease = coordinator._state.members["g"].lease
        cluster.pause(1)
        assert lease.lost.wait(60)
        cluster.resume(1)
        until(lambda: coordinator._state.members["g"].lease is not lease, "it has rejoined")
        assert until(lambda: coordinator.get_members_with_capabilities(b"g").get(), "it is seen") == {
            b"one": {"weight": 2}
        }
        coordinator.stop()


@pytest.mark.deep
def test_a_group_that_was_left_is_not_rejoined(start: Start) -> None:
    coordinator, other = start("one", SHORT), start("other")
    expire(coordinator, other, b"g")
    with pytest.raises(coordination.MemberNotJoined):
        coordinator.leave_group(b"g").get()
    coordinator.heartbeat()
    assert other.get_members(b"g").get() == set()


@pytest.mark.deep
def test_a_heartbeat_raises_for_a_deleted_group_and_rejoins_the_others(start: Start) -> None:
    coordinator, other = start("one", SHORT), start("other")
    expire(coordinator, other, b"deleted", b"g")
    other.delete_group(b"deleted").get()
    with pytest.raises(coordination.GroupNotCreated):
        coordinator.heartbeat()
    assert other.get_members(b"g").get() == {b"one"}
    coordinator.heartbeat()


@pytest.mark.deep
def test_a_heartbeat_raises_while_another_process_has_the_name(start: Start) -> None:
    coordinator, duplicate = start("one", SHORT), start("one", "?membership_timeout=600")
    expire(coordinator, duplicate, b"g")
    duplicate.join_group(b"g").get()
    with pytest.raises(coordination.MemberAlreadyExist):
        coordinator.heartbeat()
    duplicate.leave_group(b"g").get()
    coordinator.heartbeat()
    assert duplicate.get_members(b"g").get() == {b"one"}


@pytest.mark.deep
def test_a_member_that_was_removed_stays_out(start: Start) -> None:
    coordinator, duplicate = start("one", "?timeout=600"), start("one")
    coordinator.join_group_create(b"g")
    duplicate.leave_group(b"g").get()
    with pytest.raises(coordination.MemberNotJoined):
        coordinator.heartbeat()
    coordinator.heartbeat()
    assert duplicate.get_members(b"g").get() == set()


@pytest.mark.slow
def test_stop_releases_every_lock_and_locks_work_after_a_restart(node: Embedded) -> None:
    coordinator = coordination.get_coordinator(f"{tooz_url(node.endpoints)}/stopped?timeout=600", b"one")
    early = coordinator.get_lock(b"before the start")
    assert early.acquire()
    with lessor.connect(node.endpoints, "stopped") as observer, extended_close_timeouts():
        coordinator.start()
        late = coordinator.get_lock(b"shared")
        assert late.acquire(shared=True)
        assert late.acquire(shared=True)
        assert len(observer.leases()) == 3
        coordinator.stop()
        assert observer.leases() == []
        assert not early.is_still_owner()
        assert not late.release()
        coordinator.start()
        assert early.acquire(blocking=False)
        coordinator.stop()
        assert observer.leases() == []


@pytest.mark.deep
def test_a_forked_child_uses_groups_and_leaves_those_of_its_parent_alone(node: Embedded) -> None:
    program = read_program(__file__, "tooz_fork.py")
    command = [sys.executable, "-c", program, f"{tooz_url(node.endpoints)}/forked"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.stdout.splitlines() == ["{b'one'} {b'one'} True", "0 {b'one'}"], result.stderr


def test_the_options_of_other_drivers_set_ttls_and_the_namespace(node: Embedded) -> None:
    url = f"{tooz_url(node.endpoints)}?membership_timeout=100&leader_timeout=200&namespace=options"
    coordinator = coordination.get_coordinator(url, b"one", lock_timeout=300)
    coordinator.start()
    coordinator.join_group_create(b"g")
    coordinator.watch_elected_as_leader(b"g", lambda _: None)
    coordinator.run_watchers()
    assert coordinator.get_lock(b"x").acquire()
    with lessor.connect(node.endpoints, "options") as observer:
        assert {lease.path[1]: lease.ttl for lease in observer.leases()} == {
            "groups": 100,
            "leaders": 200,
            "locks": 300,
        }
    assert coordinator.heartbeat() == 100
    coordinator.stop()


def test_a_url_may_omit_the_port_and_use_units() -> None:
    coordinator: Any = coordination.get_coordinator("lessor://127.0.0.1?timeout=1m30s", b"member")
    assert "tcp://127.0.0.1:7411" in repr(coordinator._client)
    assert coordinator._lock_ttl == 90


@pytest.mark.slow
def test_a_url_without_a_namespace_has_that_of_the_settings(lessor_node, monkeypatch):
    monkeypatch.setenv("LESSOR_NAMESPACE", "shop")
    driver = coordination.get_coordinator(lessor_node.endpoints.replace("tcp:", "lessor:"), b"member")
    driver.start()
    with driver.get_lock(b"x"):
        assert lessor_node.client("shop").leases()
    driver.stop()


def test_break_returns_false_if_the_lock_has_changed_hands(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    operator = start("operator")
    first, second = start("first").get_lock(b"x"), start("second").get_lock(b"x")
    describe = operator._client.describe

    def describe_and_hand_over(path: tuple[str, ...]) -> list[lessor.LeaseView]:
        views = describe(path)
        assert first.release()
        assert second.acquire()
        return views

    assert first.acquire()
    with monkeypatch.context() as patch:
        patch.setattr(operator._client, "describe", describe_and_hand_over)
        assert not operator.get_lock(b"x").break_()
    assert operator.get_lock(b"x").break_()
    assert not second.release()
