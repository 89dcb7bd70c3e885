"""The blocking recipes with a real node: semaphores, elections, barriers, parties, workers."""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest, LeaseLost, NotHeldError
from lessor.client.sync.recipes import barrier
from lessor.recipes import LeadershipChanged
from lessor.testing import Cluster

from ...support.timeouts import timed_out
from ...support.waiting import until

SOON_S = 60.0


def wait_for_waiter(client: lessor.Client, name: lessor.client.resources.Name) -> None:
    until(lambda: [view for view in client.describe(name) if view.waiting], "somebody waits")


# --- semaphores and re-entrant locks ---------------------------------------------------------------------------------


def test_a_semaphore_admits_up_to_its_limit(one: lessor.Client, other: lessor.Client) -> None:
    ours, theirs = one.semaphore("s", 2), other.semaphore("s", 2)
    first = ours.acquire()
    with theirs as second:
        assert ours.try_acquire() is None
        assert (first.held, second.held) == (True, True)
        with pytest.raises(AcquireTimeout):
            ours.acquire(timeout=0)
    assert ours.release()
    assert ours.acquire(2, timeout=0).held
    assert ours.release()
    with pytest.raises(BadRequest):
        ours.release()


@pytest.mark.slow
def test_semaphore_leases_take_max_hold_and_on_lost(one: lessor.Client) -> None:
    pool, lost = one.semaphore("s", 2), threading.Event()
    for acquire in (pool.acquire, pool.try_acquire):
        lost.clear()
        lease = acquire(max_hold=0.2, on_lost=lambda _: lost.set())
        assert lease is not None
        assert lost.wait(SOON_S)
        assert lease.loss is lessor.Loss.MAX_HOLD


def test_a_created_semaphore_needs_no_limit(one: lessor.Client) -> None:
    one.create_semaphore("s", 3)
    with one.semaphore("s") as lease:
        assert one.semaphores()[0].units == 1
        assert lease.held
    one.delete_semaphore("s")


