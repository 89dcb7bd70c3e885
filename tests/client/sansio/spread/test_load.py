"""A spread with many replicas does not flood the service, or keep its own processes busy."""

import pytest

from lessor.client.sansio.spread import formats, planner, shards
from lessor.client.shared.spread.spread_options import parse_items

from ....support.calls import count_calls
from .fleet import PATHS, SETTLE_MS, Fleet


def count_unanswered(fleet):
    acquires = [acquire for each in fleet.processes for acquire in each.client.protocol._acquires.list_pending()]
    return sum(not acquire.claim and "shards" in acquire.operation.resources[0].path for acquire in acquires)


@pytest.mark.parametrize(("per_spread", "expected"), [(12, 12), (1, 4 * shards.UNANSWERED_MIN)])
def test_the_replicas_share_a_limit_on_the_claims_in_flight(monkeypatch, per_spread, expected):
    monkeypatch.setattr(shards, "UNANSWERED_PER_SPREAD", per_spread)
    fleet, counts = Fleet(), []
    fleet.delivery = lambda hop: counts.append(count_unanswered(fleet)) or (1.0,)
    fleet.start(4, range(80))
    assert (fleet.loads, max(counts)) == ([20] * 4, expected)


def test_claims_that_are_queued_do_not_count_as_in_flight(monkeypatch):
    monkeypatch.setattr(shards, "UNANSWERED_PER_SPREAD", 1)
    fleet = Fleet()
    (old,) = fleet.start(1, range(40), stop_ms=1_000)
    fleet.add(range(40))
    fleet.until(lambda: any(old.runs.values()))
    fleet.run(shards.SWEEP_MS // 2)
    assert sum(old.runs.values()) == 20


def test_checking_a_list_takes_few_calls_for_each_shard():
    assert count_calls(lambda: parse_items(list(range(1_000)), PATHS)) < 14_000


def test_a_replica_decodes_only_its_own_share(monkeypatch):
    keys = [formats.make_key((str(number),)) for number in range(100)]
    data = formats.encode_plan({key: b"%06d" % (index % 10) for index, key in enumerate(keys)}, keys)
    split, sizes = formats._split, []
    monkeypatch.setattr(formats, "_split", lambda data, size: sizes.append(len(data)) or split(data, size))
    assert formats.decode_plan(data).select(b"000003", keys) == keys[3::10]
    assert sum(sizes) == 10 * formats.PREFIX_BYTES


@pytest.mark.parametrize(("size_per_rest_ms", "plans"), [(planner.SIZE_PER_REST_MS, 7), (0.1, 2)])
def test_only_a_large_spread_gathers_changes_into_one_plan(monkeypatch, size_per_rest_ms, plans):
    monkeypatch.setattr(planner, "SIZE_PER_REST_MS", size_per_rest_ms)
    fleet = Fleet()
    fleet.start(1, range(56))
    before = count_plans(fleet)
    for _ in range(7):
        fleet.add(range(56))
        fleet.run(100)
    fleet.run(SETTLE_MS + 2 * planner.REST_MS_MAX)
    assert (fleet.loads, count_plans(fleet) - before) == ([7] * 8, plans)


def count_plans(fleet):
    return sum(getattr(event, "path", ()) == PATHS.plan for event in fleet.service.state.history.after(0))
