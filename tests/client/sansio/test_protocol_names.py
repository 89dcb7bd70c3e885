"""A leader's rejection of a name that needs an upgrade is final only if the request cannot have been executed."""

from lessor.core.errors import BadRequest
from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.names import NAME_NEEDS_UPGRADE
from lessor.core.wire.requests import Busy, Redirect, Rejected

from ...support.fake_service import World
from ..fake_clients import finished


def write_register(version, *replies):
    """Write as a holder, and answer the first copies with `replies`. Return the result and the copies."""
    world, copies = World(version=version), []
    client = world.client(auto_ping=False, session_timeout_ms=60_000)
    lease = finished(world, client.acquire("x", 60_000, auto_renew=False)).lease

    def reply(_, request):
        if type(request.operation) is not c.PutRegister:
            return None
        copies.append(request.operation)
        return replies[len(copies) - 1](request.number) if len(copies) <= len(replies) else None

    world.service.reply = reply
    operation = c.PutRegister("default", ("x",), lease.token, c.ANY_VERSION, b"")
    outcome = client.begin(lambda done: client.protocol.call_as_holder(lease, operation, on_done=done))
    result = finished(world, outcome).value
    assert all(copy.session for copy in copies), "every copy names the holder (P3)"
    return result, copies


def reject(number):
    return Rejected(number, NAME_NEEDS_UPGRADE)


def test_the_rejection_is_final_if_every_copy_was_refused():
    result, copies = write_register(6, Busy, lambda number: Redirect(number, 0, "", indefinite=False), reject)
    assert (type(result), str(result), len(copies)) == (BadRequest, NAME_NEEDS_UPGRADE, 3)


def test_the_request_is_retried_if_a_copy_is_unaccounted_for():
    result, _ = write_register(6, lambda number: Busy(number + 100), reject)
    assert result.version


def test_the_request_is_retried_if_a_former_leader_may_have_executed_it():
    result, _ = write_register(6, lambda number: Redirect(number, 0, "", indefinite=True), reject)
    assert result.version


def test_the_request_is_retried_if_the_cluster_is_known_to_have_upgraded():
    result, _ = write_register(versions.UNICODE_NAMES, reject)
    assert result.version
