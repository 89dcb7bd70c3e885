"""What a replica publishes about handlers that are stuck, and about a list's function that keeps failing."""

import pytest

from lessor.client.sansio.spread.failing import HANG_MS, RECOVERY_MS, REPORT_MS
from lessor.client.sansio.spread.formats import NO_PROGRESS, NO_RETURN, Failures
from lessor.client.sansio.spread.host import Failure
from lessor.client.sansio.spread.problems import REPEAT_MS

from .fleet import TTL_MS, Fleet
from .test_failing import RAISED, fail, read_report, read_reports

OVERDUE_MS = 60_000


@pytest.fixture
def fleet():
    return Fleet(overdue_ms=OVERDUE_MS)


def progress(process, *names):
    for run, is_told in list(process.runs.items()):
        if run.item.name in names and not is_told:
            process.do(process.client.protocol.record_progress, run.lease)


def work(fleet, duration_ms, *names, step_ms=1_000):
    """Let these shards make progress wherever they run, and return every report that is published meanwhile."""
    seen = set()
    for elapsed_ms in range(0, duration_ms, 1_000):
        for process in fleet.processes if elapsed_ms % step_ms == 0 else ():
            progress(process, *names)
        fleet.run(1_000)
        seen.update(read_reports(fleet))
    return seen - {Failures()}


def list_warnings(fleet):
    return [warning for warning in fleet.warnings if "overdue_after" in warning]


def test_a_stuck_shard_is_named_until_it_makes_progress_and_is_left_running(fleet):
    (process,) = fleet.start(1, ["a", "b"])
    progress(process, "b")
    fleet.commit()
    stuck_at_ms, runs = fleet.service.state.clock_ms, dict(process.runs)
    assert work(fleet, OVERDUE_MS - 1_000, "a") == set()
    (report,) = work(fleet, 5 * OVERDUE_MS, "a")
    assert (report.count, report.error, report.shard) == (1, NO_PROGRESS, ("b",))
    assert report.since_ms == pytest.approx(stuck_at_ms, abs=200)
    assert (process.runs, len(list_warnings(fleet))) == (runs, 1)
    work(fleet, REPORT_MS + 1_000, "a", "b")
    assert read_report(fleet) == Failures()
    _, *counts, last = fleet.warnings
    assert (set(counts), last) == (
        {"handlers that are still making no progress: 1"},
        "every handler is making progress again",
    )
    assert len(counts) <= 5 * OVERDUE_MS // REPEAT_MS


def test_many_stuck_shards_are_counted_in_one_warning(fleet):
    fleet.start(1, range(100))
    fleet.run(3 * OVERDUE_MS)
    assert (read_report(fleet).count, len(list_warnings(fleet))) == (100, 1)
    assert "and 90 more" in list_warnings(fleet)[0]


def test_without_the_option_no_progress_is_expected():
    fleet = Fleet()
    fleet.start(1, ["a"])
    assert (work(fleet, 3 * OVERDUE_MS), fleet.warnings) == (set(), [])


def test_the_time_runs_across_restarts_that_each_count_as_a_recovery(fleet):
    (process,) = fleet.start(1, ["a"])
    for _ in range(3):
        fleet.run(RECOVERY_MS + 1_000)
        fail(process, "a")
    fleet.run(REPORT_MS)
    assert read_report(fleet).error == NO_PROGRESS


def test_a_shard_that_fails_and_is_overdue_counts_once_with_its_exception(fleet):
    (process,) = fleet.start(1, ["a"])
    process.keep_failing("a", RAISED)
    fleet.run(2 * OVERDUE_MS)
    assert (read_report(fleet).count, read_report(fleet).error) == (1, RAISED.error)


def test_a_stuck_shard_that_leaves_the_list_is_no_longer_reported(fleet):
    (process,) = fleet.start(1, ["a", "b"])
    assert work(fleet, 2 * OVERDUE_MS, "a")
    process.set_list(["a"])
    work(fleet, REPORT_MS + 1_000, "a")
    assert read_report(fleet) == Failures()


def test_a_slow_but_steady_handler_and_a_rolling_deploy_report_nothing(fleet):
    names, seen = range(12), set()
    for old in fleet.start(3):
        seen |= work(fleet, 2 * OVERDUE_MS - 10_000, *names, step_ms=OVERDUE_MS - 5_000)
        fleet.add()
        old.leave()
    assert (seen | work(fleet, OVERDUE_MS, *names), list_warnings(fleet)) == (set(), [])


