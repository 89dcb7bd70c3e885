"""Rate limits that follow the calendar, and their usage, in both APIs. `test_conformance.py` explains how these run."""

import datetime as dt
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import chain, repeat
from zoneinfo import ZoneInfo

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest
from lessor.client.shared.marks.calendars import parse_calendar
from lessor.client.sync.inspector import Inspector
from lessor.core import limits
from lessor.testing import Cluster

from ...support.keyed import keyed
from ...support.waiting import until
from ..recipes.test_job_record_faults import connect_restricted
from .test_conformance import api, call, scenario  # noqa: F401 - `api` is a fixture
from .test_mark_calls import sent  # noqa: F401 - a fixture
from .test_permits import take

# ruff: noqa: F811 - tests take the imported fixtures as arguments

HOUR_S = 3600


def to_ms(text):
    return int(dt.datetime.fromisoformat(text).timestamp() * 1000)


@pytest.fixture
def set_date(monkeypatch):
    """Stop the date at a moment, so that no test meets the end of a period by chance."""

    def set_date(text):
        for package in ("aio", "sync"):
            for module in ("rate_limit", "quotas", "permit"):
                monkeypatch.setattr(f"lessor.client.{package}.{module}.read_wall_ms", lambda: to_ms(text))

    set_date("2030-01-31T12:00Z")
    return set_date


async def refusal(api, limit):
    with pytest.raises(AcquireTimeout) as caught:
        await take(api, limit)
    return caught.value


@pytest.mark.parametrize(
    ("every", "zone", "now", "label", "hours"),
    [
        ("1d", None, "2030-01-31T23:00Z", "day@2030-01-31", 1),
        ("24h", "America/New_York", "2030-03-10T00:00-05:00", "day@2030-03-10", 23),
        (dt.timedelta(1), ZoneInfo("America/New_York"), "2030-11-03T00:00-04:00", "day@2030-11-03", 25),
        ("1d", "America/Santiago", "2024-09-07T23:00-04:00", "day@2024-09-07", 1),  # there is no midnight
        ("1d", "America/Havana", "2024-11-02T23:00-04:00", "day@2024-11-02", 1),  # there are two
        ("month", "Asia/Kolkata", "2032-02-28T00:00+05:30", "month@2032-02", 48),
        ("month", "Europe/Paris", "2030-10-01T00:00+02:00", "month@2030-10", 31 * 24 + 1),
        ("month", None, "2030-12-31T23:00Z", "month@2030-12", 1),
        ("6h", None, "2030-01-31T07:00Z", "21600000ms@2030-01-31T06:00:00Z", 5),
    ],
)
def test_a_period_has_a_lasting_name_and_ends_with_the_calendar(every, zone, now, label, hours):
    assert parse_calendar(every, zone).find_period(to_ms(now)) == (f"quota-{label}", to_ms(now) + hours * 3_600_000)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "either `per`"),
        ({"per": "1d", "every": "1d"}, "either `per`"),
        ({"per": "1d", "tz": "UTC"}, "either `per`"),
        ({"every": "30d"}, '"month"'),
        ({"every": "week"}, '"month"'),
        ({"every": "1h", "tz": "UTC"}, "applies only"),
        ({"every": "1d", "tz": "Mars/Olympus"}, "unknown time zone"),
        ({"every": "1d", "tz": "../etc"}, "unknown time zone"),
        ({"every": "1d", "tz": 2}, "tz must be"),
    ],
)
def test_a_bad_calendar_is_refused(options, message):
    with pytest.raises(BadRequest, match=message):
        lessor.rate_limit("x", 1, **options)


