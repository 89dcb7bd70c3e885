"""Access control, checked against a naive implementation and for every operation."""

import typing
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from lessor.core import limits, permissions
from lessor.core.effects import ClientConnection
from lessor.core.permissions import Requirement, is_satisfied
from lessor.core.state.machine import StateMachine
from lessor.core.state.queries.redaction import HIDDEN_BLOCKER, Redactor
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, KeyPage, ListKeys, Quota, Revoke, Right
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    FOREVER,
    Break,
    Command,
    CreateNamespace,
    Describe,
    EndSession,
    HeldBy,
    KeepAlive,
    ListClaims,
    ListRecords,
    NamespaceConfig,
    OpenSession,
    Operation,
    Pin,
    Ping,
    PutRegister,
    ReadEvents,
    ReadRegisters,
    Release,
    Renew,
    Transact,
    Unblock,
    Validate,
)
from lessor.core.wire.events import AUDITED
from lessor.core.wire.inspection import ReadTimeline, Scope, Search
from lessor.core.wire.messages import Leadership
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import (
    ClaimStatus,
    Denied,
    Done,
    Failed,
    NotHeld,
    Released,
    Renewed,
    SessionClosed,
    SessionOpened,
)
from lessor.core.wire.traits import AUDITED_OPERATIONS

from ....support.leases import StateDriver, replay_log, sample_history
from ....support.operations import ALL_OPERATIONS
from ....support.tiers import mostly_slow
from ...support.access import KEY, OTHER_KEY, Service, claim, is_refused
from ...support.gateways import OWN_BALLOT, GatewayHarness, request

OWN_SESSION = {"Withdraw", "CloseSession", "Ping", "Cancel", "KeepAlive", "RenewMany", "BindSession", "ReportDeaths"}
OWN_SESSION |= {"Acknowledge"}
LOOKUPS = {"Validate", "ListBreakable", "ListBlockers"}


# --- matching grants -------------------------------------------------------------------------------------------------


def test_a_right_covers_a_path_and_everything_below_it() -> None:
    """Compare with a naive implementation that matches string prefixes."""
    rng = Random(5)
    names, paths = ("n", "m"), [(), ("a",), ("a", "b"), ("a", "b", "c"), ("ab",), ("b",)]
    outcomes = set()
    for _ in range(3_000):
        grants = [
            Grant(rng.randint(1, 4), namespace, rng.choice(paths) if namespace else ())
            for namespace in rng.choices(("", *names), k=rng.randrange(3))
        ]
        need = Requirement(Right(rng.randint(1, 4)), rng.choice(names), rng.choice(paths), rng.random() < 0.2)

        def covers(grant: Grant, need: Requirement = need) -> bool:
            if grant.namespace and grant.namespace != need.namespace:
                return False
            needed, granted = "/".join((*need.path, "")), "/".join((*grant.path, ""))
            return needed.startswith(granted) or (need.anywhere and granted.startswith(needed))

        expected = any(covers(grant) and grant.right >= need.right for grant in grants)
        assert is_satisfied(grants, need) is expected
        outcomes.add(expected)
    assert outcomes == {True, False}


@pytest.mark.parametrize("operation", mostly_slow(ALL_OPERATIONS), ids=lambda operation: type(operation).__name__)
def test_without_a_right_no_operation_reads_or_changes_anything(operation: Operation) -> None:
    service = Service()
    held = service.execute(service.admin, replace(claim("nightly", namespace="default"), ttl_ms=60_000))
    assert held.token == 1
    if isinstance(operation, Unblock):
        service.execute(service.admin, CreateNamespace("default", NamespaceConfig(lock_delay_ms=9_000)))
        service.execute(service.admin, Break(1, "it hangs"))
    revision = service.state.revision
    rules = service.state.access
    name = type(operation).__name__
    refusal = rules.authorize("eve", operation)
    assert rules.authorize("nobody", operation) == refusal
    if name in OWN_SESSION | LOOKUPS:
        assert refusal is None, "it concerns only the client's own session, or shows only what it may see"
    else:
        assert is_refused(refusal)
        assert is_refused(service.execute_as("eve", operation))
        assert service.state.revision == revision


