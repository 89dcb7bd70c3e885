"""Requests as the client builds them, run directly on a state machine."""

from typing import Any

import pytest

from lessor.client import holders
from lessor.client.access import allow_key
from lessor.client.errors import BadRequest, NoSuchSemaphore, ServiceBusy, expect
from lessor.client.operations import Transaction
from lessor.core.wire import versions
from lessor.core.wire.commands import Claim, CreateSemaphore, Describe, Release, Transact, UpdateSemaphore
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Done

from ..support.leases import StateDriver

X = ("default", ("x",))


@pytest.mark.parametrize(
    ("key", "right", "remedy"),
    [
        ("", None, "a key, a right or a quota"),
        ("", "write", "see, hold, manage or operate"),
        ("ann.pub", None, "64 hex"),
    ],
)
def test_a_bad_rule_is_refused_before_it_is_sent(key: str, right: str | None, remedy: str) -> None:
    with pytest.raises(BadRequest, match=remedy):
        allow_key("ann", key, right, None, None, (None, None, None, None))


def test_a_failure_in_place_of_the_expected_result_raises_its_own_error() -> None:
    service = StateDriver(version=versions.LATEST)
    with pytest.raises(NoSuchSemaphore):
        expect(service.execute(service.session(), UpdateSemaphore(*X, b"")), Done)


def test_a_transaction_replaces_the_data_of_a_semaphore() -> None:
    service = StateDriver(version=versions.LATEST)
    session = service.session()
    service.execute(session, CreateSemaphore(*X, 3, b"old"))
    service.execute(session, Transact((), tuple(Transaction("default").update_semaphore("x", b"new")._steps)))
    assert service.state.semaphores.table.lookup(X).data == b"new"


@pytest.mark.parametrize("call", ["claim", "revoke"])
def test_a_call_by_holder_gives_up_if_the_lease_changes_after_every_lookup(call: str) -> None:
    service = StateDriver(version=versions.LATEST)
    session, tokens = service.session(), []

    def acquire_anew() -> None:
        if tokens:
            service.execute(session, Release(tokens[-1]))
        claim = Claim("default", (Resource(("x",)),), "ann", b"", 30_000, 0, detached=True)
        tokens.append(service.execute(session, claim).token)

    def run(steps: Any) -> None:
        result = None
        while True:
            operation = steps.send(result)
            result = service.execute(session, operation)
            if isinstance(operation, Describe):
                acquire_anew()

    acquire_anew()
    with pytest.raises(ServiceBusy):
        run(holders.claim(*X, "ann", 30_000, clock_ms=int) if call == "claim" else holders.revoke(*X, "ann"))
    assert len(tokens) == 1 + holders.ATTEMPTS_MAX
    assert service.state.claims.find_grant(tokens[-1]) is not None
