"""Replicas through joins, deploys, crashes and outages, in virtual time. `fleet.py` checks that no handlers overlap."""

from collections import Counter
from random import Random

import pytest

from lessor.client.errors import BadRequest
from lessor.client.sansio.extensions.standing_claim import RELEASE_TIMEOUT_MS
from lessor.client.sansio.spread import formats
from lessor.client.sansio.spread.replica import HAND_OVER_MS
from lessor.client.sansio.spread.shards import CLAIMS_AT_ONCE, REVIEWS_PER_TICK, Shards
from lessor.core import limits
from lessor.core.wire.codec import dumps
from lessor.core.wire.commands import ANY_VERSION, Break, Claim, CreateNamespace, NamespaceConfig, PutRegister
from lessor.core.wire.resources import Mode, Resource

from ....support.seeds import quick_and_deep_seeds
from .fleet import PATHS, SETTLE_MS, TTL_MS, Fleet

ALL = Counter(range(12))


@pytest.fixture
def fleet():
    return Fleet()


def hold(fleet, path, mode=Mode.WRITE, data=b""):
    """Take a lease as another program."""
    client, claim = fleet.client(), Claim("default", (Resource(path, mode),), "other", data, TTL_MS, 60_000, False)
    outcome = client.begin(lambda done: client.protocol.acquire(claim, on_done=done))
    fleet.finish(outcome)
    return client, outcome.lease


def find_token(fleet, path, process=None):
    claims = [claim for claim in fleet.claims() if claim.token and claim.resources[0].path == path]
    return next(claim.token for claim in claims if process is None or claim.holder == process.terms.holder)


def break_lease(fleet, path, process):
    fleet.finish(fleet.client().call(Break(find_token(fleet, path, process), "a test")))


def refuse_new_leases(fleet):
    fleet.finish(fleet.client().call(CreateNamespace("default", NamespaceConfig(ttl_max_ms=10_000))))


def list_warnings(fleet, text):
    return [message for message in fleet.warnings if text in message]


# --- joining and leaving ---------------------------------------------------------------------------------------------


def test_replicas_that_start_together_start_each_shard_once(fleet):
    fleet.start(3)
    assert (fleet.loads, Counter(fleet.starts), fleet.warnings) == ([4, 4, 4], ALL, [])


def test_a_join_stops_only_the_shards_that_move_and_only_once_it_has_settled(fleet):
    fleet.start(2)
    fleet.reset_counts()
    fleet.add()
    fleet.run(SETTLE_MS - 100)
    assert fleet.loads == [0, 6, 6]
    fleet.run(1_000)
    assert (fleet.loads, len(fleet.starts)) == ([4, 4, 4], 4)
    assert fleet.idle_ms < 10


@pytest.mark.parametrize("is_planner", [True, False])
def test_a_replica_that_leaves_works_until_its_successors_are_waiting(fleet, is_planner):
    leaver = next(each for each in fleet.start(3) if each.is_planner == is_planner)
    fleet.reset_counts()
    leaver.leave()
    fleet.run(500)
    assert (leaver.has_left, fleet.loads, len(fleet.starts), fleet.warnings) == (True, [6, 6], 4, [])
    assert fleet.idle_ms < 10
    assert [claim for claim in fleet.claims() if claim.holder == leaver.terms.holder] == []


def test_replicas_that_all_leave_do_not_wait_for_each_other(fleet):
    for process in fleet.start(3):
        process.leave()
    fleet.run(500)
    assert (fleet.loads, fleet.claims()) == ([], [])


def test_a_replica_waits_only_so_long_for_a_successor_that_has_died(fleet):
    leaver, successor = fleet.start(2)
    successor.kill()
    leaver.leave()
    fleet.run(HAND_OVER_MS - 100)
    assert len(fleet.running) == 6
    fleet.run(500)
    assert leaver.has_left


def test_a_rolling_deploy_moves_each_shard_once_although_the_lists_differ(fleet):
    old = fleet.start(3)
    fleet.reset_counts()
    for process in old:
        fleet.add(range(1, 13))
        fleet.run(2_000)
        process.leave()
        fleet.run(1_000)
    fleet.run(SETTLE_MS + 1_000)
    assert (fleet.running, fleet.loads) == (Counter(range(1, 13)), [4, 4, 4])
    assert len(fleet.starts) <= 14, "shard 0 may move between the old replicas before it is dropped"


def test_full_replicas_can_swap_shards(fleet):
    one, other = fleet.start(2, "ab", capacity=1)
    swapped = {run.key: taker.terms.replica for giver, taker in ((one, other), (other, one)) for run in giver.runs}
    before, plan = (one.names, other.names), formats.encode_plan(swapped, swapped)
    fleet.client().call(PutRegister("default", PATHS.plan, find_token(fleet, PATHS.planner), ANY_VERSION, plan))
    fleet.run(1_000)
    assert (other.names, one.names) == before