def test_the_authorization_tests_cover_every_operation() -> None:
    """A new operation needs an authorization rule, or everyone would be allowed to run it."""
    assert {type(operation) for operation in ALL_OPERATIONS} | {KeepAlive} == set(typing.get_args(Operation))


@pytest.mark.parametrize("right", Right)
def test_each_right_implies_the_lower_ones(right: Right) -> None:
    service = Service()
    token = service.execute(service.admin, claim("x")).token
    service.allow("bob", right, "" if right == Right.OPERATE else "n")
    operations = {
        Right.SEE: Describe("n", ("x",)),
        Right.HOLD: claim("y"),
        Right.MANAGE: Break(token, "it hangs"),
        Right.OPERATE: Allow("carl", KEY, ()),
    }
    allowed = {need for need, operation in operations.items() if not is_refused(service.execute_as("bob", operation))}
    assert allowed == {need for need in Right if need <= right}


# --- tokens and sessions ---------------------------------------------------------------------------------------------


def test_the_paths_of_a_lease_decide_who_may_end_it() -> None:
    service = Service()
    inside, outside = (service.execute(service.admin, claim(*path)).token for path in (("a", "b", "c"), ("z",)))
    assert is_refused(service.execute_as("ann", Renew(outside, 60_000)))
    assert is_refused(service.execute_as("ann", Release(outside)))
    assert is_refused(service.execute_as("ann", Break(inside, "")))
    assert isinstance(service.execute_as("ann", Renew(inside, 60_000)), Renewed)
    assert service.execute_as("ann", Release(inside)) == Released()
    assert service.execute_as("ann", Release(inside)) == NotHeld()
    several = replace(claim("a", "b"), resources=(Resource(("a", "b", "x")), Resource(("z2",))))
    assert is_refused(service.execute_as("ann", several)), "all of its paths are needed"
    assert service.state.claims.find_grant(outside)


def test_a_right_on_a_job_applies_to_its_marker() -> None:
    service = Service()
    token = service.execute_as("ann", claim("a", "b.started")).token
    assert [info.token for info in service.execute_as("ann", Describe("n", ("a", "b.started"))).claims] == [token]
    assert is_refused(service.execute_as("ann", Break(token, "")))
    for path in [("a.started",), ("a", "c.started"), ("a", "b.started.started"), ("a", "b.started", "x")]:
        assert is_refused(service.execute_as("ann", claim(*path)))
    service.state.header.version = versions.JOB_MARKER_RIGHTS - 1
    assert is_refused(service.execute_as("ann", Release(token)))


def test_ending_a_session_requires_the_manage_right_on_its_namespace() -> None:
    service = Service()
    other = service.execute(0, OpenSession(b"o" * 16, 60_000, "", "n"))
    assert isinstance(other, SessionOpened)
    assert is_refused(service.execute_as("ann", EndSession(other.session)))
    service.allow("ann", Right.MANAGE, "n")
    assert service.execute_as("ann", EndSession(other.session)) == SessionClosed(0)


def test_a_transaction_needs_the_right_for_each_of_its_parts() -> None:
    service = Service()
    token = service.execute(service.admin, claim("a", "b")).token
    write = PutRegister("n", ("a", "b"), token, 0, b"x")
    assert not is_refused(service.execute_as("ann", Transact((HeldBy("n", ("a", "b"), "h"),), (write,))))
    assert is_refused(service.execute_as("ann", Transact((HeldBy("n", ("z",), "h"),), (write,))))
    assert is_refused(service.execute_as("ann", Transact((), (replace(write, path=("z",)),))))


def test_a_retry_gets_its_cached_response_after_the_right_is_revoked() -> None:  # P9
    service = Service()
    number = service.last_number + 1_000
    first = service.execute_as("ann", claim("a", "b"), number=number)
    assert isinstance(first, ClaimStatus)
    service.execute(service.admin, Revoke("ann", b"", ()), number=number + 1)
    assert service.execute_as("ann", claim("a", "b"), number=number) == first
    assert is_refused(service.execute_as("ann", claim("a", "b"), number=number + 2))


