"""Every command that acts for a holder fails once the lease has been taken over (P3)."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.client.sansio.records import LeaseRecord, LeaseTerms
from lessor.client.states import Loss
from lessor.core.wire import commands as c
from lessor.core.wire.results import Declined, NotHeld, Transacted
from lessor.core.wire.traits import TRAITS

from ...support.fake_service import FakeClient, World
from ...support.marks import once
from ..fake_clients import finished, resume

TTL_MS = 15_000
KINDS = [kind for kind, traits in TRAITS.items() if traits.holder]
SINGLE = [kind for kind in KINDS if kind is not c.RenewMany]


def make(kind: type, lease: LeaseRecord) -> Any:
    examples: dict[type, Any] = {
        c.Amend: c.Amend(lease.claim, to_read=True),
        c.Renew: c.Renew(lease.token, 0),
        c.RenewMany: c.RenewMany((lease.token,), TTL_MS, 0, 0),
        c.Release: c.Release(lease.token),
        c.Complete: c.Complete(lease.token, 0, 0, "", b"", b"j1"),
        c.PutRegister: c.PutRegister("default", ("x",), lease.token, c.ANY_VERSION, b"late"),
        c.EraseRegister: c.EraseRegister("default", ("x",), lease.token, c.ANY_VERSION),
    }
    return replace(examples[kind], session=lease.session, attach=lease.attach)


def hold(kind: type = c.Release) -> tuple[World, FakeClient, LeaseRecord]:
    world = World()
    owner = world.client(auto_ping=False, session_timeout_ms=60_000)
    if kind is c.Complete:
        claim, terms = replace(once("x", ttl_ms=TTL_MS), detached=True), LeaseTerms(auto_renew=False)
        acquiring = owner.begin(lambda done: owner.protocol.acquire(claim, terms, on_done=done))
    else:
        acquiring = owner.acquire("x", TTL_MS, detached=True, auto_renew=False)
    lease = finished(world, acquiring).lease
    assert call_as_holder(owner, lease, c.PutRegister).version
    world.broken.add(lease.token)
    world.run(100)
    return world, owner, lease


def call_as_holder(client: FakeClient, lease: LeaseRecord, kind: type) -> Any:
    operation = replace(make(kind, lease), session=0, attach=0)
    outcome = client.begin(lambda done: client.protocol.call_as_holder(lease, operation, on_done=done))
    return finished(client.world, outcome).value


def has_effect(client: FakeClient, operation: Any) -> bool:
    revision = client.world.service.state.revision
    client.world.finish(client.call(operation))
    return client.world.service.state.revision > revision


@pytest.mark.parametrize("kind", KINDS)
def test_only_the_current_holder_has_an_effect(kind: type) -> None:
    world, owner, lease = hold(kind=kind)
    taken = resume(successor := world.client(), lease)
    assert not has_effect(owner, make(kind, lease))
    assert has_effect(successor, make(kind, taken))


@pytest.mark.parametrize("kind", [kind for kind in KINDS if issubclass(kind, c.Step)])
def test_a_former_holders_step_declines_its_transaction(kind: type) -> None:
    world, owner, lease = hold(kind=kind)
    taken = resume(world.client(), lease)
    for holder, result in ((lease, Declined), (taken, Transacted)):
        assert isinstance(finished(world, owner.call(c.Transact((), (make(kind, holder),)))).value, result)


@pytest.mark.parametrize("kind", SINGLE)
def test_the_token_alone_still_works(kind: type) -> None:
    world, owner, lease = hold(kind=kind)
    resume(world.client(), lease)
    assert has_effect(owner, replace(make(kind, lease), session=0, attach=0))


@pytest.mark.parametrize("kind", SINGLE)
def test_a_refusal_reveals_a_missed_takeover(kind: type) -> None:
    world, owner, lease = hold(kind=kind)
    owner.lose_notices()
    resume(world.client(), lease)
    assert not lease.has_ended
    assert (call_as_holder(owner, lease, kind), lease.loss) == (NotHeld(), Loss.TAKEN_OVER)


@pytest.mark.parametrize("kind", SINGLE)
@pytest.mark.parametrize("same_client", [False, True])
def test_a_known_takeover_needs_no_help_from_the_service(kind: type, *, same_client: bool) -> None:
    world, owner, lease = hold()
    resume(owner if same_client else world.client(), lease)
    world.until(lambda: lease.has_ended)
    world.delivery = lambda _: ()
    assert call_as_holder(owner, lease, kind) == NotHeld()