def test_many_handlers_are_stopped_over_several_ticks(fleet):
    (process,) = fleet.start(1, range(2 * REVIEWS_PER_TICK))
    process.leave(at_once=True)
    assert sum(process.runs.values()) == REVIEWS_PER_TICK
    fleet.run(500)
    assert (process.has_left, fleet.claims()) == (True, [])


@pytest.mark.slow
def test_an_outage_does_not_hold_up_the_end_of_a_replica_with_many_shards(fleet):
    (process,) = fleet.start(1, range(5 * REVIEWS_PER_TICK), stop_ms=0)
    fleet.depose()
    process.leave(at_once=True)
    fleet.run(2 * RELEASE_TIMEOUT_MS + 500)
    assert process.has_left


def test_a_full_replica_takes_a_shard_only_once_another_has_ended(fleet):
    (process,) = fleet.start(1, ["old"], capacity=1, stop_ms=3_000)
    process.set_list(["new"])
    fleet.run(2_900)
    assert process.names == {"old"}
    fleet.run(200)
    assert process.names == {"new"}


def test_a_large_hand_over_is_paced(fleet):
    (old,) = fleet.start(1, range(200), stop_ms=50)
    fleet.add(range(200))
    fleet.until(lambda: any(old.runs.values()))
    fleet.run(20)
    assert sum(old.runs.values()) == CLAIMS_AT_ONCE
    fleet.run(1_000)
    assert fleet.loads == [100, 100]


@pytest.mark.slow
def test_a_list_in_two_parts_reaches_the_planner(fleet):
    fleet.start(1, [])
    fleet.start(1, range(formats.PART_KEYS + 1), capacity=3)
    assert fleet.loads == [0, 3]
    assert list_warnings(fleet, f"{formats.PART_KEYS - 2} of {formats.PART_KEYS + 1} shards have no owner")


# --- handlers --------------------------------------------------------------------------------------------------------


def test_a_handler_that_does_not_stop_keeps_its_shard_and_delays_no_other(fleet):
    (stuck,) = fleet.start(1, range(4), stop_ms=None)
    (other,) = fleet.start(1, range(4))
    slow, quick = [run for run, is_told in stuck.runs.items() if is_told]
    stuck.do(stuck.end_handler, quick)
    fleet.run(2 * TTL_MS)
    assert (other.names, stuck.client.holds(slow.lease)) == ({quick.item.name}, True)
    assert stuck.warnings[0].startswith(f"shard '{slow.item.name}': the handler was told to stop")
    assert f"lessor show --path /feeds/shards/{slow.item.name}" in other.warnings[0]
    assert len(stuck.warnings) == 2, "one every 30 seconds"
    stuck.do(stuck.end_handler, slow)
    fleet.run(100)
    assert fleet.loads == [2, 2]


def test_a_handler_that_ends_restarts_under_the_same_lease_with_a_growing_delay(fleet):
    (process,) = fleet.start(1, ["a"])
    (first,), delays = process.runs, []
    for run_ms in (0, 0, 0, 0, 0, 0, 0, 31_000):
        fleet.run(run_ms)
        process.do(process.end_handler, *process.runs)
        ended = fleet.now
        fleet.until(lambda: process.runs)
        delays.append(int((fleet.now - ended) / 1000))
    assert (delays, [run.lease for run in process.runs]) == ([1, 2, 4, 8, 16, 30, 30, 1], [first.lease])


def test_handlers_that_cannot_start_share_one_warning_and_are_tried_again(fleet):
    process = fleet.add()
    process.start_failure = "no threads"
    fleet.run(5_000)
    (warning,) = process.warnings
    assert "and 2 more: no threads" in warning
    process.start_failure = ""
    fleet.run(10_000)
    assert fleet.running == ALL


def test_a_broken_lease_is_claimed_again_only_after_its_handler_has_ended(fleet):
    (process,) = fleet.start(1, ["a"], stop_ms=3_000)
    (run,) = process.runs
    fleet.finish(fleet.client().call(Break(run.lease.token, "a test")))
    fleet.run(2_900)
    assert process.runs == {run: True}
    fleet.run(200)
    assert [each.lease.token > run.lease.token for each in process.runs] == [True]


# --- crashes and outages ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_planner", [True, False])
def test_only_the_shards_of_a_crashed_replica_move(fleet, is_planner):
    victim = next(each for each in fleet.start(3) if each.is_planner == is_planner)
    fleet.reset_counts()
    victim.kill()
    fleet.run(TTL_MS + 100)
    assert (fleet.loads, len(fleet.starts), fleet.warnings) == ([6, 6], 4, [])


