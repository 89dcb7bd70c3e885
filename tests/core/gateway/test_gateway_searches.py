"""A leader has few searches in flight, and only their own connections wait for the rest (P7, P10)."""

from dataclasses import replace

import pytest

from lessor.core import limits
from lessor.core.gateway import ConnectionClosed
from lessor.core.wire import versions
from lessor.core.wire.commands import FOREVER, AttachSession, Cancel, ClaimAny, ClearMarks, ReportDisconnects
from lessor.core.wire.messages import Applied, Leadership
from lessor.core.wire.requests import Busy
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Released

from ...support.leases import StateDriver
from ..support.gateways import ALICE, BOB, OWN_BALLOT, GatewayHarness, claim, request

MANY, FEW = limits.SEARCH_WORK_MAX, limits.SEARCH_WORK_MAX // limits.LONG_SEARCH_WORK
LOCK = replace(claim(), chain=1)
POOL = ClaimAny("default", (Resource(("a",)), Resource(("b",))), "me", b"", 10_000, FOREVER, False, chain=1)


class Leader(GatewayHarness):
    def __init__(self):
        super().__init__()
        self.step(Leadership("leader", OWN_BALLOT, 2), replace(self.gateway.summary, version=versions.LATEST))

    def send(self, operations, connection=ALICE, first=1, session=7):
        requests = [request(number, session, item) for number, item in enumerate(operations, first)]
        return self.send_requests(*requests, connection=connection)

    def commit(self, *, has_tasks_at_pools=False):
        """Apply everything that is in flight, and return its request numbers."""
        commands, self.submitted = [command for _, command in self.submitted], []
        responses = tuple((command.tag, Released()) for command in commands)
        self.step(Applied(OWN_BALLOT, 0, responses, (), has_tasks_at_pools=has_tasks_at_pools))
        return [command.number for command in commands]


@pytest.mark.parametrize(
    ("operation", "has_tasks_at_pools", "sizes"),
    [
        (LOCK, False, [MANY, 1]),
        (LOCK, True, [FEW, FEW, 1]),
        (POOL, False, [FEW, FEW, 1]),
        (AttachSession(7, bytes(16), 1, 10_000, ""), False, [FEW, 1]),
        (ClearMarks("default", ("done",), True, "why"), False, [FEW, 1]),
        (replace(LOCK, wait_ms=0), True, [MANY + 1]),
        (replace(POOL, chain=0), True, [MANY + 1]),
    ],
)
def test_searches_enter_the_log_in_order_and_a_few_at_a_time(operation, has_tasks_at_pools, sizes):
    leader = Leader()
    leader.commit(has_tasks_at_pools=has_tasks_at_pools)
    leader.send([operation] * sum(sizes))
    batches = [leader.commit(has_tasks_at_pools=has_tasks_at_pools) for _ in sizes]
    assert list(map(len, batches)) == sizes
    assert [number for batch in batches for number in batch] == list(range(1, sum(sizes) + 1))


def test_a_search_counts_as_long_until_the_leader_knows_that_no_task_waits_for_a_pool():
    leader = Leader()
    leader.send([*[LOCK] * FEW, POOL, *[LOCK] * (FEW - 1 + MANY)])
    assert [len(leader.commit()) for _ in range(3)] == [FEW, FEW, MANY]


def test_only_the_claims_of_the_same_connection_wait_behind_a_search():
    leader = Leader()
    leader.send([*[POOL] * (FEW + 1), claim(), Cancel(1)])
    leader.send([claim()], BOB, first=1_000)
    assert leader.commit()[FEW:] == [FEW + 3, 1_000]
    assert leader.commit() == [FEW + 1, FEW + 2]


def test_connections_take_turns():
    leader = Leader()
    leader.send([POOL] * 10 * FEW)
    leader.send([POOL], BOB, first=1_000)
    leader.commit()
    assert leader.commit()[:3] == [FEW + 1, 1_000, FEW + 2]


def test_claims_keep_their_order_through_a_backlog():
    leader = Leader()
    leader.send([POOL] * (FEW + 1))
    leader.step(replace(leader.gateway.summary, has_backlog=True))
    leader.commit()
    leader.send([claim()], first=FEW + 2)
    assert leader.commit() == []
    leader.step(replace(leader.gateway.summary, has_backlog=False))
    assert leader.commit() == [FEW + 1, FEW + 2]


def test_a_retry_of_a_held_search_shows_that_the_leader_is_alive():
    leader = Leader()
    leader.send([POOL] * (FEW + 1))
    assert leader.send([POOL], first=FEW + 1) == [(ALICE, Busy(FEW + 1, limits.SHED_RETRY_MS))]
    leader.commit()
    assert leader.commit() == [FEW + 1]


def test_held_searches_do_not_delay_the_report_that_their_client_has_gone():
    leader = Leader()
    leader.send([POOL] * 10 * FEW)
    leader.send([POOL], BOB, first=1_000, session=8)
    refusals = leader.step(ConnectionClosed(ALICE.identity))
    assert refusals == [(ALICE, Busy(number + 1)) for number in range(FEW, 10 * FEW)]
    leader.commit()
    assert [command.operation for _, command in leader.submitted] == [ReportDisconnects((7,)), POOL]
    leader.commit()
    term = leader.gateway._term
    assert (term.pending, term.pending_by_number, term.pending_bytes, term.searches.held) == ({}, {}, 0, {})


def test_a_client_that_reconnects_keeps_the_order_of_its_held_claims():
    leader = Leader()
    leader.send([LOCK] * (FEW + 1))
    leader.step(ConnectionClosed(ALICE.identity))
    leader.send([claim()], first=FEW + 2)
    assert FEW + 2 not in leader.commit()
    leader.send([LOCK, claim()], first=FEW + 1)
    assert leader.commit() == [FEW + 1, FEW + 2]


def test_the_state_counts_only_the_waiters_for_pools_that_detect_deadlocks():
    leases = StateDriver(version=versions.LATEST)
    session, pools = leases.session(), leases.state.claims.pools
    for _ in range(3):
        leases.execute(session, replace(POOL, chain=0))
    assert pools.waiting_tasks == 0
    waiter = leases.execute(session, POOL)
    assert pools.waiting_tasks == 1
    leases.execute(session, Cancel(waiter.claim))
    assert pools.waiting_tasks == 0
