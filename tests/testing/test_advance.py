"""`Cluster.advance` skips time for marks and jobs, and for nothing else. Scenarios run in both APIs."""

import datetime as dt
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest

import lessor
from lessor import SKIPPED, AcquireTimeout, BadRequest, NotAllowed
from lessor.client.clock import read_wall_ms
from lessor.client.shared.refusals import FLOOD_REFUSALS
from lessor.client.sync.inspector import Inspector
from lessor.client.sync.work_reader import WorkReader
from lessor.core import limits
from lessor.core.paxos.installation import Installation
from lessor.core.wire.commands import ClearMarks
from lessor.testing import Cluster, skipping
from lessor.transport.security.keys import make_key, read_service_keys

from ..client.api.test_conformance import api, call, scenario  # noqa: F401 - `api` is a fixture
from ..support.nodes import running_node
from ..support.once import make_once
from ..support.waiting import until

# ruff: noqa: F811 - tests take the imported fixture as an argument

HOUR, DAY = 3600, 86_400


@pytest.fixture(scope="module")
def node():
    """One cluster for most tests, each of which has its own namespace."""
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def cluster(node):
    """The shared cluster, an hour into a day, so that no period ends by itself during a test."""
    node.advance((DAY - read_wall_ms() / 1000 % DAY) + HOUR)
    return node


@pytest.fixture
def client(node, request):
    with node.client(f"n{id(request.node)}") as client:
        yield client


def about(seconds):
    """Allow for the real time that a test takes."""
    return pytest.approx(seconds, abs=120)


def read_skipped_s():
    return read_wall_ms() / 1000 - time.time()


def daily(client, name="x", timeout=0):
    return client.rate_limit(name, 1, per="1d", timeout=timeout)


def try_now(limit):
    """Take a permit and return 0, or return how long to wait for one."""
    try:
        with limit:
            return 0
    except AcquireTimeout as error:
        return error.retry_after


async def try_in(api, limit):
    try:
        return await api.inside(limit, lambda _: 0)
    except AcquireTimeout as error:
        return error.retry_after


def run_job(api, **options):
    return api.decorated(api.client.singleton("job", **options), lambda _: "ran")


def start_waiter(api, cluster, pool, work):
    """Run `work(client)` in another thread, with a client of the API under test."""

    async def main():
        client = api.module.connect(cluster.endpoints, api.observer.namespace)
        try:
            return await work(client)
        finally:
            await call(client.close)

    return pool.submit(api.run, main())


def wait_for_waiters(client, count):
    until(lambda: sum(view.waiting for view in client.leases()) == count, f"{count} calls to wait")


# --- marks and jobs --------------------------------------------------------------------------------------------------


@scenario
async def test_a_limit_reopens_after_skips_that_add_up_to_its_window(api, cluster):
    assert await try_in(api, daily(api.client)) == 0
    cluster.advance("23h")
    assert await try_in(api, daily(api.client)) == about(HOUR)
    cluster.advance(dt.timedelta(hours=1))
    assert [await try_in(api, daily(api.client)) for _ in range(2)] == [0, about(DAY)]


def test_a_window_keeps_the_permits_that_are_still_in_it(cluster, client):
    limit = client.rate_limit("x", 2, per="1d", timeout=0)
    for _ in range(2):
        assert try_now(limit) == 0
        cluster.advance("12h")
    assert [try_now(limit) for _ in range(2)] == [0, about(12 * HOUR)]


@pytest.mark.parametrize("replay", [False, True])
@scenario
async def test_once_forgets(api, cluster, replay):
    def handle(result):
        return api.decorated(make_once(api.client, "x", keep="1d", replay=replay), lambda _: result)

    assert await handle("first") == "first"
    cluster.advance("23h")
    assert await handle("early") == ("first" if replay else SKIPPED)
    cluster.advance("1h")
    assert await handle("second") == "second"
    assert await handle("third") == ("second" if replay else SKIPPED)


@pytest.mark.parametrize("options", [{"every": "1d"}, {"min_hold": "1d"}, {"every": "1d", "until_success": True}])
@scenario
async def test_a_job_runs_again(api, cluster, options):
    assert await run_job(api, **options) == "ran"
    cluster.advance("22h")
    assert await run_job(api, **options) is SKIPPED
    cluster.advance("2h")
    assert [await run_job(api, **options) for _ in range(2)] == ["ran", SKIPPED]


@scenario
async def test_a_job_is_overdue_until_it_runs_again(api, cluster):
    def is_overdue():
        (job,) = WorkReader(api.observer, api.observer.namespace).read_name(("job",)).work
        return job.state.name == "OVERDUE"

    await run_job(api, overdue_after="26h")
    cluster.advance("25h")
    assert not is_overdue()
    cluster.advance("2h")
    assert is_overdue()
    await run_job(api, overdue_after="26h")
    assert not is_overdue()


