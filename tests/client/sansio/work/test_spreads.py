"""The states of a spread, as the real reader finds them among replicas that run in virtual time."""

from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from lessor.client.ops.work import advise, describe_unowned, serialize_work, summarize
from lessor.client.sansio.spread import formats
from lessor.client.sansio.spread.formats import Failures, MemberData, Phase
from lessor.client.sansio.work.spreads import PATIENCE_MS
from lessor.client.sync import work_reader
from lessor.client.sync.work_reader import WorkReader
from lessor.core import limits
from lessor.core.state.queries import evaluation
from lessor.core.wire.codec import dumps
from lessor.core.wire.commands import ANY_VERSION, PutRegister
from lessor.core.wire.resources import Mode

from ....support.seeds import quick_and_deep_seeds
from ..spread.fleet import PATHS, SETTLE_MS, TTL_MS, Fleet
from ..spread.test_replica import find_token, hold

seeds = pytest.mark.parametrize("seed", quick_and_deep_seeds(1, 15))


@pytest.fixture
def fleet():
    return Fleet()


def make_reader(fleet):
    client = fleet.client()

    def execute(operation):
        fleet.finish(outcome := client.call(operation, within_ms=60_000))
        return outcome.value

    return WorkReader(SimpleNamespace(_execute=execute, _connection=client), "default")


def read(reader):
    reading = reader.read()
    assert reading.gaps == ()
    (spread,) = reading.work
    return spread


def read_once(fleet):
    return read(make_reader(fleet))


def watch(fleet, reader, ms, every_ms=250):
    """Return the states that a reader finds meanwhile."""
    states, end = set(), fleet.now + ms
    while fleet.now < end:
        states.add(read(reader).state)
        fleet.run(every_ms)
    return states


def test_a_healthy_spread_lists_its_replicas_with_their_loads(fleet):
    fleet.start(3)
    spread = read_once(fleet)
    assert (spread.state, summarize(spread), advise(spread)) == ("ok", "12 of 12 shards owned by 3 replicas", "")
    assert [(each.holder, each.load) for each in spread.owners] == [("host1", 4), ("host2", 4), ("host3", 4)]


def test_too_little_capacity_is_proved_by_one_reading_until_a_replica_is_added(fleet):
    fleet.start(2, capacity=5)
    spread = read_once(fleet)
    assert (spread.state, summarize(spread)) == ("unowned", "10 of 12 shards owned; 2 replicas have capacity for 10")
    fleet.start(1, capacity=5)
    assert read_once(fleet).state == "ok"


def test_the_shards_without_an_owner_are_named_once_until_they_have_one(fleet):
    def list_name_parts():
        paths = [claim.resources[0].path for claim in fleet.claims()]
        return [path for path in paths if "lists" in path and int(path[-1]) in formats.NAME_PARTS]

    fleet.start(2, capacity=2)
    spread = read_once(fleet)
    assert (len(spread.unowned), len(list_name_parts())) == (8, 1)
    held = {claim.resources[0].path for claim in fleet.claims()}
    assert held.isdisjoint(map(PATHS.shard, spread.unowned))
    assert describe_unowned(replace(spread, unowned=spread.unowned[:5])).endswith("' and 3 more")
    fleet.start(2, capacity=4)
    assert (read_once(fleet).unowned, list_name_parts()) == ((), [])


def test_the_unowned_shards_of_different_lists_are_all_named(fleet):
    fleet.start(1, [letter * 900 for letter in "abcdef"], capacity=1)
    fleet.start(2, range(6), capacity=1)
    assert sorted(len(name) for (name,) in read_once(fleet).unowned) == [1] * 4 + [900] * 5


def test_spare_capacity_does_not_help_shards_that_its_replica_does_not_list(fleet):
    fleet.start(1, range(6), capacity=2)
    fleet.start(1, ["other"], capacity=100)
    assert summarize(read_once(fleet)) == "3 of 7 shards owned; the replicas that list the others are full"


def test_a_list_that_is_replaced_as_a_whole_proves_no_lack_of_capacity(fleet):
    fleet.start(3, capacity=4)[0].set_list(range(100, 112))
    fleet.run(1_000)
    assert read_once(fleet).state == "moving"


def test_the_shards_of_an_unresponsive_replica_are_unowned_until_they_have_moved(fleet):
    fleet.start(3)[1].crash()
    spread = read_once(fleet)
    assert (spread.state, summarize(spread)) == ("unowned", "8 of 12 shards owned; host2 is unresponsive")
    fleet.run(TTL_MS + 1_000)
    assert read_once(fleet).state == "ok"


@pytest.mark.parametrize("fate", ["leave", "crash"])
def test_a_spread_without_replicas_is_stopped_until_one_starts(fleet, fate):
    for process in fleet.start(2):
        getattr(process, fate)()
    fleet.run(TTL_MS + 1_000)
    assert read_once(fleet).state == "stopped"
    fleet.start(1)
    assert read_once(fleet).state == "ok"


