"""A mark keeps the fingerprint and the result of its call, and neither can cost it its existence (P15)."""

from dataclasses import replace

import pytest

from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.codec import encode
from lessor.core.wire.results import HELD, NOT_ALLOWED, Completed, NotHeld, StoredResult

from ....support.leases import check_consistent
from ....support.marks import DAY_MS, once
from ...support.quotas import Marked, claim, exceeded_quota
from ..quotas.test_reserves import BYTE_LIMITS, Limited

HASH, SECRET = b"hash" * 8, b"secret" * 100
NAME = "default", ("a",)
READ, STORED = c.ReadResult(*NAME, HASH, len(SECRET)), StoredResult(True, len(SECRET), SECRET)


def complete(token):
    return c.Complete(token, 0, 0, "", HASH, SECRET)


@pytest.fixture
def service():
    service = Marked()
    assert service.run(complete(service.run(once("a")).token)) == Completed(())
    yield service
    check_consistent(service.state)


def test_a_result_survives_a_restore_and_ends_with_its_mark(service):
    new = service.restore(0)
    new.advance(DAY_MS - 1)
    assert new.run(READ) == STORED
    new.advance(1)
    assert new.run(READ) == NotHeld()


def test_a_later_completion_changes_nothing(service):
    (token,) = service.state.marks.by_token
    for other in (token - 1, token, service.run(claim("b")).token):
        assert service.run(complete(other)) == NotHeld()
    service.run(c.CompleteLate(*NAME, "h", DAY_MS, b"", b"other"))
    assert service.run(READ) == STORED


def test_only_a_key_that_may_hold_the_name_sees_the_result(service):
    for name, right in (("viewer", Right.SEE), ("holder", Right.HOLD)):
        service.run(Allow(name, name[:1].encode() * 32, (Grant(right, *NAME),)))
    assert service.execute_as("viewer", READ).code == NOT_ALLOWED
    assert service.execute_as("holder", READ) == STORED
    requests = c.Describe(*NAME), c.ListMarks(*NAME, True, 0, 9), c.ReadEvents(*NAME, True, 0, 9), once("a"), claim("a")
    shown = b"".join(encode(service.run(request)) for request in requests)
    shown += repr([service.state.marks.records(), complete(1), READ, STORED]).encode()
    assert (b"secret" in shown, b"hash" in shown) == (False, False)


def test_no_session_caches_a_result(service):
    assert service.batch(*[service.command(service.admin, READ) for _ in range(3)]) == [STORED] * 3
    assert service.state.snapshot().count(SECRET) == 1


@pytest.mark.parametrize("limit", BYTE_LIMITS)
def test_a_full_quota_costs_only_the_result(limit, monkeypatch):
    service = Limited(limit, monkeypatch)
    token = service.execute_as("ann", once("a"), service.ann).token
    for use in ("permit", "once", "lock"):
        service.fill(use)
    (refusal,) = service.execute_as("ann", complete(token), service.ann).refusals
    assert exceeded_quota(refusal)
    assert service.run(READ) == StoredResult(True, 0, b"")
    assert not service.run(replace(READ, fingerprint=bytes(32))).matches


def fill_with_results(service):
    stored = 0
    while not service.execute_as("ann", complete(service.ask("once").token), service.ann).refusals:
        stored += 1
    return stored


@pytest.mark.parametrize("limit", BYTE_LIMITS)
@pytest.mark.parametrize("uses", [("permit", "once"), ("once", "permit")])
def test_results_leave_a_reserve_for_permits_marks_and_locks(limit, uses, monkeypatch):
    service = Limited(limit, monkeypatch)
    fill_with_results(service)
    admitted = {use: service.fill(use) for use in uses}
    assert 20 <= admitted["permit"] <= 28
    assert admitted["once"] >= 5
    assert service.ask("lock").phase == HELD


@pytest.mark.parametrize("limit", BYTE_LIMITS)
@pytest.mark.parametrize("permits", [0, 10, 50])
def test_the_room_for_permits_costs_no_result(limit, permits, monkeypatch):
    old, new = (Limited(limit, monkeypatch, version) for version in (10, versions.LATEST))
    for service in (old, new) * permits:
        service.ask("permit")
    assert fill_with_results(new) >= fill_with_results(old) > 0
