"""Callbacks, events and tickets of a lease in the blocking client (P8)."""

import logging
import signal
import subprocess
import sys
import threading

import pytest

import lessor
from lessor import BadRequest, LeaseLost, LeaseState, Loss
from lessor.actors.embedded import Embedded
from lessor.client import clock, ticket
from lessor.client.sansio import held_leases

from ...support.nodes import running_node
from ...support.shortages import refuse_thread
from ...support.tiers import mostly_deep
from ...support.timeouts import Stopwatch, escalating_timeouts, outlives
from ...support.waiting import until

# --- callbacks and events --------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_callbacks_run_in_their_own_thread_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "lessor.client.sync.connection.CLOSE_TIMEOUT_MS", 100
    )  # the service is gone: nothing to wait for

    def is_notified_of_both(ttl: float) -> bool:
        notifications: list[tuple[LeaseState, str]] = []
        with running_node() as other, lessor.connect(other.endpoints) as other_client:
            lease = other_client.acquire("x", ttl=ttl)
            lease.on_change(lambda _, state: notifications.append((state, threading.current_thread().name)))
            other.stop()
            assert lease.lost.wait(60)
        until(lambda: notifications and notifications[-1] == (LeaseState.LOST, "lessor-tell"), "the loss was reported")
        assert lease.state is LeaseState.LOST
        both = [(LeaseState.JEOPARDY, "lessor-tell"), (LeaseState.LOST, "lessor-tell")]
        return notifications == both and lease.loss is Loss.UNREACHABLE

    # a stalled process may find the lease lost without having seen it in jeopardy
    assert any(is_notified_of_both(ttl) for ttl in escalating_timeouts(0.9))


