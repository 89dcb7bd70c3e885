"""A list that changes and a replica that crashes move no shard without need. The replicas run in virtual time."""

from collections import Counter
from itertools import count
from random import Random

import pytest

from lessor.client.sansio.spread.agreement import AGREEMENT_MS
from lessor.client.shared.spread.shard_list import REFRESH_S

from ....support.seeds import quick_and_deep_seeds
from .fleet import PATHS, SETTLE_MS, TTL_MS, Fleet
from .test_replica import break_lease

seeds = pytest.mark.parametrize("seed", quick_and_deep_seeds(1, 25))

REFRESH_MS = int(REFRESH_S * 1000)


def start_one_by_one(fleet, rng, replicas, names):
    """Start replicas whose leases are renewed, and so would expire, at different moments."""
    processes = []
    for _ in range(replicas):
        processes.append(fleet.add(names))
        fleet.run(rng.randrange(3_000))
    fleet.run(SETTLE_MS + rng.randrange(2_000, 12_000))
    fleet.reset_counts()
    return processes


def follow_table(fleet, rng, replicas, table):
    processes = start_one_by_one(fleet, rng, replicas, table)
    for process in processes:
        process.follow(lambda: table, delay_ms=rng.randrange(REFRESH_MS))
    return processes


def count_required_moves(loads, total):
    """Return how many running shards must move, if the most loaded replicas keep the larger of the possible loads."""
    share, extra = divmod(total, len(loads))
    return sum(max(0, load - share - (rank < extra)) for rank, load in enumerate(sorted(loads, reverse=True)))


# --- lists that change -----------------------------------------------------------------------------------------------


@seeds
def test_a_change_that_the_replicas_see_at_different_moments_moves_only_what_the_loads_require(seed):
    rng, fleet, fresh = Random(seed), Fleet(), count(100)
    table = list(range(rng.randint(6, 30)))
    processes = follow_table(fleet, rng, rng.randint(2, 5), table)
    for _ in range(3):
        kept = rng.sample(table, len(table) - rng.randint(0, min(6, len(table))))
        added = [next(fresh) for _ in range(rng.randint(0, 6))]
        table[:] = kept + added
        required = count_required_moves([len(each.names & set(kept)) for each in processes], len(table))
        fleet.reset_counts()
        fleet.run(REFRESH_MS + 1_000)
        assert (fleet.running, fleet.loads[-1] - fleet.loads[0] <= 1) == (Counter(table), True)
        assert set(fleet.starts) <= set(table), "a removed shard started again"
        assert len(fleet.starts) == len(added) + required


@seeds
def test_a_list_that_changes_all_the_time_starts_each_shard_once_and_soon(seed):
    rng, fleet, table = Random(seed), Fleet(), list(range(18))
    follow_table(fleet, rng, 3, table)
    for new in range(18, 36):
        table[:] = [*table[1:], new]
        fleet.run(2_000)
        assert set(table[:-3]) <= set(fleet.running)
    fleet.run(REFRESH_MS)
    assert (sorted(fleet.starts), fleet.loads, fleet.warnings) == ([*range(18, 36)], [6, 6, 6], [])


def test_a_change_that_the_others_never_see_takes_effect_after_a_bounded_wait():
    fleet = Fleet()
    changed, other = fleet.start(2, range(4))
    dropped = min(changed.names)
    changed.set_list([*set(range(4)) - {dropped}, "new"])
    fleet.run(AGREEMENT_MS - 100)
    assert fleet.running == Counter(set(range(4)) - {dropped})
    fleet.run(1_000)
    assert (dropped in other.names, "new" in changed.names, fleet.loads) == (True, True, [2, 3])


@pytest.mark.parametrize("fate", ["crash", "leave"])
def test_a_change_does_not_wait_for_a_replica_that_has_crashed_or_is_leaving(fate):
    fleet = Fleet()
    planner, *others = sorted(fleet.start(3, range(3), stop_ms=4_000), key=lambda each: not each.is_planner)
    getattr(others[0], fate)()
    for process in (planner, others[1]):
        process.set_list([*range(3), "new"])
    fleet.run(500)
    assert "new" in fleet.running


def test_a_change_that_is_waiting_delays_no_hand_over():
    fleet = Fleet()
    planner, leaver, _ = sorted(fleet.start(3), key=lambda each: not each.is_planner)
    planner.set_list([*range(12), "new"])
    leaver.leave()
    fleet.run(500)
    assert (leaver.has_left, fleet.running) == (True, Counter(range(12)))