def test_a_mark_is_older_but_never_older_than_the_cluster(cluster, client):
    def read_mark():
        return Inspector(client).marks_on(client.namespace, ("x",)).marks[0]

    try_now(daily(client))
    before = read_mark()
    cluster.advance("1ms")
    assert (read_mark().since_ms, read_mark().ends_at_ms) == (before.since_ms - 1, before.ends_at_ms - 1)
    cluster.advance("23h")
    assert read_mark().since_ms == 0


def test_a_pin_keeps_a_mark_through_a_skip(cluster, client):
    handle = client.once("x", keep="1h")(lambda: "ran")
    handle()
    client.pin("x", "audit")
    cluster.advance("1d")
    assert client.try_acquire("x") is None
    client.unpin("x", "audit")
    assert handle() == "ran"


@pytest.mark.filterwarnings("ignore:.x. has a limit per")
def test_a_mark_that_is_set_after_the_date_has_moved_is_not_aged(cluster, client, monkeypatch):
    """Another thread can see the new date before the nodes have skipped. Its job must not run twice on that day."""
    job, hourly = client.singleton("job", every="1d")(lambda: "ran"), client.rate_limit("x", 2, per="1h", timeout=0)
    early, make_request = [], skipping.make_request

    def interleave(skipped_ms, upto=0):
        if upto:
            early.extend([job(), try_now(hourly)])
        return make_request(skipped_ms, upto)

    job()
    try_now(daily(client))  # it ends after the hourly permit, until the skip
    monkeypatch.setattr(skipping, "make_request", interleave)
    cluster.advance("1d")
    assert (early, job()) == (["ran", 0], SKIPPED)
    assert [try_now(hourly) for _ in range(2)] == [0, about(HOUR)]


# --- calls that wait, or have been refused ---------------------------------------------------------------------------


@pytest.mark.parametrize("timeout", [None, 60], ids=["queued", "cannot fit in time"])
def test_a_call_that_waits_for_a_permit_is_served(api, cluster, client, timeout):
    try_now(daily(client))
    with ThreadPoolExecutor(1) as pool:
        waiter = start_waiter(api, cluster, pool, lambda own: try_in(api, daily(own, timeout=timeout)))
        wait_for_waiters(client, 1)
        cluster.advance("23h")
        wait_for_waiters(client, 1)
        cluster.advance("1h")
        assert waiter.result(30) == 0
    assert try_now(daily(client)) == about(DAY)


def test_a_call_whose_turn_now_comes_within_its_timeout_is_served(cluster, client):
    try_now(daily(client))
    with ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(try_now, daily(client, timeout=60))
        wait_for_waiters(client, 1)
        cluster.advance(try_now(daily(client)) - 0.2)
        assert waiter.result(30) == 0


def test_a_job_that_waits_for_its_min_hold_is_served(api, cluster, client):
    def run(own):
        return api.decorated(own.singleton("job", min_hold="1d", timeout=60), lambda _: "ran")

    client.singleton("job", min_hold="1d")(Mock())()
    with ThreadPoolExecutor(1) as pool:
        waiter = start_waiter(api, cluster, pool, run)
        until(lambda: cluster.status().responses[0].waiting, "the job to wait")
        cluster.advance("1d")
        assert waiter.result(30) == "ran"


@pytest.mark.parametrize("date", [True, False])
@scenario
async def test_a_client_does_not_repeat_a_refusal_from_before_the_skip(api, cluster, monkeypatch, date):
    for package in ("aio", "sync"):  # or a stall could end the flood
        monkeypatch.setattr(f"lessor.client.{package}.permit_requests.now_ms", lambda: 0)
    for _ in range(2 * FLOOD_REFUSALS):
        await try_in(api, daily(api.client))
    cluster.advance("1d", date=date)
    assert await try_in(api, daily(api.client)) == 0


# --- what stays in real time -----------------------------------------------------------------------------------------


@scenario
async def test_leases_sessions_and_timeouts_stay_in_real_time(api, cluster):
    kinds = [{"ttl": 600}, {"ttl": None}, {"ttl": 600, "auto_renew": False}, {"ttl": 600, "detached": True}]
    leases = [await call(api.client.acquire, f"x{index}", **options) for index, options in enumerate(kinds)]
    with ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(api.observer.acquire, "x0", timeout=60)
        wait_for_waiters(api.observer, 1)
        cluster.advance("365d")
        assert all(lease.held and api.observer.validate(lease.token) for lease in leases)
        assert leases[0].expire_time_with_safety_gap(0).timestamp() == about(time.time() + 600)
        await call(leases[0].release)
        assert waiter.result(30).held


# --- the date --------------------------------------------------------------------------------------------------------