def test_a_rule_that_is_too_large_to_store_is_refused_and_changes_nothing() -> None:  # P10
    service = Service()
    for number in range(limits.GRANTS_PER_KEY_MAX - 1):
        rule, revision = service.state.access.rules["ann"], service.state.revision
        result = service.allow("ann", Right.HOLD, "n", *[f"{number:01000}"] * 4)
        if result != Done(changed=True):
            break
    assert isinstance(result, Failed)
    assert (service.state.access.rules["ann"], service.state.revision) == (rule, revision)
    assert len(encode(rule)) > limits.DATA_BYTES_MAX - limits.PATH_BYTES_MAX


# --- visibility ------------------------------------------------------------------------------------------------------


def test_a_cached_denial_does_not_name_a_holder_if_its_number_is_reused_in_an_empty_namespace() -> None:
    service = Service()
    denial = Denied("secret holder", 0, 0, "")
    redactor = Redactor(service.state.claims, service.state.tombstones)
    assert redactor.redact(denial, claim("a", "b"), lambda namespace, _: namespace == "n") == HIDDEN_BLOCKER


def test_listings_show_only_what_the_client_may_see() -> None:
    service = Service()
    for path in (("a", "b"), ("a", "c"), ("z",)):
        held = service.execute(service.admin, claim(*path))
        service.execute(service.admin, PutRegister("n", path, held.token, 0, b"x"))
    service.execute(service.admin, claim("a", "b", namespace="m"))
    claims = service.execute_as("ann", ListClaims("", 0, 100)).claims
    assert [(info.namespace, info.path) for info in claims] == [("n", ("a", "b"))]
    registers = service.execute_as("ann", ListRecords("registers", "", 0, 100)).records
    assert [record.path for record in registers] == [("a", "b")]
    events = service.execute_as("ann", ReadEvents("", (), below=True, after=0, limit=100)).events
    assert {(event.namespace, event.path) for event in events} == {("n", ("a", "b"))}
    assert [service.execute_as("ann", Validate(token)) == NotHeld() for token in (1, 2)] == [False, True]
    assert len(service.execute(0, ListClaims("", 0, 100)).claims) == 4
    assert len(service.execute(0, ListRecords("registers", "", 0, 100)).records) == 3, (
        "rules are no registers to clients"
    )


@pytest.mark.parametrize(
    ("query", "can_see_some"),
    [
        (ListClaims("", 0, 100), True),
        (ListClaims("n", 0, 100), True),
        (ListClaims("m", 0, 100), False),
        (ListRecords("pins", "n", 0, 100), True),
        (ListRecords("sessions", "", 0, 100), False),
        (ListRecords("namespaces", "", 0, 100), False),
        (Search("sessions", "session", namespace="n"), False),
        (Search("sessions", "session", session=1), True),
        (ReadEvents("n", ("a",), below=True, after=0, limit=100), True),
        (ReadEvents("n", ("a",), below=False, after=0, limit=100), False),
        (ReadEvents("n", ("a", "b.started"), below=False, after=0, limit=100), True),
        (ReadEvents("n", ("a", "c"), below=True, after=0, limit=100), False),
        (ReadRegisters("n", ("a", "b", "c"), with_data=False, after=0), True),
        (ReadRegisters("n", ("z",), with_data=False, after=0), False),
        (ReadTimeline(Scope("m", (), 1_000), 1), False),
    ],
)
def test_a_listing_that_could_show_nothing_is_refused(query: Operation, *, can_see_some: bool) -> None:
    service = Service()
    assert is_refused(service.execute_as("ann", query)) is not can_see_some
    assert is_refused(service.execute_as("eve", query))


# --- managing rules --------------------------------------------------------------------------------------------------