def test_a_reentrant_lock_admits_its_own_thread_again_and_no_other(
    one: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    lock = one.reentrant_lock("x")

    def enter() -> int:
        with lock as lease:
            return lease.token

    with lock as outer:
        with lock as inner:
            assert inner is outer
        assert outer.held, "only the last exit releases"
        waiting = background(enter)
        wait_for_waiter(one, "x")
    assert waiting.result(SOON_S) > outer.token


def test_a_reentrant_lock_is_released_by_its_last_release(one: lessor.Client) -> None:
    lock = one.reentrant_lock("x")
    lease = lock.acquire()
    assert lock.acquire() is lease
    assert (lock.release(), lease.held) == (False, True)
    assert (lock.release(), lease.held) == (True, False)
    with pytest.raises(BadRequest):
        lock.release()


def test_a_reentrant_lock_is_acquired_anew_after_its_lease_was_released_directly(
    one: lessor.Client, other: lessor.Client
) -> None:
    """The same goes for a lost lease that was released."""
    lock = one.reentrant_lock("x")
    with lock.acquire(timeout=SOON_S) as first:
        assert first.held
    second = lock.acquire(timeout=SOON_S)
    other.break_lease(second.token, "a test")
    until(lambda: not second.held, "it is lost")
    assert not second.release()
    with lock.acquire(timeout=SOON_S) as third:
        assert third.token > second.token > first.token


def test_release_by_another_thread_is_refused(one: lessor.Client, background: Callable[..., "Future[Any]"]) -> None:
    """P3: this holds for `acquire` as well as for `with`."""
    lock, pool = one.reentrant_lock("x"), one.semaphore("s", 2)

    def refused(release: Callable[[], bool]) -> None:
        with pytest.raises(BadRequest):
            release()

    with lock as entered, pool as unit:
        acquired = lock.acquire()
        for release in (lock.release, pool.release):
            background(refused, release).result(SOON_S)
        assert (entered.held, unit.held, acquired is entered) == (True, True, True)
        assert not lock.release(), "the `with` block still holds it"


def test_a_lost_reentrant_lock_cannot_be_entered_again(one: lessor.Client, other: lessor.Client) -> None:
    lock = one.reentrant_lock("x")
    lease = lock.acquire()
    other.break_lease(lease.token, "a test")
    until(lambda: not lease.held, "it is lost")
    with pytest.raises(LeaseLost):
        lock.acquire()
    assert not lock.release()


# --- elections -------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_candidates_lead_in_turn_and_observers_see_each_leader(
    one: lessor.Client, other: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    """As in YDB and etcd: campaign, proclaim, resign, leader, observe."""
    ours, theirs = one.election("e"), other.election("e")
    with theirs.observe() as seen:
        assert next(seen) is None
        leading = ours.campaign(b"one:1")
        first = next(seen)
        assert first is not None
        assert (first.holder, first.value, first.token) == ("one", b"one:1", leading.token)
        leading.proclaim(b"one:2")
        assert getattr(next(seen), "value", None) == b"one:2"
        following = background(theirs.campaign, b"other:1")
        wait_for_waiter(one, "e")
        assert leading.resign()
        second = following.result(SOON_S)
        assert getattr(next(seen), "value", None) == b"other:1"
        assert second.token > leading.token
        assert not leading.held
        with pytest.raises(LeaseLost):
            leading.check()
        with pytest.raises(NotHeldError):
            leading.proclaim(b"too late")
        second.resign()
        assert next(seen) is None


def test_losing_a_leadership_calls_on_lost_and_raises(one: lessor.Client, other: lessor.Client) -> None:
    """P8."""
    event = threading.Event()
    with pytest.raises(LeaseLost), one.election("e").campaign(on_lost=lambda _: event.set()) as leading:  # noqa: PT012
        other.break_lease(leading.token, "a test")
        assert leading.lost.wait(SOON_S)
    assert event.wait(SOON_S)


def test_closing_an_observation_ends_its_reader(one: lessor.Client, background: Callable[..., "Future[Any]"]) -> None:
    seen = one.election("e").observe()
    assert next(seen) is None
    rest = background(list, seen)
    seen.close()
    assert rest.result(SOON_S) == []


@pytest.mark.slow
def test_a_stable_leadership_ends_when_the_leader_changes(one: lessor.Client, other: lessor.Client) -> None:
    """Juju's WithStableLeadership."""
    leading = one.election("e").campaign()
    with pytest.raises(LeadershipChanged) as raised, other.stable_leadership("e") as scope:  # noqa: PT012
        scope.check()
        leading.proclaim(b"no change")
        assert not scope.changed.wait(0.1)
        leading.resign()
        assert scope.changed.wait(SOON_S)
        with pytest.raises(LeadershipChanged):
            scope.check()
    assert "one" in str(raised.value)


def test_a_stable_leadership_without_a_change_ends_normally(one: lessor.Client, other: lessor.Client) -> None:
    with one.election("e").campaign() as leading, other.stable_leadership("e") as scope:
        assert scope.leader is not None
        assert scope.leader.token == leading.token
        with pytest.raises(ZeroDivisionError), one.stable_leadership("e"):
            raise ZeroDivisionError


def test_a_stable_leadership_can_be_entered_again(one: lessor.Client, other: lessor.Client) -> None:
    scope = other.stable_leadership("e")
    for _ in range(2):
        with one.election("e").campaign() as leading:
            with scope:
                assert scope.leader is not None
                assert scope.leader.token == leading.token
            with pytest.raises(LeadershipChanged), scope:  # noqa: PT012
                leading.resign()
                assert scope.changed.wait(SOON_S)


def test_a_stable_leadership_ends_when_its_watch_fails(
    one: lessor.Client, other: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise BadRequest("of a service that is of another version")

    leading, scope = one.election("e").campaign(), other.stable_leadership("e")
    with pytest.raises(LeadershipChanged, match="of another version"), scope:  # noqa: PT012
        monkeypatch.setattr(other, "_list_first_holders", fail)
        leading.resign()
        assert scope.changed.wait(SOON_S)


@pytest.mark.slow
def test_leaderships_and_observers_survive_the_death_of_the_leading_node() -> None:
    with Cluster(3) as cluster, cluster.client(holder="one") as one, cluster.client(holder="other") as other:
        leading = one.election("e", ttl=60).campaign(b"1")
        with other.election("e").observe() as seen, other.stable_leadership("e") as scope:
            assert getattr(next(seen), "value", None) == b"1"
            cluster.kill_leader()
            leading.proclaim(b"2")
            assert getattr(next(seen), "value", None) == b"2"
            assert not scope.changed.is_set()
        leading.resign()


# --- barriers and parties --------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_barrier_opens_when_all_have_come_and_can_be_reused(
    make: Callable[..., lessor.Client], background: Callable[..., "Future[Any]"]
) -> None:
    clients = [make() for _ in range(3)]
    for _ in range(3):
        early = [background(client.barrier("b", 3).wait) for client in clients[:2]]
        until(lambda: len(clients[2].describe(("b", ".lessor-party"))) == 2, "two are here")
        assert not any(one.done() for one in early)
        last = clients[2].barrier("b", 3).wait(SOON_S)
        assert sorted([last, *[one.result(SOON_S) for one in early]]) == [0, 1, 2]


@pytest.mark.slow
def test_a_barrier_keeps_fast_parties_in_the_same_round(
    make: Callable[..., lessor.Client], background: Callable[..., "Future[Any]"]
) -> None:
    """Nobody may ever be a whole round ahead."""
    clients, rounds = [make() for _ in range(3)], [0, 0, 0]

    def run(number: int) -> None:
        barrier = clients[number].barrier("b", 3)
        for _ in range(5):
            rounds[number] += 1
            barrier.wait(SOON_S)
            assert max(rounds) - min(rounds) <= 1
            assert min(rounds) >= rounds[number]

    for one in [background(run, number) for number in range(3)]:
        one.result(SOON_S)


@pytest.mark.slow
def test_a_party_that_gave_up_at_a_barrier_does_not_count(
    one: lessor.Client,
    other: lessor.Client,
    background: Callable[..., "Future[Any]"],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(barrier, "LEAVE_TIMEOUT_S", SOON_S)
    timed_out(one.barrier("b", 2).wait)
    until(lambda: (one.registers(), one.leases()) == ([], []), "nothing is left of it")
    early = background(other.barrier("b", 2).wait, SOON_S)
    until(one.leases, "the other one has begun a round")
    assert one.barrier("b", 2).wait(SOON_S) == 1
    assert early.result(SOON_S) == 0


@pytest.mark.slow
def test_a_barrier_times_out_while_its_name_is_held(
    one: lessor.Client, other: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    with other.lock("b", ttl=600):
        timed_out(lambda timeout: background(one.barrier("b", 2).wait, timeout).result(timeout + SOON_S))
        until(lambda: [view.path for view in other.leases()] == [("b",)], "it has left")


@pytest.mark.slow
def test_a_double_barrier_holds_everybody_until_all_have_finished(
    one: lessor.Client, other: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    ended = threading.Event()

    def work() -> bool:
        with one.double_barrier("d", 2):
            pass
        return ended.is_set()

    early = background(work)
    with other.double_barrier("d", 2):
        until(lambda: other.describe(("d", "end", ".lessor-party")), "the other one has ended")
        assert not early.done()
        ended.set()
    assert early.result(SOON_S)


@pytest.mark.parametrize("parties", [0, -1, True, 1.5, "two"])
def test_a_barrier_refuses_an_invalid_number_of_parties(one: lessor.Client, parties: Any) -> None:
    with pytest.raises(BadRequest):
        one.barrier("b", parties)


@pytest.mark.slow
def test_a_party_lists_its_members_in_order_of_joining(one: lessor.Client, other: lessor.Client) -> None:
    ours, theirs = one.party("p"), other.party("p")
    with ours.observe() as seen:
        assert next(seen) == []
        with theirs.join(b"b"):
            assert [(member.holder, member.data) for member in next(seen)] == [("other", b"b")]
            lease = ours.join(b"a")
            assert [member.data for member in next(seen)] == [b"b", b"a"]
            lease.update(b"c")
            assert [member.data for member in next(seen)] == [b"b", b"c"]
            lease.release()
            assert [member.data for member in next(seen)] == [b"b"]
        assert next(seen) == []


# --- workers ---------------------------------------------------------------------------------------------------------

JOBS = [f"job-{number}" for number in range(10)]


@pytest.mark.slow
def test_workers_share_tasks_by_capacity_and_take_over_freed_ones(make: Callable[..., lessor.Client]) -> None:
    """As in YDB's example: three workers of capacity 4 share ten tasks, each task with one worker."""
    shares = [make().workers(JOBS, 4) for _ in range(3)]
    for worker, count in zip(shares, (4, 4, 2), strict=True):
        for _ in range(count):
            assert worker.take(timeout=SOON_S) is not None
    names = [lease.name for worker in shares for lease in worker.held]
    assert sorted(names) == JOBS
    assert shares[2].take(timeout=0.1) is None
    freed = {lease.name for lease in shares[0].held}
    shares[0].close()
    taken = [shares[2].take(timeout=SOON_S) for _ in range(2)]
    assert {lease.name for lease in taken if lease} < freed
    assert shares[1].take(timeout=0.1) is None, "it is full"
    for worker in shares:
        worker.close()


@pytest.mark.slow
def test_a_worker_takes_another_task_when_one_is_done_or_lost(one: lessor.Client, other: lessor.Client) -> None:
    with one.workers(["a", "b", "c"], 2) as worker:
        first, second = next(worker), next(worker)
        first.release()
        third = worker.take(timeout=SOON_S)
        assert third is not None
        other.break_lease(second.token, "a test")
        until(lambda: not second.held, "it is lost")
        assert worker.take(timeout=SOON_S) is not None
        assert len(worker.held) == 2


def test_closing_a_worker_ends_its_wait_and_releases_its_tasks(
    one: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    worker = one.workers(["a"], 1)
    lease = next(worker)
    waiting = background(worker.take)
    worker.close()
    assert waiting.result(SOON_S) is None
    assert not lease.held
    assert list(worker) == []


def test_closing_a_worker_during_take_releases_its_late_grants(
    one: lessor.Client, other: lessor.Client, monkeypatch: pytest.MonkeyPatch, background: Callable[..., "Future[Any]"]
) -> None:
    """Grants that arrive after `close` belong to nobody."""
    granted, may_respond = threading.Event(), threading.Event()
    worker = one.workers(["a", "b"], 2, ttl=600)
    keep = worker._keep

    def keep_late(lease: lessor.Lease) -> None:
        granted.set()
        may_respond.wait(SOON_S)
        keep(lease)

    monkeypatch.setattr(worker, "_keep", keep_late)
    taken = background(worker.take)
    assert granted.wait(SOON_S)
    worker.close()
    may_respond.set()
    assert taken.result(SOON_S) is None
    assert worker.held == []
    until(lambda: other.leases() == [], "all are released")


@pytest.mark.slow
def test_an_interrupted_worker_releases_a_grant_that_it_has_not_recorded(
    one: lessor.Client, other: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(_lease: lessor.Lease) -> None:
        raise KeyboardInterrupt

    worker = one.workers(["a", "b", "c", "d"], 1, ttl=600)
    with monkeypatch.context() as during:
        during.setattr(worker, "_keep", interrupted)
        with pytest.raises(KeyboardInterrupt):
            worker.take()
    worker.close()
    until(lambda: other.leases() == [], "all are released")


@pytest.mark.slow
def test_two_workers_competing_for_the_same_tasks_get_all_of_them(
    make: Callable[..., lessor.Client], background: Callable[..., "Future[Any]"]
) -> None:
    """A grant beyond one worker's capacity must go to the other."""
    for _ in range(5):
        with make().workers(["x", "y"], 1) as one, make().workers(["x", "y"], 1) as other:
            taken = [background(worker.take, SOON_S) for worker in (one, other)]
            names = [one.result(SOON_S).name for one in taken]
            assert sorted(names) == ["x", "y"]