def test_a_change_is_completed_by_the_next_planner():
    fleet = Fleet()
    planner, changed, _ = sorted(fleet.start(3), key=lambda each: not each.is_planner)
    changed.set_list([*range(12), "new"])
    fleet.run(1_000)
    planner.leave()
    fleet.run(1_000)
    assert fleet.running == Counter([*range(12), "new"])


# --- crashes ---------------------------------------------------------------------------------------------------------


@seeds
def test_a_crashed_replica_that_is_replaced_moves_only_its_own_shards(seed):
    rng, fleet = Random(seed), Fleet()
    names = range(rng.randint(5, 30))
    processes = start_one_by_one(fleet, rng, rng.randint(2, 5), names)
    for _ in range(2):
        victim = processes.pop(rng.randrange(len(processes)))
        own = victim.names
        fleet.reset_counts()
        victim.crash()
        fleet.run(rng.randrange(10_000))
        processes.append(fleet.add(names))
        fleet.run(TTL_MS + 1_000)
        assert (Counter(fleet.starts), fleet.loads[-1] - fleet.loads[0] <= 1) == (Counter(own), True)


def test_a_replacement_takes_back_the_shards_that_have_moved_at_once():
    fleet = Fleet()
    victim, *_ = sorted(fleet.start(3), key=lambda each: each.is_planner)
    own = victim.names
    victim.crash()
    for path in (PATHS.members, *[PATHS.shard((str(name),)) for name in own]):  # as a session directory would
        break_lease(fleet, path, victim)
    replacement = fleet.add()
    fleet.run(1_000)
    assert fleet.loads == [0, 6, 6]
    fleet.run(SETTLE_MS)
    assert replacement.names == own


@seeds
def test_a_replica_that_crashes_in_a_loop_keeps_no_shard_from_the_healthy_ones(seed):
    rng, fleet, table = Random(seed), Fleet(), list(range(12))
    healthy = follow_table(fleet, rng, rng.randint(3, 4), table)
    victim = healthy.pop(rng.randrange(len(healthy)))
    own, began = victim.names, fleet.now
    for new in range(12, 18):
        victim.crash()
        fleet.run(rng.randrange(500))
        table.append(new)
        victim = fleet.add(table)
        victim.follow(lambda: table, delay_ms=REFRESH_MS)
        fleet.run(rng.randint(7_000, 9_000) if new == 12 else rng.randint(7_000, 19_000))
        if fleet.now > began + TTL_MS + 1_000:
            assert set().union(*[each.names for each in healthy]) >= set(table[:-1])
    assert {name for name in fleet.starts if name < 12} == own
    fleet.run(TTL_MS + 1_000)
    assert (fleet.running, fleet.loads[-1] - fleet.loads[0] <= 1) == (Counter(table), True), "it has recovered"


@seeds
def test_the_shards_of_several_replicas_that_crash_together_move_once(seed):
    rng, fleet = Random(seed), Fleet()
    victims = rng.sample(start_one_by_one(fleet, rng, 6, range(24)), 3)
    own = Counter(name for victim in victims for name in victim.names)
    for victim in victims:
        victim.crash()
    fleet.run(TTL_MS + 1_000)
    assert (Counter(fleet.starts), fleet.loads) == (own, [8, 8, 8])


@seeds
def test_several_replicas_that_are_replaced_together_do_not_overload_the_survivors(seed):
    rng, fleet = Random(seed), Fleet()
    victims = rng.sample(start_one_by_one(fleet, rng, 5, range(20)), rng.randint(2, 4))
    own = Counter(name for victim in victims for name in victim.names)
    for victim in victims:
        victim.crash()
    fleet.run(rng.randrange(8_000))
    for _ in victims:
        fleet.add(range(20))
    fleet.run(TTL_MS + 1_000)
    assert (Counter(fleet.starts), fleet.loads) == (own, [4] * 5)


def test_a_crash_holds_back_only_one_of_the_replicas_that_join():
    fleet = Fleet()
    fleet.start(2)[1].crash()
    fleet.run(100)
    joiners = fleet.start(3)
    fleet.run(TTL_MS // 3)
    assert (joiners[0].runs, any(each.runs for each in joiners[1:])) == ({}, True)


def test_replicas_that_join_during_a_crash_loop_are_not_taken_for_the_one_that_crashes():
    fleet = Fleet()
    victim = fleet.start(3)[2]
    for _ in range(5):
        victim.crash()
        fleet.run(500)
        victim = fleet.add()
        fleet.run(1_000)
        fleet.add()
        fleet.run(7_000)
        assert not [
            claim
            for claim in fleet.claims()
            if claim.holder == victim.terms.holder and "shards" in claim.resources[0].path
        ]
