"""Every client message under every right, inside and outside the key's scope, and what the responses reveal."""

import typing
from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits, permissions
from lessor.core.gateway import ClientMessage
from lessor.core.wire import commands as c
from lessor.core.wire import requests, versions
from lessor.core.wire.access import Allow, Grant, ListKeys, Revoke, Right
from lessor.core.wire.inspection import ListBlockers, ReadActivity, ReadTimeline, Scope, Search
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimStatus, DeadlockDetected, Denied

from ....support.leases import check_consistent
from ...support.access import KEY, Service, claim, is_refused
from ...support.gateways import request

SEE, HOLD, MANAGE, OPERATE = Right
AT = ("n", ("x",))
SESSION_KEY = b"s" * 16
OPERATIONS: list[tuple[Any, Right | None]] = [
    *((item, None) for item in (c.KeepAlive(()), c.Validate(1), c.ListClaims("", 0, 9))),
    *((item, None) for item in (c.ListRecords("pins", "", 0, 9), c.ReadEvents("", (), True, 0, 9))),
    *((item, None) for item in (c.ReadRegisters("", (), True, 0), c.ListTombstones("", (), 0))),
    (c.Withdraw((1,)), None),  # reaches only the client's own requests
    (c.Acknowledge((1,)), None),  # reaches only the claims for which the session has waited
    (c.BindSession(7), HOLD),
    (c.ListBreakable((1,)), None),  # omits what the key may not break; see test_breakable.py
    *((item, SEE) for item in (c.ListOverlapping(*AT, 0, 9), c.ReadClaims(*AT, (1,)))),
    (c.ReportDeaths((bytes(16),)), None),  # skips what belongs to other keys; see test_deaths.py
    (c.RenewMany((1,), 30_000, 2, 0), None),  # skips what the key may not hold; see test_renew_many.py
    *((item, None) for item in (Search("claims", "name"), ListBlockers(1))),
    *((kind(Scope(*AT, 9), 5), SEE) for kind in (ReadTimeline, ReadActivity)),
    *((item, SEE) for item in (c.OpenSession(b"o" * 16, 9_000, "", "n"), c.Ping((1,)), c.DescribeNamespace("n"))),
    *((item, SEE) for item in (c.Describe(*AT), c.GetRegister(*AT), claim("x", mode=Mode.OBSERVE))),
    *((c.Transact((item,), ()), SEE) for item in (c.HeldBy(*AT, "h"), c.TokenHeld(1), c.PathIsFree(*AT))),
    (c.Transact((c.RegisterHasVersion(*AT, 0),), ()), SEE),
    *((item, HOLD) for item in (claim("x"), c.Cancel(1), c.Amend(1, to_read=True), c.Renew(1, 0), c.Release(1))),
    *((item, HOLD) for item in (c.Adopt(1), c.CloseSession(), c.AttachSession(2, SESSION_KEY, 1, 9_000, ""))),
    *((item, HOLD) for item in (c.PutRegister(*AT, 1, 0, b""), c.EraseRegister(*AT, 1, 0))),
    (c.Transact((), (c.Release(1),)), HOLD),
    *((item, MANAGE) for item in (c.Break(1, "r"), c.EndSession(2), c.Pin(*AT, "e"), c.Unpin(*AT, "e"))),
    *((item, MANAGE) for item in (c.CreateSemaphore(*AT, 1, b""), c.UpdateSemaphore(*AT, b""))),
    *(
        (item, MANAGE)
        for item in (c.ResizeSemaphore(*AT, 2), c.DeleteSemaphore(*AT, True), c.PurgeRegisters(*AT, True))
    ),
    *((kind("n", c.NamespaceConfig()), MANAGE) for kind in (c.CreateNamespace, c.AlterNamespace)),
    *((item, MANAGE) for item in (c.DropNamespace("n", True), c.Unblock(1, "r"), c.ClearMarks(*AT, True, "r"))),
    (c.ClaimAny("n", claim("x").resources, "h", b"", 1000, 5000, False), HOLD),
    (
        c.ClaimPermits(
            "n", tuple(Resource(path, Mode.COUNT, 1, 2) for path in (("x",), ("x", "z"))), "h", 0, (500, 900)
        ),
        HOLD,
    ),
    (c.ClaimWithKey(bytes(32), bytes(32), c.Claim("n", claim("x").resources, "h", b"", 1000, 0, True)), HOLD),
    (c.AdjustPermit(*AT, 1, 0), HOLD),
    (c.Complete(1, 0, 0, "", b"", b"x"), HOLD),
    (c.CompleteLate(*AT, "h", 1000, b"", b"x"), HOLD),
    (c.ReadResult(*AT, b"", 9), HOLD),
    *((c.ListMarks(*AT, below, 0, 9), SEE) for below in (False, True)),
    *((item, OPERATE) for item in (Allow("carl", KEY, ()), Revoke("ann", b"", ()), ListKeys(0, 9))),
]
"""Each operation with the right it needs. All are sent in session 2, whose claim 1 holds `AT` under token 1."""

MESSAGES: list[tuple[Any, Right | None]] = [
    *((item, None) for item in (request(1), requests.Announce(1), requests.StatusRequest(1))),
    *((item, OPERATE) for item in (requests.ChangeMember(1, 1, 2, "", 0, 0), requests.InitCluster(1, 0))),
    *((item, OPERATE) for item in (requests.TransferLeadership(1, 0), requests.FetchBackup(1, 0, 0))),
]
GRANTS = [Grant(right, *scope) for right in (SEE, HOLD, MANAGE) for scope in (("n", ()), AT, ("n", ("y",)), ("m", ()))]
GRANTS += [Grant(right, "", ()) for right in Right]