def test_only_a_reader_that_keeps_running_calls_a_blocked_shard_unowned(fleet):
    client, lease = hold(fleet, PATHS.shard(("3",)))
    fleet.start(2)
    reader = make_reader(fleet)
    assert watch(fleet, reader, PATIENCE_MS - 2_000, 1_000) == {"moving"}
    fleet.run(2_500)
    assert (read(reader).state, read_once(fleet).state) == ("unowned", "moving")
    assert serialize_work(read(reader))["spread"]["replicas"][-1]["state"] == "not a replica"
    fleet.finish(client.release(lease))
    fleet.run(100)
    assert read(reader).state == "ok"


def test_replicas_that_cannot_list_their_shards_are_reported(fleet):
    fleet.start(1)[0].leave()
    hold(fleet, PATHS.members, Mode.READ, MemberData(b"new-01", Phase.READY, 5, b"", 0).encode())
    reader = make_reader(fleet)
    fleet.run(1_000)
    assert (read(reader).state, summarize(read(reader))) == ("moving", "no replica has listed its shards")
    fleet.run(PATIENCE_MS)
    assert read(reader).state == "unowned"
    fleet.start(1)
    assert read(reader).state != "unowned"


def test_a_shard_that_is_seen_only_while_it_is_added_and_removed_is_not_stuck(fleet):
    processes, reader = sorted(fleet.start(2), key=lambda each: not each.is_planner), make_reader(fleet)
    processes[0].set_list(range(13))
    fleet.run(100)
    assert read(reader).state == "moving"
    processes[1].set_list(range(13))
    fleet.run(2 * PATIENCE_MS)
    next(each for each in processes if 12 in each.names).set_list(range(12))
    fleet.run(1_000)
    assert read(reader).state == "moving"


@seeds
def test_a_list_that_changes_all_the_time_needs_no_attention_even_at_full_capacity(fleet, seed):
    rng, table, reader = Random(seed), list(range(12)), make_reader(fleet)
    for process in fleet.start(3, table, capacity=4):
        process.follow(lambda: table, delay_ms=rng.randrange(5_000))
    states = set()
    for new in range(12, 24):
        table[:] = [*table[1:], new]
        states |= watch(fleet, reader, rng.randrange(1_000, 4_000), 500)
    assert "moving" in states <= {"ok", "moving"}


@pytest.mark.deep
@seeds
def test_a_rolling_deploy_and_a_failover_need_no_attention(fleet, seed):
    rng, reader, states = Random(seed), make_reader(fleet), set()
    for old in fleet.start(3, stop_ms=rng.choice([0, 3_000])):
        steps = [lambda: fleet.add(range(1, 13)), old.leave]
        for step in rng.sample(steps, 2):
            step()
            states |= watch(fleet, reader, rng.randrange(SETTLE_MS + 1_000), rng.choice([30, 500]))
    fleet.depose()
    fleet.run(rng.randrange(3_000))
    fleet.elect(2)
    assert states | watch(fleet, reader, PATIENCE_MS + 1_000, 1_000) <= {"ok", "moving"}


def test_failing_handlers_are_reported_beside_a_replica_that_cannot_report_them(fleet):
    fleet.start(1, [])
    empty = MemberData(b"old-01", Phase.READY, 5, formats.digest_list([]), 0)
    failing = replace(empty, replica=b"new-01", failures=Failures(3, 1, "KeyError", ("a\n",)))
    for data in (empty, failing):
        hold(fleet, PATHS.members, Mode.READ, data.encode())
    hold(fleet, PATHS.members, Mode.READ, b"not a replica")
    spread = read_once(fleet)
    assert (spread.state, summarize(spread).partition("s: ")[2]) == ("failing", r"KeyError in shard 'a\n'")
    assert [each["failing"] for each in serialize_work(spread)["spread"]["replicas"][1:]] == [None, 3]


def test_more_shards_than_fit_in_one_description_are_all_counted(fleet, monkeypatch):
    fleet.start(2)
    hold(fleet, ("other", *PATHS.shard(("3",))))
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 5)
    assert summarize(read_once(fleet)) == "12 of 12 shards owned by 2 replicas"
    monkeypatch.setattr(work_reader, "LEASES_MAX", 10)
    reading = make_reader(fleet).read()
    assert ([each.state for each in reading.work], len(reading.gaps)) == (["moving"], 1)


def test_each_page_of_shards_scans_only_the_claims_near_it(fleet, monkeypatch):
    fleet.start(1, range(100))
    scanned, filter_rows = [], evaluation.filter_rows

    def count_rows(rows, query):
        if query.state == "held":
            scanned.append(len(rows))
        return filter_rows(rows, query)

    monkeypatch.setattr(evaluation, "filter_rows", count_rows)
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 10)
    assert summarize(read_once(fleet)) == "100 of 100 shards owned by 1 replica"
    assert (len(scanned), max(scanned)) == (10, 20)


@pytest.mark.parametrize(("data", "gaps"), [(b"", 0), (b"gold", 0), (dumps([1, [7]]), 0), (dumps([2, []]), 1)])
def test_a_register_is_no_plan_because_of_its_name(fleet, data, gaps):
    client, _ = hold(fleet, PATHS.planner)
    fleet.finish(client.call(PutRegister("default", PATHS.plan, find_token(fleet, PATHS.planner), ANY_VERSION, data)))
    reading = make_reader(fleet).read()
    assert (reading.work, len(reading.gaps)) == ((), gaps)