@scenario
async def test_a_full_period_refuses_at_once_and_only_the_next_one_reopens(api, set_date):
    def quota(zone="Europe/Paris"):
        return api.client.rate_limit(("calls", 7), 2, every="month", tz=zone, timeout="1h")

    permits = [await take(api, quota()) for _ in range(2)]
    error = pickle.loads(pickle.dumps(await refusal(api, quota())))
    assert (error.retry_after, error.limit_name, error.can_fit) == (11 * HOUR_S, ("calls", "7"), True)
    assert (permits[1].remaining, permits[1].reset_after) == (0, 11 * HOUR_S)
    assert (await refusal(api, quota("America/Lima"))).retry_after == 17 * HOUR_S, "another zone reopens nothing"
    set_date("2030-01-31T23:00Z")
    assert (await take(api, quota())).remaining == 1
    set_date("2030-01-01T12:00Z")
    assert (await refusal(api, quota())).retry_after == (30 * 24 + 11) * HOUR_S, "nor does a clock that is ahead"


def test_the_permit_of_a_host_whose_clock_is_ahead_counts_until_the_true_end(client, set_date, sent):
    set_date("2030-10-31T23:59:59+01:00")
    with client.rate_limit("calls", 2, every="month", tz="Europe/Paris"):
        assert sent[-1].mark_ms > (31 * 24 + 1) * 3_600_000


@scenario
async def test_usage_spends_nothing(api, set_date):
    quota, pace = api.client.rate_limit("calls", 10, every="1d", cost=4), api.client.rate_limit("calls", 5, per="1h")
    unused = await call((quota & pace).usage)
    assert [(each.used, each.remaining, each.reset_after) for each in unused] == [(0, 10, 12 * HOUR_S), (0, 5, 0)]
    first, _ = await take(api, quota & pace)
    await call(first.adjust, 12)
    revision = await call(api.client.revision)
    daily, hourly = await call((quota & pace).usage)
    assert (daily.name, daily.limit, daily.used, daily.remaining) == (("calls",), 10, 12, 0)
    assert (hourly.used, hourly.remaining) == (1, 4)
    assert HOUR_S / 2 < hourly.reset_after <= HOUR_S
    assert (await call(api.client.about, "calls")).units == 12
    assert await call(api.client.revision) == revision
    with pytest.raises(BadRequest, match="limit is a function"):
        await call(api.client.rate_limit("calls", lambda: 1, every="1d").usage)


@scenario
async def test_a_cost_that_can_never_fit_is_refused_without_a_request(api, set_date, sent):
    other = api.client.rate_limit("other", 5, per="1m")
    for limit, cost in (0, 1), (10, 11):
        for window, wait_s in ({"per": "1h"}, HOUR_S), ({"every": "1d"}, 12 * HOUR_S):
            error = await refusal(api, other & api.client.rate_limit("plan", limit, cost=cost, **window))
            assert (error.can_fit, error.limit_name, error.retry_after) == (False, ("plan",), wait_s)
    assert not sent


@scenario
async def test_a_combination_blames_the_limit_that_is_full(api, set_date):
    quota = api.client.rate_limit("quota", 2, every="1d", timeout=0.01)
    pace = api.client.rate_limit("pace", 1, per="1h")
    await take(api, quota & pace)
    error = await refusal(api, quota & pace)
    assert (error.limit_name, error.retry_after <= HOUR_S) == (("pace",), True)
    await take(api, quota)
    assert (await refusal(api, pace & quota)).limit_name == ("quota",)


def test_a_decorator_computes_the_limit_of_each_call(client, set_date):
    plans = {"free": 1, "suspended": 0, "broken": None}

    @client.rate_limit(lambda tenant: ("calls", tenant), lambda tenant: plans[tenant], every="1d", timeout=0)
    def view(tenant):
        return tenant

    assert view("free") == "free"
    for tenant, can_fit in ("free", True), ("suspended", False):
        with pytest.raises(AcquireTimeout) as caught:
            view(tenant)
        assert caught.value.can_fit == can_fit
    with pytest.raises(BadRequest, match="limit must be an integer"):
        view("broken")
    plans["free"] = 2
    assert view("free") == "free"


@scenario
async def test_a_call_that_waits_counts_in_the_period_in_which_it_starts(api, set_date, sent, monkeypatch):
    quota = api.client.rate_limit("nightly", 1, every="1d")
    await take(api, quota)
    dates = chain([to_ms("2030-01-31T12:00Z")] * 4, repeat(to_ms("2030-02-01T00:00Z")))
    for package in ("aio", "sync"):
        monkeypatch.setattr(f"lessor.client.{package}.quotas.read_wall_ms", lambda: next(dates))
    await take(api, quota)
    assert [claim.resources[0].path[-1][-5:] for claim in sent] == ["01-31", "01-31", "02-01"]


