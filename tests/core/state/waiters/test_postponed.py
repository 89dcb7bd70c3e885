"""A postponed waiter is never forgotten, and one that state version 10 forgot does not keep a node from starting."""

from dataclasses import replace

import pytest

from lessor.core.errors import Malformed
from lessor.core.state.machine import StateMachine
from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.resources import READ, Resource

from ....support.backlogs import drain
from ....support.leases import NAMESPACE, StateDriver, check_consistent, claim
from ....support.marks import mark

pytestmark = pytest.mark.slow


def postpone_behind_the_scan(version):
    """A scan has passed a pool's waiter when it frees one of its names, with too little budget to search the pool."""
    service = StateDriver(version=version)
    session, names = service.session(), [f"account-{number:02}" for number in range(64)]

    def run(*operations):
        return service.batch(*[service.command(session, operation) for operation in operations])

    run(*[mark(name, keep_ms=1_000) for name in (*map(str, range(300)), names[0])], *map(mark, names[1:]))
    pool = c.ClaimAny(NAMESPACE, tuple(Resource((name,)) for name in names), "h", b"", 0, c.FOREVER, False)
    waiter, writer = run(pool, claim("table"))
    reader = replace(claim("table", wait_ms=c.FOREVER), resources=(Resource(("table",), READ),))
    run(*[reader] * 494, claim(names[0], wait_ms=c.FOREVER))
    service.elapsed_ms = 999
    run(c.Release(writer.token))
    service.advance(1)
    drain(service)
    return service, service.state.claims.record(waiter.claim)


def test_a_waiter_that_is_postponed_behind_the_scan_is_served():  # P7
    service, waiter = postpone_behind_the_scan(versions.LATEST)
    assert waiter.token
    check_consistent(service.state)


def test_a_forgotten_waiter_loads_unchanged_and_is_served_after_the_upgrade():  # P1
    running, waiter = postpone_behind_the_scan(10)
    assert not waiter.token
    with pytest.raises(AssertionError, match="waiting but not blocked"):
        check_consistent(running.state)
    restarted = StateDriver(StateMachine.restore(running.state.snapshot()))
    assert restarted.state.snapshot() == running.state.snapshot()
    for service in (running, restarted):
        service.execute(0, c.Upgrade(versions.LATEST, 77))
        drain(service)
    assert waiter.token
    assert restarted.state.snapshot() == running.state.snapshot()


def test_a_second_holder_still_keeps_such_a_state_from_loading():  # P3
    service, _ = postpone_behind_the_scan(10)
    reader = next(record for record in service.state.claims.records() if record.token)
    reader.resources = (Resource(("table",)),)
    with pytest.raises(Malformed, match="conflicts with another grant"):
        StateMachine.restore(service.state.snapshot())