def case_id(case: Any) -> str:
    return type(case).__name__


def test_the_tables_cover_every_message_and_each_has_a_declaration() -> None:
    kinds = {*typing.get_args(c.Operation), *typing.get_args(c.Check)}
    kinds |= {*typing.get_args(typing.get_type_hints(ClientMessage)["message"])}
    tested = {type(part) for one, _ in OPERATIONS + MESSAGES for part in (one, *getattr(one, "checks", ()))}
    assert tested == kinds == set(permissions.DECLARATIONS)


@pytest.mark.parametrize(("operation", "needed"), OPERATIONS, ids=case_id)
def test_an_operation_needs_its_right_on_what_it_touches(operation: Any, needed: Right | None) -> None:
    scopes = [("", ())] if needed == OPERATE else [("", ()), ("n", ()), AT]
    if isinstance(operation, c.EndSession) or "Namespace" in case_id(operation):
        scopes.remove(AT)
    if isinstance(operation, c.OpenSession):
        scopes.append(("n", ("y",)))
    for grant in GRANTS:
        service = Service()
        service.execute(0, c.OpenSession(SESSION_KEY, 9_000, "", "n"))
        service.execute(2, replace(claim("x"), detached=True))
        if isinstance(operation, c.Unblock):
            service.execute(2, c.CreateNamespace("n", c.NamespaceConfig(lock_delay_ms=9_000)))
            service.execute(2, c.Break(1, "r"))
        service.execute(service.admin, Allow("bob", KEY, (grant,)))
        revision = service.state.revision
        allowed = needed is None or (grant.right >= needed and (grant.namespace, grant.path) in scopes)
        assert is_refused(service.execute_as("bob", operation, 2)) != allowed, grant
        assert allowed or service.state.revision == revision


@pytest.mark.parametrize(("message", "needed"), MESSAGES, ids=case_id)
def test_a_message_to_a_node_needs_its_right(message: Any, needed: Right | None) -> None:
    for grant in GRANTS:
        assert (permissions.find_unmet_requirement((grant,), message) is None) == (
            needed is None or grant.right >= needed
        ), grant


def test_a_command_without_a_declaration_is_refused_whatever_the_rights(monkeypatch: pytest.MonkeyPatch) -> None:
    service = Service()
    service.allow("bob", OPERATE, "")
    monkeypatch.delitem(permissions.DECLARATIONS, c.Release)
    assert is_refused(service.execute_as("bob", c.Release(1)))
    assert is_refused(service.execute_as("bob", c.Transact((), (c.Release(1),))))


def test_no_command_reaches_a_lease_outside_the_scope_indirectly() -> None:
    service = Service()
    service.allow("bob", MANAGE, "default")
    service.allow("bob", MANAGE, "n", "s")
    service.execute(service.admin, c.CreateSemaphore("n", ("s",), 2, b""))
    both = replace(claim("a"), resources=(Resource(("a",)), Resource(("s",), Mode.COUNT, 1)))
    token = service.execute(service.admin, both).token
    assert is_refused(service.execute_as("bob", c.EndSession(service.admin)))
    assert is_refused(service.execute_as("bob", c.DeleteSemaphore("n", ("s",), force=True)))
    assert is_refused(service.execute_as("ann", c.PutRegister("n", ("a", "b"), token, 0, b"x")))


def test_under_version_3_a_log_is_applied_as_before() -> None:
    service = Service()
    service.state.header.version = versions.ACCESS_CONTROL
    service.execute(service.admin, replace(claim("x"), detached=True))
    assert isinstance(service.execute_as("eve", c.Amend(1, to_read=True)), ClaimStatus)


@pytest.mark.parametrize("version", [versions.ACCESS_CONTROL, versions.LATEST])
def test_responses_reveal_nothing_hidden(version: int) -> None:
    service = Service()
    service.state.header.version = version
    service.execute(service.admin, c.CreateNamespace("n", c.NamespaceConfig(lock_delay_ms=5_000)))
    own = service.execute_as("ann", c.OpenSession(SESSION_KEY, 9_000, "", "n")).session
    hidden = service.execute(service.admin, claim("secret"))
    assert service.execute_as("ann", replace(claim("a", "b", "c"), chain=1), own).token
    assert service.execute_as("ann", claim("a", "b", "c"), own).holder == "h", "what it may see is still named"
    above = service.execute(service.admin, replace(claim("a"), holder="secret", wait_ms=c.FOREVER, chain=1))
    waiter = service.execute_as("ann", claim("a", "b", "d"), own)
    cycle = service.execute_as("ann", replace(claim("a", "b", "d"), wait_ms=c.FOREVER, chain=1), own)
    service.execute_as("ann", c.Release(2), own)
    holder = service.execute_as("ann", claim("a", "b"), own)
    number = service.last_number
    refusal = service.execute_as("ann", c.Release(hidden.token), own)
    service.execute(service.admin, c.Break(3, "secret"))
    closed, retry = (
        service.execute_as("ann", claim("a", "b"), own),
        service.execute_as("ann", claim("a", "b"), own, number),
    )
    pong = service.execute_as("ann", c.Ping((above.claim,)), own)
    assert all(isinstance(item, Denied) and not item.token for item in (waiter, holder, closed, retry))
    assert isinstance(cycle, DeadlockDetected)
    assert is_refused(refusal)
    assert "secret" not in repr((waiter, cycle, holder, refusal, closed, retry, pong))
    assert "secret" in repr(service.ping(service.admin, above.claim))


def test_the_refusal_of_the_longest_path_can_be_stored() -> None:  # P11
    service = Service()
    assert is_refused(service.execute_as("ann", claim(*["z"] * limits.PATH_SEGMENTS_MAX)))
    check_consistent(service.state)
