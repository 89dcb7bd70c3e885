"""Rules of earlier state versions that the recorded logs do not reach. Old entries must still replay under them."""

import pytest

from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.resources import ALL_FREE, Mode, Resource
from lessor.core.wire.results import ClaimStatus

from ...support.leases import StateDriver
from ...support.marks import permit, permits
from ..support.access import Service, claim
from ..support.quotas import Marked
from .commands.test_mark_results import fill_with_results
from .quotas.test_reserves import Limited

BEFORE_AND_AFTER = pytest.mark.parametrize("is_in_effect", [False, True])


def set_version(service, gate, is_in_effect):
    service.state.header.version = gate if is_in_effect else gate - 1
    return service


@BEFORE_AND_AFTER
def test_a_claim_for_all_free_units(is_in_effect):
    service = StateDriver(version=versions.RESIZABLE_SEMAPHORES - (not is_in_effect))
    session = service.session()
    service.execute(session, c.CreateSemaphore("default", ("s",), 3, b""))
    resources = (Resource(("s",), Mode.COUNT, ALL_FREE),)
    result = service.execute(session, c.Claim("default", resources, "h", b"", 1_000, 0, detached=False))
    assert isinstance(result, ClaimStatus) == is_in_effect


@BEFORE_AND_AFTER
def test_a_register_is_charged_to_its_key(is_in_effect):
    service = set_version(Service(), versions.BYTE_QUOTAS, is_in_effect)
    token = service.execute_as("ann", claim("a", "b")).token
    service.execute_as("ann", c.PutRegister("n", ("a", "b"), token, 0, b"x"))
    (register,) = [record for record in service.state.registers.table.records() if record.namespace == "n"]
    assert register.owner == ("ann" if is_in_effect else "")


@BEFORE_AND_AFTER
def test_a_hopeless_waiter_moves_to_the_limit_that_still_has_no_room(is_in_effect):
    service = set_version(Marked(), versions.INDEXED_REVIVALS, is_in_effect)
    calls = [permit(name, limit=1) for name in "ab"]
    first, _ = map(service.run, calls)
    waiter = service.run(permits(*calls, wait_ms=500))
    service.run(c.AdjustPermit("default", ("a",), first.token, 0))
    assert service.state.claims.record(waiter.claim).queues == (0b10 if is_in_effect else 0b01)


@BEFORE_AND_AFTER
def test_permits_have_a_reserve_beside_results(is_in_effect, monkeypatch):
    service = set_version(Limited("bytes of key", monkeypatch), versions.PERMIT_RESERVE, is_in_effect)
    fill_with_results(service)
    assert (service.fill("permit") >= 20) == is_in_effect