def test_the_date_moves_until_the_cluster_closes():
    before = read_skipped_s()
    with Cluster(1) as cluster:
        cluster.advance("1d")
        cluster.advance(HOUR)
        cluster.advance("7d", date=False)
        assert read_skipped_s() - before == about(DAY + HOUR)
    cluster.close()
    with pytest.raises(ValueError, match="running"):
        cluster.advance("1d")
    assert read_skipped_s() == about(before)


def test_a_fixture_skips_time_for_the_default_client(lessor_node):
    job = lessor.singleton("job", every="365d")(lambda: "ran")
    assert job() == "ran"
    lessor_node.advance("365d")
    assert job() == "ran"


@pytest.mark.parametrize("duration", [-1, "-1d", "1", "soon", None, True, float("nan"), float("inf"), "4000d"])
def test_a_bad_duration_changes_nothing(node, duration):
    before = read_skipped_s()
    with pytest.raises(BadRequest, match="duration"):
        node.advance(duration)
    assert read_skipped_s() == about(before)


def test_date_must_be_a_bool(node):
    with pytest.raises(BadRequest, match="date"):
        node.advance("1d", date="2030-01-01")


# --- nodes and keys --------------------------------------------------------------------------------------------------


def test_a_production_node_ignores_the_request():
    with running_node() as production, lessor.connect(production.endpoints) as client:
        with daily(client):
            token = client.acquire("later").token
        Inspector(client).clear_marks(skipping.make_request(2000 * DAY, token))
        assert try_now(daily(client)) == about(DAY)


def test_a_test_node_still_clears_marks(client):
    try_now(daily(client))
    for path in ("lessor.testing", "advance"), ("lessor.testing", "advance", "soon"):
        assert not Inspector(client).clear_marks(ClearMarks("default", path, below=False, reason="test")).count
    assert Inspector(client).clear_marks(ClearMarks(client.namespace, ("x",), below=False, reason="test")).count == 1


@pytest.mark.slow
def test_a_restricted_key_sees_a_skip_but_cannot_request_one(tmp_path):
    with Cluster(1, secure=True) as cluster:
        services, *_ = read_service_keys(Path(cluster.key).parent)
        key, public = make_key(tmp_path, "app", services=services)
        cluster.client().allow_key("app", public, right="hold", namespace="default")
        client = cluster.client("default", key=key)
        try_now(daily(client))
        with pytest.raises(NotAllowed):
            Inspector(client).clear_marks(skipping.make_request(1000 * DAY, client.acquire("later").token))
        assert try_now(daily(client)) == about(DAY)
        cluster.advance("1d")
        assert try_now(daily(client)) == 0


@pytest.mark.slow
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.deep)])
def test_a_skip_survives_a_crash_and_a_restart(processes):
    with Cluster(1, processes=processes) as cluster:
        client = cluster.client()
        try_now(daily(client))
        try_now(client.rate_limit("elapsed", 1, per="1h"))
        cluster.restart(1)  # saves the marks as they were before the skip
        cluster.advance("12h")
        cluster.kill(1)  # so the skip is replayed from the journal
        for _ in range(2):  # the second time, it is in the saved state
            cluster.restart(1)
            assert try_now(daily(client)) == about(12 * HOUR)


@pytest.mark.slow
def test_a_node_in_a_process_obeys():
    with Cluster(1, processes=True) as cluster:
        limit = daily(cluster.client())
        try_now(limit)
        cluster.advance("1d")
        assert try_now(limit) == 0


@pytest.mark.slow
def test_a_new_leader_has_the_skip(lessor_cluster):
    limit = daily(lessor_cluster.client())
    try_now(limit)
    lessor_cluster.advance("12h")
    lessor_cluster.kill_leader()
    assert try_now(limit) == about(12 * HOUR)


@pytest.mark.slow
def test_a_node_that_catches_up_by_snapshot_has_the_skip_and_obeys_the_next(monkeypatch):
    monkeypatch.setattr(limits, "JOURNAL_RETAIN_SLOTS", 4)
    monkeypatch.setattr(limits, "SAVE_EVERY_SLOTS", 2)
    monkeypatch.setattr("lessor.core.paxos.learner.Installation", installation := Mock(wraps=Installation))
    with Cluster(3) as cluster:
        client = cluster.client()
        try_now(daily(client))
        behind = next(node for node in cluster.nodes if node != cluster.leader)
        cluster.kill(behind)
        cluster.advance("12h")
        for _ in range(20):
            client.acquire("filler").release()
        cluster.restart(behind)
        until(lambda: installation.called, "a snapshot")
        cluster.advance("6h")
        until(lambda: (leader := cluster.wait_for_leader()) == behind or cluster.restart(leader), "the node to lead")
        assert try_now(daily(client)) == about(6 * HOUR)