@pytest.mark.slow
@pytest.mark.parametrize("request_timeout", [0.2, 120])
def test_a_quota_outwaits_an_outage_whatever_a_request_may_take(set_date, request_timeout):
    def spend(timeout):
        with client.rate_limit("calls", 100, every="month", timeout=timeout) as permit:
            return permit.remaining

    with Cluster(1) as cluster, ThreadPoolExecutor() as threads:
        client = cluster.client(request_timeout=request_timeout)
        assert spend(60) == 99
        cluster.kill(1)
        with pytest.raises(lessor.Unavailable):
            spend(0.5)
        waiter = threads.submit(spend, 100)
        with pytest.raises(lessor.Unavailable):
            spend(0.5)
        cluster.restart(1)
        waiter.result()
        assert cluster.client().rate_limit("calls", 100, every="month").usage().used >= 2


@pytest.mark.slow
def test_the_right_to_hold_a_name_covers_its_periods_and_their_counters(tmp_path, set_date, monkeypatch):
    monkeypatch.setattr(limits, "PERMIT_SETTLES_MS", 0)
    with keyed(tmp_path, 1) as cluster:
        cluster.wait_for_upgrade()
        with connect_restricted(cluster, claims=3) as client:
            for _ in range(5):
                with (quota := client.rate_limit("job", 100, every="month", cost=3)) as permit:
                    assert not permit.adjust(0)
            assert quota.usage().used == 15
            with pytest.raises(lessor.NotAllowed):
                client.rate_limit("other", 100, every="month").usage()


def test_a_skip_settles_permits_and_reopens_only_the_periods_that_are_over():
    with Cluster(1) as cluster:
        client = cluster.client()
        daily, monthly = (client.rate_limit("calls", 2, every=every, timeout=0) for every in ("1d", "month"))
        cluster.advance(monthly.usage().reset_after + 1)
        with daily & monthly as (first, _), daily & monthly as (second, _):
            cluster.advance("15m")
        assert (first.adjust(0), second.adjust(0), Inspector(client).count_marks()) == (False, False, 2)
        cluster.advance("1d")
        assert [each.used for each in (daily & monthly).usage()] == [0, 2]
        cluster.advance("31d")
        assert (monthly.usage().used, client.about("calls").units) == (0, 0)


@scenario
async def test_a_refusal_names_the_limit_that_reopens_last(api, set_date):
    both = api.client.rate_limit("quota", 1, every="1d", timeout=0) & api.client.rate_limit("pace", 1, per="13h")
    await take(api, both)
    assert (await refusal(api, both)).limit_name == ("pace",)


def test_a_call_that_is_queued_while_its_quota_fills_is_refused_after_its_turn(client, set_date):
    quota, pace = client.rate_limit("quota", 2, every="1d", timeout="1h"), client.rate_limit("pace", 1, per=0.2)

    def spend(_):
        with suppress(AcquireTimeout), quota & pace:
            return True
        return False

    with ThreadPoolExecutor(4) as threads:
        assert sum(threads.map(spend, range(4))) == 2


@pytest.mark.parametrize("is_full", [False, True])
def test_a_call_that_is_queued_during_a_skip_counts_in_the_new_period(is_full):
    def spend(limit):
        with limit:
            pass

    with Cluster(1) as cluster, ThreadPoolExecutor() as threads:
        client = cluster.client()
        quota, pace = client.rate_limit("quota", 2, every="1d"), client.rate_limit("pace", 1, per="1h")
        cluster.advance(quota.usage().reset_after + 1)
        spend(quota & pace)
        waiter = threads.submit(spend, quota & pace)
        until(client.waiting, "the call to queue")
        if is_full:
            spend(quota)
        cluster.advance("1d")
        waiter.result()
        assert [each.used for each in (quota & pace).usage()] == [1, 1]
