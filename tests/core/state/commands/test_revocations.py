"""A key that loses the right to hold a name also loses its places in the queue for it."""

from dataclasses import replace
from random import Random

import pytest

from lessor.core.state.machine import StateMachine
from lessor.core.wire import causes, versions
from lessor.core.wire.access import Allow, Grant, Revoke, Right
from lessor.core.wire.commands import FOREVER, Cancel, Release
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimStatus

from ....support.backlogs import BUDGET, COUNT, drain, has_backlog, set_budget
from ....support.leases import replay_log
from ....support.tiers import mostly_deep
from ...support.access import KEY, OTHER_KEY, Service, claim, is_refused

HOLD = Grant(Right.HOLD, "n", ("a", "b"))
REVOKE_HOLD = Revoke("ann", b"", (HOLD,))


def ask(service: Service, *path: str, key: str = "ann", mode: Mode = Mode.WRITE) -> ClaimStatus:
    operation = replace(claim(*path, mode=mode), wait_ms=FOREVER)
    return service.execute_as(key, operation) if key else service.execute(service.admin, operation)


def list_claims(service: Service) -> dict[int, bool]:
    """Return whether each claim is granted."""
    return {number: bool(record.token) for number, record in service.state.claims.by_number.items()}


@pytest.mark.parametrize("revoke", [REVOKE_HOLD, Revoke("ann", b"", ())], ids=["the right", "the key"])
def test_a_revocation_cancels_waiting_claims_and_spares_leases(revoke: Revoke) -> None:
    service = Service()
    lease = ask(service, "a", "b", "own")
    blocker = ask(service, "a", "b", "x", key="")
    waiter, other = ask(service, "a", "b", "x"), ask(service, "a", "b", "x", key="")
    service.execute(service.admin, revoke)
    (notice,) = service.state.context.outcome.notices
    assert (notice.status.claim, notice.status.cause) == (waiter.claim, causes.RIGHT_REVOKED)
    event = service.state.context.outcome.events[-1]
    assert (event.kind, event.claim, event.cause) == ("cancelled", waiter.claim, causes.RIGHT_REVOKED)
    assert is_refused(ask(service, "a", "b", "x")), "every release of the client asks again, and so learns why"
    service.execute(service.admin, Release(blocker.token))
    assert list_claims(service) == {lease.claim: True, other.claim: True}


def test_only_the_claims_that_lack_a_right_are_cancelled() -> None:
    service = Service()
    service.allow("ann", Right.HOLD, "n", "c")
    service.allow("ann", Right.HOLD, "n", "a", "b", "kept")
    blocker = ask(service, key="")
    kept = [ask(service, "c"), ask(service, "c.started"), ask(service, "a", "b", "kept")]
    kept.append(ask(service, "a", "b", mode=Mode.OBSERVE))  # its client would take the end for "the name is free"
    both = (Resource(("c",)), Resource(("a", "b", "lost")))
    service.execute_as("ann", replace(claim(), resources=both, wait_ms=FOREVER))
    service.execute(service.admin, REVOKE_HOLD)
    assert list(list_claims(service)) == [status.claim for status in (blocker, *kept)]


def test_a_key_rotation_cancels_nothing() -> None:
    service = Service()
    blocker, waiter = ask(service, "a", "b", key=""), ask(service, "a", "b")
    service.execute(service.admin, Allow("ann", OTHER_KEY, ()))
    service.execute(service.admin, Revoke("ann", KEY, ()))
    service.execute(service.admin, Release(blocker.token))
    assert list_claims(service) == {waiter.claim: True}


def test_an_earlier_state_version_keeps_the_waiter() -> None:  # P1
    service = Service()
    service.state.header.version = versions.REVOKED_WAITS - 1
    blocker, waiter = ask(service, "a", "b", key=""), ask(service, "a", "b")
    service.execute(service.admin, REVOKE_HOLD)
    assert list_claims(service) == {blocker.claim: True, waiter.claim: False}


@pytest.mark.parametrize("is_restored", [False, True], ids=["revoked", "allowed again"])
def test_many_waiters_end_over_several_entries(monkeypatch: pytest.MonkeyPatch, *, is_restored: bool) -> None:  # P10
    set_budget(monkeypatch, BUDGET)
    service = Service()
    blocker = ask(service, "a", "b", key="")
    for _ in range(COUNT):
        ask(service, "a", "b", mode=Mode.READ)
    service.execute(service.admin, REVOKE_HOLD)
    assert service.state.waiting == COUNT - BUDGET
    service.execute(service.admin, Release(blocker.token))
    assert has_backlog(service.state)
    assert not service.state.held
    if is_restored:
        service.allow("ann", Right.HOLD, "n", "a", "b")
    survivors = service.state.waiting if is_restored else 0
    drain(service)
    assert (service.state.held, service.state.waiting) == (survivors, 0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", mostly_deep(range(20), keep=5))
def test_no_claim_is_granted_without_its_right(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:  # P1
    """Rights come and go in the middle of sweeps, and a node that restarts before each entry must agree."""
    rng, service = Random(seed), Service()
    set_budget(monkeypatch, 1)
    names = ("x", "y", "z")
    allowed: set[tuple[str, str]] = set()
    for _ in range(120):
        replica, before, slot = StateMachine.restore(service.state.snapshot()), list_claims(service), len(service.log)
        key, name, action = rng.choice(("ann", "eve")), rng.choice(names), rng.random()
        was_allowed = set(allowed)
        if action < 0.6:
            ask(service, name, key=key, mode=rng.choice((Mode.READ, Mode.WRITE)))
        elif action < 0.78:
            allowed.add((key, name))
            service.allow(key, Right.HOLD, "n", name)
        elif action < 0.88:
            allowed.discard((key, name))
            service.execute(service.admin, Revoke(key, b"", (Grant(Right.HOLD, "n", (name,)),)))
        elif held := [number for number, is_held in before.items() if is_held]:
            service.execute(service.admin, Cancel(rng.choice(held)))
        for number, record in service.state.claims.by_number.items():
            if record.token and not before.get(number):
                assert (record.owner, record.resources[0].path[0]) in allowed | was_allowed
        for entry in service.log[slot:]:
            replica.apply(replica.applied_upto + 1, entry)
        assert replica.snapshot() == service.state.snapshot()
    drain(service)
    waiters = [record for record in service.state.claims.records() if not record.token]
    assert {(record.owner, record.resources[0].path[0]) for record in waiters} <= allowed
    assert replay_log(service.log, responding=False).snapshot() == service.state.snapshot()
