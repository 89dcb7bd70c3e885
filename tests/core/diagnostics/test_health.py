"""Health checks: unresponsive roles and replication lag."""

from dataclasses import replace

import pytest

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.diagnostics.diagnosis import Vitals
from lessor.core.diagnostics.health import (
    LIVENESS_TIMEOUT_S,
    LONG_OUTAGE_S,
    READINESS_TIMEOUT_S,
    ROLES,
    HealthTracker,
    ReplicationProgress,
)
from lessor.core.effects import Role

OLD, NOW = Ballot(3, 1), Ballot(4, 2)
FOLLOWS = ReplicationProgress(leader=NOW, term=NOW, watermark=(NOW, 100), applied_upto=100)


def started(node: int = 1) -> HealthTracker:
    health = HealthTracker(node)
    for role in health.tick(None):
        health.record_response(role)
    return health


def test_a_starting_node_is_alive_but_not_ready() -> None:
    health = HealthTracker(1)
    assert health.tick(None) == list(ROLES)
    for role in ROLES[1:]:
        health.record_response(role)
    for _ in range(2 * LIVENESS_TIMEOUT_S):
        assert Role.GATEWAY not in health.tick(None), "one request is enough"
        for role in ROLES[1:]:
            health.record_response(role)
    assert health.unresponsive_roles(LIVENESS_TIMEOUT_S) == ()
    assert health.vitals(FOLLOWS) == Vitals(starting=True)
    health.record_response(Role.GATEWAY)
    assert health.vitals(None) == Vitals(starting=True)
    assert health.vitals(FOLLOWS) == Vitals()


def test_a_hung_role_makes_the_node_unready_and_then_dead_until_it_responds() -> None:
    health = started()
    found = []
    for _ in range(LIVENESS_TIMEOUT_S + 1):
        for role in health.tick(FOLLOWS):
            if role != Role.EXPIRY_TIMER:
                health.record_response(role)
        found.append((health.vitals(FOLLOWS).unresponsive, health.unresponsive_roles(LIVENESS_TIMEOUT_S)))
    assert found[READINESS_TIMEOUT_S - 1] == ((), ())
    assert found[READINESS_TIMEOUT_S] == (((Role.EXPIRY_TIMER, READINESS_TIMEOUT_S),), ())
    assert found[LIVENESS_TIMEOUT_S - 1][1] == ()
    assert found[LIVENESS_TIMEOUT_S][1] == ((Role.EXPIRY_TIMER, LIVENESS_TIMEOUT_S),)
    health.record_response(Role.EXPIRY_TIMER)
    assert (health.vitals(FOLLOWS).unresponsive, health.unresponsive_roles(LIVENESS_TIMEOUT_S)) == ((), ())


@pytest.mark.parametrize(
    ("progress", "vitals"),
    [
        (replace(FOLLOWS, leader=NO_BALLOT), Vitals()),
        (replace(FOLLOWS, term=OLD), Vitals(new_leader=True)),
        (replace(FOLLOWS, watermark=(OLD, 100)), Vitals(new_leader=True)),
        (replace(FOLLOWS, applied_upto=60), Vitals(behind=True)),
    ],
)
def test_a_node_behind_the_log_reports_why_it_is_not_ready(progress: ReplicationProgress, vitals: Vitals) -> None:
    assert started().vitals(progress) == vitals


def test_the_leader_is_ready_without_heartbeats_from_itself() -> None:
    assert started(node=2).vitals(replace(FOLLOWS, watermark=(OLD, 90))) == Vitals()


def test_a_busy_node_is_ready_while_it_lags_by_less_than_a_second() -> None:
    health = started()
    for chosen in range(100, 1000, 100):
        busy = ReplicationProgress(NOW, NOW, (NOW, chosen), applied_upto=chosen - 100)
        for role in health.tick(busy):
            health.record_response(role)
        if chosen > 100:
            assert health.vitals(busy) == Vitals()
    late = ReplicationProgress(NOW, NOW, (NOW, 1000), applied_upto=799)
    assert health.vitals(late).behind


def test_an_outage_is_long_only_while_no_leader_interrupts_it() -> None:
    health, leaderless = started(), replace(FOLLOWS, leader=NO_BALLOT)
    for _ in range(LONG_OUTAGE_S):
        assert not health.vitals(leaderless).long_outage
        health.tick(leaderless)
    assert health.vitals(leaderless).long_outage
    health.tick(FOLLOWS)
    assert not health.vitals(leaderless).long_outage