def test_rules_are_replicated_snapshotted_and_counted_in_the_state_size() -> None:  # P1
    service = Service()
    service.allow("ann", Right.SEE, "m")
    replica = StateMachine.restore(service.state.snapshot())
    assert replica.access.rules == service.state.access.rules
    assert replica.snapshot() == service.state.snapshot()
    assert replica.context.size.total_bytes == service.state.context.size.total_bytes
    assert replay_log(service.log, responding=False).snapshot() == service.state.snapshot()


def test_keys_and_rights_are_added_and_removed_one_by_one() -> None:
    service = Service()
    admin = service.admin
    grant = Grant(Right.SEE, "m", ())
    assert service.execute(admin, Allow("ann", OTHER_KEY, (grant,))) == Done(changed=True)
    assert service.execute(admin, Allow("ann", OTHER_KEY, (grant,))) == Done(changed=False)
    assert service.state.access.rules["ann"].keys == (KEY, OTHER_KEY)
    assert service.execute(admin, Revoke("ann", KEY, ())) == Done(changed=True)
    assert service.state.access.rules["ann"].keys == (OTHER_KEY,)
    assert len(service.state.access.rules["ann"].grants) == 2
    assert service.execute(admin, Revoke("ann", b"", (grant,))) == Done(changed=True)
    assert len(service.state.access.rules["ann"].grants) == 1
    assert service.execute(admin, Revoke("ann", b"", ())) == Done(changed=True)
    assert service.execute(admin, Revoke("ann", b"", ())) == Done(changed=False)
    assert list(service.state.access.rules) == ["eve"]


def test_lifting_a_quota_of_a_name_without_a_rule_changes_nothing() -> None:  # P11
    service = Service()
    assert service.execute(service.admin, Allow("biling", b"", (), Quota(0, 0, 0))) == Done(changed=False)
    assert "biling" not in service.state.access.rules


def test_rules_are_limited_and_listed_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    service = Service()
    monkeypatch.setattr(limits, "KEY_NAMES_MAX", 5)
    monkeypatch.setattr(limits, "KEYS_PAGE_MAX", 2)
    done = [service.execute(service.admin, Allow(f"c{number}", KEY, ())) for number in range(4)]
    assert [isinstance(item, Failed) for item in done] == [False, False, False, True]
    listed, after = [], 0
    while True:
        page = service.execute(0, ListKeys(after, 100))
        assert isinstance(page, KeyPage)
        listed += [info.name for info in page.keys]
        after = page.cursor
        if not after:
            break
    assert listed == ["ann", "eve", "c0", "c1", "c2"]
    grants = tuple(Grant(Right.SEE, f"n{number}", ()) for number in range(limits.GRANTS_PER_KEY_MAX))
    assert isinstance(service.execute(service.admin, Allow("ann", b"", grants)), Failed)


