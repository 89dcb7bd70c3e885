"""Health checks: unresponsive roles and replication lag."""

from dataclasses import replace

import pytest

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.diagnostics.diagnosis import Vitals
from lessor.core.diagnostics.health import BUSY_AFTER, DEAD_AFTER, ROLES, Health, Standing
from lessor.core.effects import Role

OLD, NOW = Ballot(3, 1), Ballot(4, 2)
FOLLOWS = Standing(leader=NOW, term=NOW, watermark=(NOW, 100), applied_upto=100)


def started(node: int = 1) -> Health:
    health = Health(node)
    for role in health.second(None):
        health.answered(role)
    return health


def test_a_starting_node_is_alive_but_not_ready() -> None:
    health = Health(1)
    assert health.second(None) == list(ROLES)
    for role in ROLES[1:]:
        health.answered(role)
    for _ in range(2 * DEAD_AFTER):
        assert Role.GATEWAY not in health.second(None), "one request is enough"
        for role in ROLES[1:]:
            health.answered(role)
    assert health.unresponsive(DEAD_AFTER) == ()
    assert health.vitals(FOLLOWS) == Vitals(starting=True)
    health.answered(Role.GATEWAY)
    assert health.vitals(None) == Vitals(starting=True)
    assert health.vitals(FOLLOWS) == Vitals()


def test_a_hung_role_makes_the_node_unready_and_then_dead_until_it_responds() -> None:
    health = started()
    found = []
    for _ in range(DEAD_AFTER + 1):
        for role in health.second(FOLLOWS):
            if role != Role.EXPIRY_TIMER:
                health.answered(role)
        found.append((health.vitals(FOLLOWS).unresponsive, health.unresponsive(DEAD_AFTER)))
    assert found[BUSY_AFTER - 1] == ((), ())
    assert found[BUSY_AFTER] == (((Role.EXPIRY_TIMER, BUSY_AFTER),), ())
    assert found[DEAD_AFTER - 1][1] == ()
    assert found[DEAD_AFTER][1] == ((Role.EXPIRY_TIMER, DEAD_AFTER),)
    health.answered(Role.EXPIRY_TIMER)
    assert (health.vitals(FOLLOWS).unresponsive, health.unresponsive(DEAD_AFTER)) == ((), ())


@pytest.mark.parametrize(
    ("progress", "vitals"),
    [
        (replace(FOLLOWS, leader=NO_BALLOT), Vitals()),
        (replace(FOLLOWS, term=OLD), Vitals(new_leader=True)),
        (replace(FOLLOWS, watermark=(OLD, 100)), Vitals(new_leader=True)),
        (replace(FOLLOWS, applied_upto=60), Vitals(behind=True)),
    ],
)
def test_a_node_behind_the_log_reports_why_it_is_not_ready(progress: Standing, vitals: Vitals) -> None:
    assert started().vitals(progress) == vitals


def test_the_leader_is_ready_without_heartbeats_from_itself() -> None:
    assert started(node=2).vitals(replace(FOLLOWS, watermark=(OLD, 90))) == Vitals()


def test_a_busy_node_is_ready_while_it_lags_by_less_than_a_second() -> None:
    health = started()
    for chosen in range(100, 1000, 100):
        busy = Standing(NOW, NOW, (NOW, chosen), applied_upto=chosen - 100)
        for role in health.second(busy):
            health.answered(role)
        if chosen > 100:
            assert health.vitals(busy) == Vitals()
    late = Standing(NOW, NOW, (NOW, 1000), applied_upto=799)
    assert health.vitals(late).behind