def test_a_replica_that_is_cut_off_stops_before_its_successor_starts_and_comes_back(fleet):
    victim, *_ = fleet.start(3, stop_ms=TTL_MS // 3 - 500)
    victim.is_cut_off = True
    fleet.run(TTL_MS + 1_000)
    assert fleet.loads == [0, 6, 6]
    victim.is_cut_off = False
    fleet.until(lambda: "joined the others again" in "".join(victim.warnings))
    fleet.run(1_000)
    assert not [run for each in fleet.processes for run in each.runs if run.lease.contended], "by its outdated plan"
    fleet.run(TTL_MS)
    assert (fleet.loads, fleet.running) == ([4, 4, 4], ALL)


@pytest.mark.parametrize("outage_ms", [5_000, 20_000, 100_000])
def test_after_an_outage_each_shard_runs_where_it_did(fleet, outage_ms):
    processes = fleet.start(3)
    before = [each.names for each in processes]
    fleet.depose()
    fleet.run(outage_ms)
    assert fleet.running == (ALL if outage_ms < TTL_MS // 3 else {})
    processes[1].is_cut_off = outage_ms > TTL_MS  # the replicas do not all come back at once
    fleet.elect(2)
    fleet.run(1_000)
    processes[1].is_cut_off = False
    fleet.run(TTL_MS + SETTLE_MS)
    assert ([each.names for each in processes], len(fleet.starts) <= 24) == (before, True)


def test_after_an_outage_the_planner_waits_for_a_replica_that_is_late(fleet):
    *_, late = fleet.start(3)
    before = late.names
    fleet.depose()
    fleet.run(2 * TTL_MS)
    late.is_cut_off = True
    fleet.elect(2)
    break_lease(fleet, PATHS.members, late)  # as if its release had arrived, but not yet its new claim
    fleet.run(SETTLE_MS - 1_000)
    assert len([claim for claim in fleet.claims() if claim.resources[0].path[1] == "shards"]) == 12, "nobody queues"
    late.is_cut_off = False
    fleet.run(TTL_MS)
    assert late.names == before


def test_a_replica_whose_connection_has_closed_is_given_no_shards(fleet):
    leaver, dead, survivor = fleet.start(3)
    dead.crash()
    leaver.leave()
    fleet.run(1_000)
    assert len(survivor.names) == 8


def test_the_shards_run_again_in_a_cluster_that_has_replaced_the_old_one(fleet):
    fleet.start(3, stop_ms=0)
    for process in fleet.processes:
        process.stop_ms = None  # the new cluster knows nothing of the old leases, so handlers may overlap
    fleet.replace(0, 99)
    fleet.run(TTL_MS)
    for process in fleet.processes:
        process.stop_ms = 0
        for run in [run for run, is_told in process.runs.items() if is_told]:
            process.do(process.end_handler, run)
    fleet.run(TTL_MS)
    assert (fleet.running, fleet.loads) == (ALL, [4, 4, 4])


def run_faults(seed):
    rng, fleet = Random(seed), Fleet()
    fleet.start(2, capacity=8)
    for _ in range(12):
        alive = [each for each in fleet.processes if not (each.has_left or each.client.dead)]
        process = rng.choice(alive) if alive else fleet.add()
        match rng.randrange(8):
            case 0 | 1:
                fleet.add(rng.sample(range(16), 12), rng.choice([3, 8, 100]), rng.choice([0, 500, 9_000]))
            case 2:
                process.leave(at_once=rng.random() < 0.3)
            case 3:
                process.kill()
            case 4:
                process.is_cut_off = not process.is_cut_off
            case 5:
                process.set_list(rng.sample(range(16), rng.randint(0, 16)))
            case 6 if process.runs:
                process.do(process.end_handler, rng.choice(list(process.runs)))
            case _:
                fleet.depose() if fleet.service.leader else fleet.elect(rng.randint(1, 3))
        fleet.run(rng.choice([1, 20, 1_000, 6_000, 25_000]))
    if not fleet.service.leader:
        fleet.elect(1)
    fleet.add(stop_ms=0)
    for process in fleet.processes:
        process.is_cut_off = False
        process.set_list(range(12))
    fleet.run(2 * TTL_MS + SETTLE_MS)
    assert fleet.running == ALL
    for process in fleet.processes:
        process.leave()
    fleet.run(TTL_MS)
    assert (fleet.loads, fleet.claims()) == ([], [])


@pytest.mark.parametrize("seed", quick_and_deep_seeds(2, 60))
def test_after_random_faults_every_shard_runs_again_and_nothing_is_left_behind(seed):
    run_faults(seed)


@pytest.mark.mutants
def test_a_release_before_the_handler_has_ended_is_caught(monkeypatch):
    def stop_and_release(self, slot):
        stop(self, slot)
        if slot.lease is not None:
            self._protocol.release_in_background(slot.lease)

    stop = Shards._stop_handler
    monkeypatch.setattr(Shards, "_stop_handler", stop_and_release)
    with pytest.raises(AssertionError, match="released under its handler"):
        run_faults(0)


# --- what cannot be run ----------------------------------------------------------------------------------------------


def test_shards_beyond_the_capacity_are_counted_in_a_warning(fleet):
    fleet.start(2, capacity=5)
    fleet.run(TTL_MS)
    assert [message[:30] for message in fleet.warnings] == ["2 of 12 shards have no owner, "]
    fleet.start(1, capacity=5)
    assert (fleet.warnings[1:], fleet.loads) == (["every shard has an owner again"], [4, 4, 4])


@pytest.mark.parametrize(("running", "blocked"), [([("eu", 1), ("eu", 2)], "eu"), (["eu", "us"], ("eu", 1))])
def test_a_shard_that_conflicts_with_running_ones_is_reported_and_never_displaces_them(fleet, running, blocked):
    (first,) = fleet.start(1, running)
    (other,) = fleet.start(1, [blocked])
    assert "cannot run while 'host1' holds ('feeds', 'shards', 'eu'" in other.warnings[0]
    (successor,) = fleet.start(1, running)
    assert (fleet.running, fleet.loads) == (Counter(running), [0, 1, 1])
    first.leave()
    fleet.run(1_000)
    assert fleet.running == Counter(running)
    successor.leave()
    fleet.run(3_000)
    assert other.names == {blocked}


def test_a_full_service_is_reported_and_stops_nothing(fleet, monkeypatch):
    (process,) = fleet.start(1)
    with monkeypatch.context() as patch:
        patch.setattr(limits, "CLAIMS_MAX", 10)
        process.set_list(range(14))
        (other,) = fleet.start(1, range(14))
        fleet.run(TTL_MS)
        assert (fleet.running, Counter(fleet.starts)) == (ALL, ALL)
        assert list_warnings(fleet, "the lease was refused")
        assert "may get no shards" in other.warnings[0]
    logged = fleet.warnings
    fleet.run(2_500)
    assert len(fleet.running) == 14
    fleet.run(2 * TTL_MS)
    assert (fleet.loads, list_warnings(fleet, "still trying")) == ([7, 7], [it for it in logged if "trying" in it])


def test_a_refusal_at_the_start_ends_the_replica(fleet):
    refuse_new_leases(fleet)
    (process,) = fleet.start(1)
    assert (process.has_left, type(process.error), fleet.claims()) == (True, BadRequest, [])


def test_a_later_refusal_is_reported_and_stops_nothing(fleet):
    (planner,) = fleet.start(1, range(6))
    (other,) = fleet.start(1, range(4))
    before = planner.names, other.names
    other.set_list(range(5))
    refuse_new_leases(fleet)
    break_lease(fleet, PATHS.list_part(other.terms.replica, 0), other)
    other.set_list(range(7))
    fleet.run(3_000)
    assert ((planner.names, other.names), other.has_left) == (before, False)
    assert not [claim for claim in fleet.claims() if PATHS.shard(()) == claim.resources[0].path[:2] and not claim.token]
    assert ["may get no shards" in message for message in fleet.warnings] == [True]


def test_a_stranger_in_the_party_is_reported_and_ignored(fleet):
    hold(fleet, PATHS.members, Mode.READ, b"10.0.0.1:80")
    fleet.start(2)
    assert (fleet.loads, bool(list_warnings(fleet, "ignoring 'other'"))) == ([6, 6], True)


def test_an_older_release_leaves_the_plan_to_a_newer_one_and_takes_it_back_after_a_rollback(fleet):
    (old,) = fleet.start(1)
    member, membership = hold(fleet, PATHS.members, Mode.READ, dumps([formats.FORMAT + 1]))
    planner, lock = hold(fleet, PATHS.planner)
    fleet.finish(planner.call(PutRegister("default", PATHS.plan, lock.token, ANY_VERSION, dumps([formats.FORMAT + 1]))))
    fleet.run(1_000)
    assert fleet.running == ALL
    taker, shard = hold(fleet, PATHS.shard(("3",)))
    assert (len(fleet.running), len(list_warnings(fleet, "newer release"))) == (11, 2)
    fleet.finish(member.release(membership), planner.release(lock), taker.release(shard))
    fleet.run(TTL_MS)
    assert old.names == set(ALL)
