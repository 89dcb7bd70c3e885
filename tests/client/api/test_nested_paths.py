"""A path and the paths below it exclude each other. Calls say so where that would drop work, but only once."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

import lessor
import lessor.aio
from lessor.cli.app import main as run_command
from lessor.cli.commands.lock import supervisor
from lessor.client.errors import is_caused_by_nesting
from lessor.client.sansio.causes import NESTING_RULE, describe_blockers
from lessor.client.shared import connection, nesting_warnings
from lessor.core.wire.inspection import ListBlockers

from ...support.given_warnings import forget_warnings
from ...support.timeouts import escalating_timeouts
from ...support.waiting import until

pytestmark = pytest.mark.usefixtures("long_grace_periods")

PARENT, CHILD = "report", ("report", "eu")
both_ways = pytest.mark.parametrize(("held", "wanted"), [(PARENT, CHILD), (CHILD, PARENT)])


@pytest.fixture(autouse=True)
def fresh_process(monkeypatch):
    forget_warnings()
    monkeypatch.setattr(connection, "LOOKUP_WINDOW_MS", 3_600_000)
    for api in ("aio", "sync"):
        monkeypatch.setattr(f"lessor.client.{api}.denials.LOOKUP_TIMEOUT_MS", 60_000)


def seats(user, total="llm"):
    return [lessor.units(total, limit=10), lessor.units(("llm", user), limit=2)]


def test_units_of_a_path_and_its_parent_warn_once(client, caplog):
    assert all(client.try_acquire(seats(user, ("llm", "all")), ttl=600) for user in range(2))
    assert NESTING_RULE not in caplog.text
    assert not any(client.try_acquire(seats(user)) for user in range(2))
    assert caplog.text.count(NESTING_RULE) == 1


def test_many_names_do_not_flood_the_log(caplog):
    for tenant in map(str, range(100)):
        nesting_warnings.warn_about_nested_units((lessor.units(tenant), lessor.units((tenant, 1))))
    assert caplog.text.count(NESTING_RULE) == nesting_warnings.NESTING_WARNINGS_MAX


def test_a_waiter_does_not_blame_a_semaphore_with_free_units(client):
    with ThreadPoolExecutor() as threads, client.acquire(seats(1), ttl=600):
        threads.submit(client.acquire, seats(2))
        until(client.waiting, "it is queued")
        result = client._execute(ListBlockers(client.leases()[-1].claim))
    (blocker,) = result.blockers
    assert (blocker.reason, blocker.path) == ("held", ("llm", "1"))
    cause = describe_blockers(result, result.claim, [])
    assert cause.text.startswith("('llm', '1') is held by")
    assert NESTING_RULE in cause.text
    assert cause.is_nested


@both_ways
@pytest.mark.parametrize("kind", ["lock", "lock_any", "once"])
def test_a_denial_names_the_parent_or_child(client, held, wanted, kind):
    decorate = {
        "lock": client.lock(wanted, timeout=0),
        "lock_any": client.lock_any([wanted], timeout=0),
        "once": lessor.once(wanted, keep=60, timeout=0, client=client),
    }[kind]
    with client.acquire(held, ttl=600, holder="other"), pytest.raises(lessor.AcquireTimeout) as raised:
        decorate(lambda: None)()
    assert f"{held!r} is held by 'other'" in str(raised.value)
    assert is_caused_by_nesting(raised.value)


@pytest.mark.parametrize("held", [PARENT, CHILD])
def test_a_timeout_in_the_queue_records_whether_nesting_caused_it(client, held):
    client.acquire(held, ttl=600, holder="other")
    for timeout in escalating_timeouts(0.6):
        with pytest.raises(lessor.AcquireTimeout) as raised:
            client.acquire(CHILD, timeout=timeout)
        if "held by 'other'" in str(raised.value):  # the client has had time to look up the blocker
            break
    assert "held by 'other'" in str(raised.value)
    assert is_caused_by_nesting(raised.value) == (held == PARENT)


def test_an_error_that_only_quotes_the_rule_causes_no_warning(client, caplog, monkeypatch):
    monkeypatch.setattr(client, "_claim", Mock(side_effect=lessor.AcquireTimeout(f"broken because {NESTING_RULE}")))
    with client.try_lock(PARENT) as lease:
        assert lease is None
    assert client.singleton(PARENT)(lambda: 1)() is lessor.SKIPPED
    assert NESTING_RULE not in caplog.text


def test_lookups_are_limited_and_may_fail(client, monkeypatch):
    client.acquire(PARENT, ttl=600)
    monkeypatch.setattr(client, "_execute", Mock(side_effect=lessor.Unavailable("down", indefinite=True)))
    assert not client.lock(PARENT).acquire(blocking=False)
    assert client._execute.call_count == 0
    assert not any(client.lock(CHILD).acquire(blocking=False) for _ in range(connection.LOOKUPS_MAX + 1))
    assert client._execute.call_count == connection.LOOKUPS_MAX


@pytest.mark.parametrize(("held", "wanted"), [(PARENT, CHILD), (CHILD, PARENT), (CHILD, CHILD)])
@pytest.mark.parametrize("kind", ["try_lock", "singleton"])
def test_work_that_nobody_else_is_doing_is_skipped_with_one_warning(node, client, caplog, held, wanted, kind):
    async def skip():
        async with lessor.aio.connect(node.endpoints, client.namespace) as own:
            if kind == "singleton":
                return await own.singleton(wanted)(asyncio.sleep)(0, "ran")
            async with own.try_lock(wanted) as lease:
                return lease

    client.acquire(held, ttl=600)
    assert not asyncio.run(skip())
    assert caplog.text.count(f"{held!r} is held by") == (held != wanted)
    assert not (client.singleton(wanted)(lambda: 1)() if kind == "singleton" else client.try_lock(wanted).__enter__())
    assert caplog.text.count(NESTING_RULE) == (held != wanted)


@pytest.mark.parametrize("options", [{"every": "365d"}, {"timeout": 0.01}])
def test_a_job_finds_the_cause_that_its_error_lacks(client, caplog, monkeypatch, options):
    monkeypatch.setattr(client._connection, "admit_lookup", lambda: False)
    client.acquire(PARENT, ttl=600)
    assert client.singleton(CHILD, **options)(lambda: 1)() is lessor.SKIPPED
    assert "'report' is held by" in caplog.text


@both_ways
def test_marks_and_permits_ignore_the_rule(client, held, wanted):
    for name in held, wanted:
        assert lessor.once(name, keep=600, timeout=0, client=client)(lambda: 1)() == 1
    with client.acquire(lessor.write(), ttl=600):
        for name in held, wanted:
            assert lessor.rate_limit(name, 1, per=600, timeout=0, client=client)(lambda: 1)() == 1


def test_a_pool_with_a_path_and_its_parent_warns(client, caplog):
    client.lock_any([client.namespace, (client.namespace, 1)])
    assert caplog.text.count(NESTING_RULE) == 1


def test_the_command_names_the_child(node, client, capfd, monkeypatch):
    monkeypatch.setattr(supervisor, "ProcessTree", Mock())  # a real one would make this process adopt orphans
    client.acquire(seats(1), ttl=600)
    command = f"lock llm --count 1 --limit 10 --timeout 0 --endpoints {node.endpoints} --namespace {client.namespace}"
    assert run_command([*command.split(), "--", "true"]) == 120
    assert "'/llm/1' is held by" in capfd.readouterr().err
