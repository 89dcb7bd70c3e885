"""A member is a duplicate if an earlier boot of it keeps running, but never because it has restarted."""

import pytest

from lessor.core.diagnostics.diagnosis import diagnose_cluster
from lessor.core.diagnostics.duplicates import BootWatch
from lessor.core.diagnostics.maintenance import find_stop_blocker

from .test_diagnosis import cluster_conditions, status

PEER = (3, 33)


def watch(*seconds):
    """Each argument has the boots that are heard in one second. A boot is ignored once one of a higher ten is known."""
    boots, latest, results = BootWatch(), 0, []
    for heard in seconds:
        for boot in heard:
            boots.hear(PEER, boot)
        latest = max([latest, *heard])
        boots.check(lambda _, boot, latest=latest: boot // 10 < latest // 10)
        results.append(boots.duplicates)
    return results


@pytest.mark.parametrize(
    "seconds",
    [
        [[10], [10], [10, 20], [20], [20], [20]],
        [[10], [20], [20, 10], [20, 10], [20], [20]],
        [[10, 20], [20, 30], [30, 40], [40, 50], [50, 60]],
        [[10, 0], [10, 0], [10, 0], [10, 0]],
    ],
    ids=["a restart", "late packets", "a crash loop", "no boot"],
)
def test_one_process_at_a_time_is_no_duplicate(seconds):
    assert not any(watch(*seconds))


@pytest.mark.parametrize("copy", [11, 20], ids=["the same boot count", "a higher one"])
def test_two_running_processes_are_reported_until_neither_is_in_the_way(copy):
    results = watch(*[[10, copy]] * 3, *[[10]] * 5)
    assert results[1:3] == [(), ((3, True),)]
    assert results[-1] == (((3, False),) if copy == 20 else ())


def test_an_ignored_member_is_one_fault_and_does_not_count():
    statuses = [status(node, unheard=(3,), duplicates=((3, False),)) for node in (1, 2)] + [status(3)]
    assert [condition.name for condition in statuses[0].conditions] == ["duplicate_member", "no_fault_tolerance"]
    assert cluster_conditions(*statuses) == [("duplicate_member", 3), ("no_fault_tolerance", 0)]
    responses = {str(each.node): each for each in statuses}
    assert "lessor member replace 3" in diagnose_cluster(responses)[0].remedy
    assert "node 3 has been copied" in find_stop_blocker(1, responses, 0)
    assert not find_stop_blocker(3, responses, 0)


def test_the_remedy_is_a_restore_if_the_reports_together_leave_no_majority():
    responses = {"a": status(2, duplicates=((3, True),)), "b": status(3, duplicates=((2, True),))}
    remedies = [condition.remedy for condition in diagnose_cluster(responses) if condition.name == "duplicate_member"]
    assert ["--from-data" in remedy for remedy in remedies] == [True, True]


def test_no_data_is_set_aside_while_the_others_are_too_few_to_admit_a_replacement():
    responses = {"a": status(1, unheard=(2, 3), duplicates=((3, False),)), "b": None, "c": status(3, unheard=(2,))}
    assert "keep the data of node 3" in diagnose_cluster(responses)[0].remedy