MUTANTS = {
    "below anything": ("is_satisfied", lambda grants, need: any(grant.right >= need.right for grant in grants)),
    "nothing is needed": ("find_unmet_requirement", lambda *_: None),
}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_checks_above_catch_a_rule_that_allows_too_much(mutant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    name, wrong = MUTANTS[mutant]
    monkeypatch.setattr(permissions, name, wrong)
    monkeypatch.setattr(f"lessor.core.state.commands.access.{name}", wrong)
    with pytest.raises(AssertionError):
        test_the_paths_of_a_lease_decide_who_may_end_it()


def test_a_command_without_a_key_encodes_to_the_same_size_as_before() -> None:
    command = Command(1, 2, 3, 4, Ping(()))
    assert encode(command) == encode(replace(command, key_name="", restricted=False))
    assert len(encode(replace(command, key_name="ann"))) > len(encode(command))
    assert FOREVER


# --- from the connection to the log ----------------------------------------------------------------------------------


def test_a_request_enters_the_log_with_the_rule_of_its_key() -> None:
    """This also holds if the request was deferred during an election."""
    ann, admin = ClientConnection(b"1", "ann", restricted=True), ClientConnection(b"2", "boss")
    harness = GatewayHarness()
    harness.step(Leadership("candidate", OWN_BALLOT, 3), Leadership("candidate", OWN_BALLOT, 0))
    harness.send_requests(request(1), connection=ann)
    assert harness.submitted == []
    harness.step(Leadership("leader", OWN_BALLOT, 2))
    harness.send_requests(request(2), connection=admin)
    harness.send_requests(request(3))
    commands = [command for _, command in harness.submitted]
    assert [(item.number, item.key_name, item.restricted) for item in commands] == [
        (1, "ann", True),
        (2, "boss", False),
        (3, "", False),
    ]


def test_every_audited_event_records_the_client_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only some commands carry an address."""
    original = StateDriver.command

    def command(*operations: Any) -> Command:
        made = original(*operations)
        return replace(
            made, key_name="ann", address="192.0.2.7" if isinstance(made.operation, AUDITED_OPERATIONS) else ""
        )

    monkeypatch.setattr(StateDriver, "command", command)
    events = sample_history().events
    assert {event.kind for event in events if event.address} >= set(AUDITED)
    assert [event for event in events if event.kind in AUDITED and not event.address] == []
    assert any(event.kind == "granted" and not event.address for event in events)
    ann = ClientConnection(b"1", "ann", address="192.0.2.7")
    harness = GatewayHarness()
    harness.step(Leadership("leader", OWN_BALLOT, 2))
    harness.send_requests(request(1, operation=Break(1, "it hangs")), request(2), connection=ann)
    assert [each.address for _, each in harness.submitted] == ["192.0.2.7", ""]


def test_a_repeated_request_number_does_not_reveal_a_hidden_holder() -> None:
    service = Service()
    service.allow("ann", Right.SEE, "m")
    own = service.execute_as("ann", OpenSession(b"s" * 16, 9_000, "", "n")).session
    service.execute(service.admin, replace(claim("a"), holder="secret"))
    first = service.execute_as("ann", claim("a", "b"), own)
    assert not first.holder
    assert service.execute_as("ann", claim("q", namespace="m"), own, service.last_number) == first


def test_a_pin_requires_rights_on_all_paths_of_the_leases_it_keeps_alive() -> None:
    service = Service()
    service.allow("bob", Right.MANAGE, "n", "x")
    both = service.execute(service.admin, replace(claim("x"), resources=(Resource(("x",)), Resource(("y",)))))
    assert is_refused(service.execute_as("bob", Pin("n", ("x",), "e")))
    service.execute(service.admin, Release(both.token))
    assert service.execute_as("bob", Pin("n", ("x",), "e")) == Done(changed=True)


def test_a_key_with_only_the_see_right_observes_without_data() -> None:
    service = Service()
    service.allow("bob", Right.SEE, "n", "x")
    observing = claim("x", mode=Mode.OBSERVE)
    assert is_refused(service.execute_as("bob", replace(observing, data=b"filler")))
    assert isinstance(service.execute_as("bob", observing), ClaimStatus)


def test_a_key_with_any_quota_leaves_sessions_for_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SESSIONS_MAX", 8)
    service = Service()
    service.execute(service.admin, Allow("ann", b"", (), Quota(0, 100, 0)))
    opened = [service.execute_as("ann", OpenSession(bytes([key]) * 16, 9_000, "", "n")) for key in range(100, 103)]
    assert [type(result) for result in opened] == [SessionOpened, SessionOpened, Failed]


def test_a_register_listing_shows_only_the_data_that_the_client_may_see() -> None:
    service = Service()
    for path in (("a", "b"), ("a", "c")):
        token = service.execute(service.admin, claim(*path)).token
        service.execute(service.admin, PutRegister("n", path, token, 0, b"x"))
    for query in (ReadRegisters("", (), True, 0), ReadRegisters("n", ("a",), True, 99, tuple(range(99)))):
        assert [record.path for record in service.execute_as("ann", query).records] == [("a", "b")]
    everything = service.execute(service.admin, ReadRegisters("", (), True, 0)).records
    assert {record.namespace for record in everything} == {"n"}, "the access rules are registers too"