@pytest.mark.slow
def test_a_change_is_delivered_later_when_no_thread_can_start(
    client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    lease = client.acquire("x", ttl=60)
    notifications: list[LeaseState] = []
    lease.on_change(lambda _, state: notifications.append(state))

    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", refuse_thread)
        client._connection.run_step(lambda: held_leases._set_state(lease._record, LeaseState.JEOPARDY))
    client.break_lease(lease.token, "in the way")
    until(lambda: LeaseState.LOST in notifications, "the loss was reported")
    # in between, the client may have found the lease healthy again
    assert [state for state in notifications if state is not LeaseState.HELD] == [LeaseState.JEOPARDY, LeaseState.LOST]


@pytest.mark.slow
def test_a_loss_is_reported_once_threads_can_start_again(
    client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    notifications: list[object] = []
    lease = client.acquire("x", ttl=60, on_lost=lambda lease: notifications.append(lease.name))
    lease.on_change(lambda _, state: notifications.append(state))
    refused: list[threading.Thread] = []

    def refuse(thread: threading.Thread) -> None:
        refused.append(thread)
        refuse_thread()

    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", refuse)
        client.break_lease(lease.token, "in the way")
        until(lambda: len(refused) >= 2, "nobody could be notified")
        assert notifications == []
    until(lambda: len(notifications) >= 2, "both callbacks were called")
    assert set(notifications) == {"x", LeaseState.LOST}
    assert len(notifications) == 2


@pytest.mark.slow
def test_a_stuck_callback_delays_nothing_else(client: lessor.Client) -> None:
    stuck, leave = threading.Event(), threading.Event()
    lost: list[str] = []
    first = client.acquire("x", ttl=0.3, auto_renew=False, on_lost=lambda lease: lost.append(lease.name))

    def never_end(*_: object) -> None:
        stuck.set()
        leave.wait(60)

    first.on_change(never_end)
    second = client.acquire("y", ttl=0.6, auto_renew=False, on_lost=lambda lease: lost.append(lease.name))
    assert stuck.wait(60)
    assert second.lost.wait(60)
    until(lambda: sorted(lost) == ["x", "y"], "both losses were reported")
    until(lambda: client.describe("x") == [], "and the service has ended the lease")
    assert not leave.is_set()
    leave.set()


def test_an_error_in_a_callback_is_logged_and_the_others_still_run(
    client: lessor.Client, caplog: pytest.LogCaptureFixture
) -> None:
    notifications: list[LeaseState] = []
    with caplog.at_level(logging.ERROR):
        lease = client.acquire("x", on_lost=lambda _: 1 / 0)
        lease.on_change(lambda *_: 1 / 0)
        lease.on_change(lambda _, state: notifications.append(state))
        client.break_lease(lease.token, "for a test")
        until(lambda: notifications, "the second callback was called anyway")
        until(lambda: caplog.text.count("a callback failed") == 2, "both errors are in the log")
    assert notifications == [LeaseState.LOST]


def test_a_callback_added_after_the_loss_is_called_at_once(client: lessor.Client) -> None:
    lease = client.acquire("x")
    client.break_lease(lease.token, "for a test")
    assert lease.lost.wait(60)
    notifications: list[LeaseState] = []
    lease.on_change(lambda _, state: notifications.append(state))
    until(lambda: notifications == [LeaseState.LOST], "it was notified")
    with pytest.raises(LeaseLost) as caught:
        lease.check()
    assert caught.value.loss is lease.loss is Loss.BROKEN


def test_a_release_is_a_change_but_not_a_loss(client: lessor.Client) -> None:
    notifications: list[LeaseState] = []
    lease = client.acquire("x", on_lost=lambda _: notifications.append(LeaseState.LOST))
    lease.on_change(lambda _, state: notifications.append(state))
    lease.check()
    lease.release()
    until(lambda: notifications, "it was notified")
    assert notifications == [LeaseState.RELEASED]
    assert not lease.lost.is_set()
    with pytest.raises(LeaseLost, check=lambda error: error.loss is None):
        lease.check()


@pytest.mark.slow
def test_ended_is_set_on_both_release_and_loss(client: lessor.Client) -> None:
    """A thread working under the lease has only one event to wait for."""
    released, lost = client.acquire("x"), client.acquire("y", ttl=0.3, auto_renew=False)
    ends = [released.ended, lost.ended]
    assert not ends[0].is_set()
    released.release()
    assert [end.wait(60) for end in ends] == [True, True]
    assert [lease.lost.is_set() for lease in (released, lost)] == [False, True]
    late = client.acquire("x")
    late.release()
    assert late.ended.is_set(), "also if nobody had requested it before"


@pytest.mark.slow
def test_a_loss_is_noticed_while_the_main_thread_is_busy(client: lessor.Client) -> None:
    """One timely notice is enough, since a stalled machine delays it."""

    def late_ms() -> int:
        lease = client.acquire("x", ttl=0.5, auto_renew=False)
        lost = lease.lost
        while not lost.is_set():
            sum(range(10_000))
        return clock.now_ms() - lease._protocol.safe_until_ms(lease._record)

    assert any(late_ms() < 1_000 for _ in range(10))


@pytest.mark.slow
def test_a_suspended_machine_loses_its_leases_on_resume(node: Embedded, monkeypatch: pytest.MonkeyPatch) -> None:
    with lessor.connect(node.endpoints, "suspended", session_timeout=300) as client:
        lease = client.acquire("x", ttl=300)  # without the suspend, nothing would be due for a minute
        lost = lease.lost
        protocol = client._connection.protocol
        until(lambda: (protocol.wake_at_ms() or 0) > clock.now_ms() + 20_000, "nothing is due")
        original = clock._read_ns
        with monkeypatch.context() as asleep:
            asleep.setattr(clock, "_read_ns", lambda: original() + 3_600_000_000_000)
            assert not lease.held, "the state changes immediately"
            assert lost.wait(60)
            assert lease.loss is Loss.SUSPENDED
            client.close()


TERMINATED = """
import sys, threading, lessor
client = lessor.connect(sys.argv[1], "terminated")
lease = client.acquire("x", ttl=0.3, auto_renew=False, on_lost=sys.argv[2])
threading.Event().wait(90)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("action", "number"), mostly_deep([("terminate", signal.SIGTERM), ("kill", signal.SIGKILL)]))
def test_on_lost_ends_the_process_with_the_chosen_signal(node: Embedded, action: str, number: signal.Signals) -> None:
    done = subprocess.run([sys.executable, "-c", TERMINATED, node.endpoints, action], timeout=60, check=False)
    assert done.returncode == -number


def test_an_unknown_on_lost_action_is_refused(client: lessor.Client) -> None:
    with pytest.raises(BadRequest, match=r"on_lost.*got 'die'"):
        client.acquire("x", on_lost="die")  # type: ignore[arg-type]
    assert client.describe("x") == []


@pytest.mark.parametrize(
    ("terms", "text"),
    [
        ({"max_hold": 0}, "max_hold must be between 0.1 s"),
        ({"progress_timeout": 0}, "progress_timeout must be between 0.001 s"),
        ({"progress_timeout": 5, "ttl": None}, "requires a ttl and auto_renew"),
        ({"progress_timeout": 5, "auto_renew": False}, "requires a ttl and auto_renew"),
        ({"max_hold": "1"}, "or a timedelta, got str"),
    ],
)
def test_invalid_lease_terms_are_refused(client: lessor.Client, terms: dict[str, int], text: str) -> None:
    with pytest.raises(BadRequest, match=text):
        client.acquire("x", **terms)  # type: ignore[arg-type]
    assert client.describe("x") == []


def test_renewal_lateness_is_reported(client: lessor.Client) -> None:
    def lateness(ttl: float) -> float:
        try:
            with client.acquire("x", ttl=ttl) as lease:
                return lease.renewal_lateness if outlives(lease, 0) else -1.0
        except LeaseLost:  # the machine stalled for longer than the ttl
            return -1.0

    assert any(0 <= lateness(ttl) < 0.5 for ttl in escalating_timeouts(0.6))
    assert client.acquire("y", auto_renew=False).renewal_lateness == 0.0


@pytest.mark.slow
def test_a_lease_ends_after_max_hold(client: lessor.Client) -> None:
    lease = client.acquire("x", ttl=30, max_hold=0.3)
    assert lease.remaining() <= 0.3
    assert lease.lost.wait(60)
    assert lease.loss is Loss.MAX_HOLD
    again = client.acquire("x", timeout=60)
    assert again.held


# --- tickets ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_detached_lease_can_be_resumed_with_its_ticket(node: Embedded, client: lessor.Client) -> None:
    def survives(ttl: float) -> bool:
        with lessor.connect(node.endpoints, client.namespace, holder="first") as first:
            lease = first.acquire("x", ttl=ttl, detached=True, auto_renew=False)
            handed = lease.ticket()
        assert set(handed) <= set("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_")
        assert len(handed) < 200
        try:
            taken = client.resume(handed)
        except LeaseLost:
            return False
        assert (taken.name, taken.token, taken.holder, taken.namespace) == ("x", lease.token, "first", client.namespace)
        return outlives(taken, ttl) and taken.release()

    assert any(survives(ttl) for ttl in escalating_timeouts(0.6))
    assert client.describe("x") == []


def test_a_ticket_can_renew_and_release_a_lease_of_another_session(node: Embedded, client: lessor.Client) -> None:  # P6
    with lessor.connect(node.endpoints, client.namespace) as owner:
        lease = owner.acquire("x", ttl=30)
        taken = client.resume(lease.ticket(), auto_renew=False)
        since = Stopwatch()
        taken.renew(60)
        assert since.has_remaining(60, taken.remaining)
        assert taken.release()
        assert lease.lost.wait(60), "its owner is notified"
    with pytest.raises(LeaseLost):
        client.resume(lease.ticket())


def test_closing_the_client_that_resumed_a_lease_releases_it(node: Embedded, client: lessor.Client) -> None:
    owner = lessor.connect(node.endpoints, client.namespace)
    lease = owner.acquire("x", ttl=30)
    with lessor.connect(node.endpoints, client.namespace) as other:
        assert other.resume(lease.ticket()).held
    assert client.describe("x") == []
    owner.close()


def test_resuming_a_lease_without_a_ttl_moves_it_to_the_new_session(node: Embedded, client: lessor.Client) -> None:
    owner = lessor.connect(node.endpoints, client.namespace)
    lease = owner.acquire("x", ttl=None)
    taken = client.resume(lease.ticket())
    owner.close()
    assert taken.held
    assert taken.release()


@pytest.mark.parametrize("text", ["", "x", "nonsense!", "A" * 5000, None, 7, "AAAAAAAA", "é"])
def test_an_invalid_ticket_is_refused(client: lessor.Client, text: str) -> None:  # P11
    with pytest.raises(BadRequest, match="ticket"):
        client.resume(text)


def test_a_damaged_or_truncated_ticket_is_refused() -> None:
    whole = str(ticket.Ticket("default", ("näme",), 7, 8, 30_000, "me", detached=True))
    assert ticket.parse_ticket(whole) == ticket.Ticket("default", ("näme",), 7, 8, 30_000, "me", detached=True)
    for at in range(len(whole) - 1):
        with pytest.raises(BadRequest):
            ticket.parse_ticket(whole[:at] + ("A" if whole[at] != "A" else "B") + whole[at + 1 :])
        with pytest.raises(BadRequest):
            ticket.parse_ticket(whole[:at])
