"""The planner, on seeded random memberships, against slow but obvious computations of the best result."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from lessor.client.sansio.spread.formats import SHARDS_MAX, Phase, make_key
from lessor.client.sansio.spread.plan import Member, make_plan

from ....support.seeds import quick_and_deep_seeds

seeds = pytest.mark.parametrize("seed", quick_and_deep_seeds(3, 60))

KEYS = tuple(make_key((str(number),)) for number in range(SHARDS_MAX + 500))


def member(number, keys, phase=Phase.READY, capacity=SHARDS_MAX, **options):
    return Member(b"%06d" % number, phase, capacity, keys, **options)


def plan(previous, members):
    return make_plan(previous.get, members).owners


def count_loads(owners, members):
    counts = Counter(owners.values())
    return [counts[each.replica] for each in members]


def count_fewest_moves(previous, members, total):
    """The most loaded members keep the larger of the two possible loads."""
    loads = sorted(count_loads(previous, members), reverse=True)
    base, extra = divmod(total, len(members))
    return total - sum(min(load, base + (rank < extra)) for rank, load in enumerate(loads))


def count_placeable(members):
    """Return the size of a maximum matching between the shards and the members' places."""
    places = [each for each in members for _ in range(each.capacity)]
    taken = {}

    def place(key, visited):
        for index, each in enumerate(places):
            if key in each.keys and index not in visited:
                visited.add(index)
                if index not in taken or place(taken[index], visited):
                    taken[index] = key
                    return True
        return False

    return sum(place(key, set()) for key in {key for each in members for key in each.keys})


@seeds
def test_equal_replicas_get_even_loads_with_the_fewest_moves(seed):
    rng = Random(seed)
    for _ in range(10):
        keys, members, owners = KEYS[: rng.choice([1, 5, 12, 100])], [], {}
        for number in range(20):
            members = [each for each in members if each.phase == Phase.READY]
            if len(members) > 1 and rng.random() < 0.4:
                index = rng.randrange(len(members))
                members[index : index + 1] = rng.choice([[], [replace(members[index], phase=Phase.LEAVING)]])
            else:
                members.append(member(number, keys))
            previous, owners = owners, plan(owners, members)
            staying = [each for each in members if each.phase == Phase.READY]
            loads = count_loads(owners, staying)
            assert (sum(loads), max(loads) - min(loads) <= 1) == (len(keys), True)
            moves = sum(previous.get(key) != owner for key, owner in owners.items())
            assert moves == count_fewest_moves(previous, staying, len(keys))


@seeds
def test_with_any_lists_and_capacities_a_plan_is_valid_complete_and_stable(seed):
    rng = Random(seed)
    for _ in range(150):
        keys = KEYS[: rng.randint(1, 14)]
        members = [
            member(
                number,
                tuple(rng.sample(keys, rng.randint(0, len(keys)))),
                rng.choice([Phase.READY, Phase.READY, *Phase]),
                rng.randint(1, 6),
            )
            for number in range(rng.randint(1, 6))
        ]
        previous = {key: b"%06d" % rng.randrange(8) for key in keys if rng.random() < 0.7}
        result = make_plan(previous.get, members)
        staying = {each.replica: each for each in members if each.phase != Phase.LEAVING}
        loads = Counter(result.owners.values())
        assert all(key in staying[owner].keys for key, owner in result.owners.items())
        assert all(loads[replica] <= each.capacity for replica, each in staying.items())
        assert len(result.owners) == count_placeable(list(staying.values()))
        assert {*result.owners, *result.unowned} == {key for each in staying.values() for key in each.keys}
        for key, owner in result.owners.items():
            for taker in staying.values():
                if taker.phase == Phase.READY and key in taker.keys and loads[taker.replica] < taker.capacity:
                    assert loads[owner] <= loads[taker.replica] + 1, "a move would even out the loads"
        assert plan(result.owners, members) == result.owners


def test_a_new_replica_takes_over_from_one_that_leaves_but_not_from_those_that_stay():
    old = [member(number, KEYS[:12]) for number in range(3)]
    before, new = plan({}, old), member(3, KEYS[:12], Phase.NEW)
    assert plan(before, [*old, new]) == before
    after = plan(before, [replace(old[0], phase=Phase.LEAVING), *old[1:], new])
    assert after == {key: new.replica if owner == old[0].replica else owner for key, owner in before.items()}


def test_a_new_replica_gets_the_shards_of_a_crashed_one_only_if_nobody_else_has_room():
    old = [member(0, KEYS[:12]), member(1, KEYS[:12], capacity=8)]
    members = [old[1], member(2, KEYS[:12], Phase.NEW)]
    assert count_loads(plan(plan({}, old), members), members) == [8, 4]


def test_a_replica_that_follows_a_crash_gets_only_what_is_handed_over_or_nobody_else_can_take():
    old = [member(number, KEYS[:12], capacity=7) for number in range(3)]
    before, late = plan({}, old), member(3, KEYS[:12], follows_crash=True)
    assert plan(before, [*old, late]) == before
    assert count_loads(plan(before, [*old[1:], late]), [*old[1:], late]) == [6, 6, 0]
    assert count_loads(plan(before, [old[2], late]), [old[2], late]) == [7, 5]
    assert count_loads(plan(before, [replace(old[0], phase=Phase.LEAVING), *old[1:], late]), [late]) == [4]


@pytest.mark.parametrize("change", [{"is_responsive": False}, {"keys": None}])
def test_a_replica_that_is_unresponsive_or_has_no_list_keeps_its_shards_and_gets_no_more(change):
    members = [member(number, KEYS[:12]) for number in range(3)]
    remaining = [replace(members[0], **change), members[1]]
    assert count_loads(plan(plan({}, members), remaining), remaining) == [4, 8]


@pytest.mark.slow
def test_lists_that_are_too_large_together_displace_no_running_shard():
    old = member(0, KEYS[:SHARDS_MAX])
    before = plan({}, [old])
    result = make_plan(before.get, [old, member(1, KEYS[500:])])
    assert (result.owners.keys(), set(result.unowned)) == (before.keys(), set(KEYS[SHARDS_MAX:]))