@pytest.mark.parametrize("outage_ms", [TTL_MS * 3 // 4, 10 * TTL_MS], ids=["the lease survives", "it is lost"])
def test_the_time_in_which_an_outage_stops_a_handler_does_not_count(outage_ms):
    fleet = Fleet(overdue_ms=3_000)
    process = fleet.add(["a"])
    seen = work(fleet, 20_000, "a")
    for process.is_cut_off, duration_ms in ((True, outage_ms), (False, 2 * TTL_MS)):
        seen |= work(fleet, duration_ms, "a")
    assert (seen, list_warnings(fleet), fleet.starts) == (set(), [], ["a", "a"])


def test_a_handler_has_its_full_time_again_once_its_lease_is_out_of_jeopardy(fleet):
    (process,) = fleet.start(1, ["a"])
    (run,) = process.runs
    fleet.run(OVERDUE_MS // 2)
    process.is_cut_off = True
    fleet.until(lambda: not process.runs)
    process.is_cut_off = False
    fleet.until(lambda: process.runs)
    assert [each.lease for each in process.runs] == [run.lease]
    assert work(fleet, OVERDUE_MS - 2_000) == set()
    assert work(fleet, 2 * REPORT_MS)


def test_a_handler_that_hangs_through_an_outage_is_still_reported(fleet):
    (process,) = fleet.start(1, ["a"], stop_ms=None)
    process.is_cut_off = True
    fleet.until(lambda: all(process.runs.values()))
    process.is_cut_off = False
    fleet.run(2 * OVERDUE_MS)
    assert read_report(fleet).error == NO_PROGRESS


def test_a_handler_that_hangs_stays_in_the_report_when_its_lease_is_lost(fleet):
    (process,) = fleet.start(1, ["a"], stop_ms=None)
    fleet.run(2 * OVERDUE_MS)
    for process.is_cut_off in (True, False):
        fleet.run(3 * TTL_MS)
    assert ([run.lease.has_ended for run in process.runs], read_report(fleet).shard) == ([True], ("a",))


def fail_list(process, times, failure=RAISED):
    for _ in range(times):
        process.do(process.replica.on_list_outcome, failure)
    process.fleet.run(REPORT_MS + 100)


def test_three_failures_of_the_list_in_a_row_are_reported_until_it_returns():
    fleet = Fleet()
    (process,) = fleet.start(1, ["a"])
    fail_list(process, 2), fail_list(process, 1, None), fail_list(process, 2)
    assert read_report(fleet) == Failures()
    fail_list(process, 1)
    fleet.run(2 * RECOVERY_MS)
    report = read_report(fleet)
    assert (report.is_about_list, report.handlers, report.error, process.names) == (True, 0, RAISED.error, {"a"})
    fail_list(process, 1, None)
    assert read_report(fleet) == Failures()


def test_one_call_of_the_list_that_hangs_is_reported_from_its_start():
    fleet = Fleet()
    (process,) = fleet.start(1, ["a"])
    fleet.commit()
    began_ms = fleet.service.state.clock_ms
    fleet.run(HANG_MS)
    fail_list(process, 1, Failure(NO_RETURN))
    assert (read_report(fleet).error, read_report(fleet).since_ms) == (NO_RETURN, pytest.approx(began_ms, abs=200))


def test_failing_handlers_take_the_place_of_a_failing_list():
    fleet = Fleet()
    (process,) = fleet.start(1, ["a"])
    fail_list(process, 3)
    fail(process, "a", 3)
    fleet.run(REPORT_MS)
    assert (read_report(fleet).handlers, read_report(fleet).shard) == (1, ("a",))
    fleet.run(2 * RECOVERY_MS)
    assert read_report(fleet).is_about_list


def test_a_list_that_fails_because_lessor_is_down_is_not_reported():
    fleet = Fleet()
    (process,) = fleet.start(1, ["a"])
    process.is_cut_off = True
    fail_list(process, 5, Failure("Unavailable", is_outage=True))
    process.is_cut_off = False
    assert work(fleet, TTL_MS) == set()
