"""What a replica publishes about the handlers that keep failing."""

from itertools import pairwise

import pytest

from lessor.client.sansio.spread import failing, formats, planner
from lessor.client.sansio.spread.failing import RECOVERY_MS, REPORT_MS
from lessor.client.sansio.spread.formats import Failures
from lessor.client.sansio.spread.host import Failure

from ....support.calls import count_calls
from .fleet import PATHS, SETTLE_MS, TTL_MS, Fleet
from .test_replica import hold

RAISED = Failure("ValueError")
RECOVERED = "no handler is failing any more"


@pytest.fixture
def fleet():
    return Fleet()


def read_reports(fleet):
    members = [claim for claim in fleet.claims() if claim.resources[0].path == PATHS.members]
    return [formats.decode_member(claim.data).failures for claim in members]


def read_report(fleet):
    (report,) = read_reports(fleet)
    return report


def fail(process, name, times=1, failure=RAISED):
    for _ in range(times):
        process.fleet.until(lambda: name in process.names)
        process.do(process.end_handler, next(run for run in process.runs if run.item.name == name), failure)
    process.fleet.run(10)


def test_a_healthy_replica_publishes_an_empty_report_and_sets_no_timer(fleet, monkeypatch):
    monkeypatch.setattr(failing.FailingHandlers, "_step", lambda _: pytest.fail("a timer has rung"))
    first = fleet.add()
    fleet.until(lambda: read_reports(fleet))
    assert read_report(fleet) == Failures()
    fleet.start(1)
    first.leave()
    fleet.run(2 * RECOVERY_MS)
    assert (read_report(fleet), fleet.warnings) == (Failures(), [])


@pytest.mark.parametrize("failure", [RAISED, Failure("")], ids=["raises", "returns"])
def test_the_third_failure_is_reported_with_the_lease_clock_of_the_first(fleet, failure):
    fleet.pause_clock(50_000)
    fleet.run(60_000)
    (process,) = fleet.start(1, ["a", "b"])
    fleet.run(2_000)  # so that the latest response is old
    fail(process, "a", failure=Failure("KeyError"))
    fleet.commit()
    first_ms = fleet.service.state.clock_ms
    fail(process, "a")
    fleet.run(REPORT_MS)
    assert read_report(fleet) == Failures()
    fail(process, "a", failure=failure)
    report = read_report(fleet)
    assert (report.count, report.error, report.shard) == (1, failure.error, ("a",))
    assert report.since_ms == pytest.approx(first_ms, abs=100)


def test_a_handler_that_cannot_start_stays_in_the_report_between_its_restarts(fleet):
    fleet.add(["a"]).start_failure = "no thread"
    fleet.run(10_000)
    first = read_report(fleet)
    assert (first.count, first.error) == (1, "RuntimeError")
    for _ in range(300):
        fleet.run(500)
        assert read_report(fleet) == first


def test_the_report_clears_during_a_long_run_and_the_last_recovery_is_logged(fleet):
    (process,) = fleet.start(1, ["a", "b"])
    fail(process, "a", 3)
    fleet.run(2 * REPORT_MS)
    fail(process, "b", 3)
    fleet.until(lambda: read_report(fleet).shard == ("b",))
    assert (read_report(fleet).count, fleet.warnings) == (1, [])
    fleet.until(lambda: read_report(fleet) == Failures())
    fleet.run(2 * RECOVERY_MS)
    assert (process.names, fleet.warnings) == ({"a", "b"}, [RECOVERED])


@pytest.mark.parametrize("before", [2, 3])
@pytest.mark.parametrize(("run_ms", "count"), [(RECOVERY_MS - 100, 1), (RECOVERY_MS + 100, 0)])
def test_only_a_long_run_restarts_the_count(fleet, before, run_ms, count):
    (process,) = fleet.start(1, ["a"])
    fail(process, "a", before)
    fleet.until(lambda: process.names)
    fleet.run(run_ms)
    fail(process, "a", 2)
    fleet.run(REPORT_MS)
    assert read_report(fleet).count == count


def test_the_example_is_the_shard_whose_failures_began_first(fleet):
    (process,) = fleet.start(1, ["a", "b"])
    fail(process, "b")
    fail(process, "a", 3)
    fail(process, "b", 2, Failure("OSError"))
    fleet.run(REPORT_MS)
    report = read_report(fleet)
    assert (report.count, report.error, report.shard) == (2, "OSError", ("b",))


def test_a_shard_that_leaves_is_dropped_without_a_claim_that_it_has_recovered(fleet):
    (process,) = fleet.start(1, ["a", "b"])
    fail(process, "a", 3)
    process.set_list(["b"])
    fleet.run(REPORT_MS + 100)
    assert read_report(fleet) == Failures()
    process.set_list(["a", "b"])
    fail(process, "a", 2)
    fleet.run(2 * RECOVERY_MS)
    assert (read_report(fleet), fleet.warnings) == (Failures(), [])


@pytest.mark.parametrize("outage_ms", [0, 25_000, 100_000])
def test_an_end_after_being_told_to_stop_is_no_failure(fleet, outage_ms):
    (process,) = fleet.start(1, ["a"])
    process.stop_failure = RAISED
    fail(process, "a", 2)
    fleet.until(lambda: process.names)
    fleet.depose()
    fleet.run(outage_ms)
    fleet.elect(2)
    for _ in range((TTL_MS + SETTLE_MS) // 500):
        fleet.run(500)
        assert set(read_reports(fleet)) <= {Failures()}


def test_requests_that_fail_in_an_outage_are_not_reported_unless_the_service_responds(fleet):
    (process,) = fleet.start(1, ["a"])
    unavailable = Failure("Unavailable", is_outage=True)
    fleet.depose()
    fail(process, "a", 3, unavailable)
    fleet.elect(2)
    fleet.run(2 * REPORT_MS)
    assert read_report(fleet) == Failures()
    fail(process, "a", 3, unavailable)
    assert read_report(fleet).error == "Unavailable"


def test_reports_are_paced_and_cause_no_plan(fleet, monkeypatch):
    process, _ = fleet.start(2, range(24))
    monkeypatch.setattr(planner, "make_plan", lambda *_, **__: pytest.fail("a plan was made"))
    for index, name in enumerate(process.names):
        fleet.at(fleet.now + 900 * index, lambda name=name: process.keep_failing(name, RAISED))
    changes = {}
    for _ in range(300):
        fleet.run(100)
        changes.setdefault(sum(report.count for report in read_reports(fleet)), fleet.now)
    _, *times = changes.values()
    assert (max(changes), len(times) > 2) == (12, True)
    assert min(later - earlier for earlier, later in pairwise(times)) >= REPORT_MS - 100


def test_a_failure_costs_the_same_however_many_shards_are_failing():
    def measure(count):
        fleet = Fleet()
        (process,) = fleet.start(1, range(count))
        for name in range(1, count):
            process.keep_failing(name, RAISED)
        fleet.run(3_900)
        (run,) = process.runs
        return count_calls(lambda: process.do(process.end_handler, run, RAISED))

    assert measure(100) <= measure(5) + 10


def test_a_shard_whose_lease_has_gone_to_another_client_is_no_longer_failing(fleet):
    (process,) = fleet.start(1, ["a"])
    process.keep_failing("a", RAISED)
    fleet.run(20_000)
    process.is_cut_off = True
    hold(fleet, PATHS.shard(("a",)))
    process.is_cut_off = False
    fleet.run(2 * TTL_MS)
    assert read_reports(fleet) == [Failures()]
