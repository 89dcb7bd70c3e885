"""What the rules of keys allow: compared with a naive reading, and against every operation there is."""

import typing
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from lessor.core import limits, permissions
from lessor.core.effects import Connection
from lessor.core.paxos.learner import Summary
from lessor.core.permissions import Need, allows
from lessor.core.state.machine import LeaseState
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, KeyPage, ListKeys, Quota, Revoke, Right
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    FOREVER,
    MANAGING,
    Break,
    Claim,
    Command,
    Describe,
    EndSession,
    HeldBy,
    KeepAlive,
    ListClaims,
    ListRecords,
    OpenSession,
    Operation,
    Pin,
    Ping,
    PutRegister,
    ReadEvents,
    Release,
    Renew,
    Transact,
    Validate,
)
from lessor.core.wire.events import AUDITED
from lessor.core.wire.messages import Leadership
from lessor.core.wire.requests import Busy
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import (
    NOT_ALLOWED,
    ClaimStatus,
    Done,
    Failed,
    NotHeld,
    Released,
    Renewed,
    SessionClosed,
    SessionOpened,
)

from ..support.gateways import MINE, Recorder, request
from ..support.leases import Leases, replayed, sample_history
from .test_commands import EVERY

KEY, OTHER_KEY = b"k" * 32, b"l" * 32
OWN_SESSION = {"CloseSession", "Ping", "Cancel", "KeepAlive"}
LISTINGS = {"ListClaims", "ListRecords", "ReadEvents", "Validate"}


class Service(Leases):
    """A state in which `ann` may hold below (a, b) of namespace n, and `eve` may do nothing."""

    def __init__(self, state: LeaseState | None = None) -> None:
        super().__init__(state, version=versions.LATEST)
        self.boss = self.session(timeout_ms=600_000)
        self.allow("ann", Right.HOLD, "n", "a", "b")
        self.ask(self.boss, Allow("eve", OTHER_KEY, ()))

    def allow(self, name: str, right: Right, namespace: str, *path: str) -> Any:
        return self.ask(self.boss, Allow(name, KEY, (Grant(right, namespace, path),)))

    def limited(self, who: str, operation: Operation, session: int = 0, number: int = 0) -> Any:
        """Ask with the key of a client that has a rule."""
        command = self.command(session or self.boss, operation, number)
        return self.batch(replace(command, who=who, limited=True))[0]


def claim(*path: str, namespace: str = "n", mode: Mode = Mode.WRITE) -> Claim:
    return Claim(namespace, (Resource(path, mode),), "h", b"", 30_000, 0, detached=False)


def refused(result: Any) -> bool:
    return isinstance(result, Failed) and result.code == NOT_ALLOWED


# --- the rule that decides -------------------------------------------------------------------------------------------


def test_a_right_holds_for_a_path_and_everything_below_it() -> None:
    """Compared with a reading of the rule by the names of all paths."""
    chance = Random(5)
    names, paths = ("n", "m"), [(), ("a",), ("a", "b"), ("a", "b", "c"), ("ab",), ("b",)]
    outcomes = set()
    for _ in range(3_000):
        grants = [
            Grant(chance.randint(1, 4), namespace, chance.choice(paths) if namespace else ())
            for namespace in chance.choices(("", *names), k=chance.randrange(3))
        ]
        need = Need(Right(chance.randint(1, 4)), chance.choice(names), chance.choice(paths), chance.random() < 0.2)

        def covers(grant: Grant, need: Need = need) -> bool:
            if grant.namespace and grant.namespace != need.namespace:
                return False
            if need.anywhere or not grant.path:
                return True
            return "/".join((*need.path, "")).startswith("/".join((*grant.path, "")))

        expected = any(covers(grant) and grant.right >= need.right for grant in grants)
        assert allows(grants, need) is expected
        outcomes.add(expected)
    assert outcomes == {True, False}


@pytest.mark.parametrize("operation", EVERY, ids=lambda operation: type(operation).__name__)
def test_without_a_right_no_operation_reads_or_changes_anything(operation: Operation) -> None:
    service = Service()
    held = service.ask(service.boss, replace(claim("nightly", namespace="default"), ttl_ms=60_000))
    assert held.token == 1
    revision = service.state.revision
    rules = service.state.access
    name = type(operation).__name__
    refusal = rules.refusal("eve", operation)
    assert rules.refusal("nobody", operation) == refusal
    if name in OWN_SESSION | LISTINGS:
        assert refusal is None, "it concerns only the client's own session, or shows only what it may see"
    else:
        assert refused(refusal)
        assert refused(service.limited("eve", operation))
        assert service.state.revision == revision


def test_every_operation_is_judged() -> None:
    """A new operation must be added to the rule, or it would be allowed to everybody."""
    assert {type(operation) for operation in EVERY} | {KeepAlive} == set(typing.get_args(Operation))


@pytest.mark.parametrize("right", Right)
def test_each_right_includes_those_before_it(right: Right) -> None:
    service = Service()
    token = service.ask(service.boss, claim("x")).token
    service.allow("bob", right, "" if right == Right.OPERATE else "n")
    asked = {
        Right.SEE: Describe("n", ("x",)),
        Right.HOLD: claim("y"),
        Right.MANAGE: Break(token, "it hangs"),
        Right.OPERATE: Allow("carl", KEY, ()),
    }
    allowed = {need for need, operation in asked.items() if not refused(service.limited("bob", operation))}
    assert allowed == {need for need in Right if need <= right}


# --- tokens and sessions ---------------------------------------------------------------------------------------------


def test_the_paths_of_a_lease_decide_who_may_end_it() -> None:
    service = Service()
    inside, outside = (service.ask(service.boss, claim(*path)).token for path in (("a", "b", "c"), ("z",)))
    assert refused(service.limited("ann", Renew(outside, 60_000)))
    assert refused(service.limited("ann", Release(outside)))
    assert refused(service.limited("ann", Break(inside, "")))
    assert isinstance(service.limited("ann", Renew(inside, 60_000)), Renewed)
    assert service.limited("ann", Release(inside)) == Released()
    assert service.limited("ann", Release(inside)) == NotHeld()
    several = replace(claim("a", "b"), resources=(Resource(("a", "b", "x")), Resource(("z2",))))
    assert refused(service.limited("ann", several)), "all of its paths are needed"
    assert service.state.claims.granted(outside)


def test_a_session_is_ended_by_who_manages_its_namespace() -> None:
    service = Service()
    other = service.ask(0, OpenSession(b"o" * 16, 60_000, "", "n"))
    assert isinstance(other, SessionOpened)
    assert refused(service.limited("ann", EndSession(other.session)))
    service.allow("ann", Right.MANAGE, "n")
    assert service.limited("ann", EndSession(other.session)) == SessionClosed(0)


def test_a_transaction_needs_the_right_for_each_of_its_parts() -> None:
    service = Service()
    token = service.ask(service.boss, claim("a", "b")).token
    write = PutRegister("n", ("a", "b"), token, 0, b"x")
    assert not refused(service.limited("ann", Transact((HeldBy("n", ("a", "b"), "h"),), (write,))))
    assert refused(service.limited("ann", Transact((HeldBy("n", ("z",), "h"),), (write,))))
    assert refused(service.limited("ann", Transact((), (replace(write, path=("z",)),))))


def test_a_retry_gets_the_answer_from_before_the_right_was_taken_away() -> None:  # P9
    service = Service()
    number = service.last_number + 1_000
    first = service.limited("ann", claim("a", "b"), number=number)
    assert isinstance(first, ClaimStatus)
    service.ask(service.boss, Revoke("ann", b"", ()), number=number + 1)
    assert service.limited("ann", claim("a", "b"), number=number) == first
    assert refused(service.limited("ann", claim("a", "b"), number=number + 2))


# --- what a client sees ----------------------------------------------------------------------------------------------


def test_listings_show_only_what_the_client_may_see() -> None:
    service = Service()
    for path in (("a", "b"), ("a", "c"), ("z",)):
        held = service.ask(service.boss, claim(*path))
        service.ask(service.boss, PutRegister("n", path, held.token, 0, b"x"))
    service.ask(service.boss, claim("a", "b", namespace="m"))
    claims = service.limited("ann", ListClaims("", 0, 100)).claims
    assert [(each.namespace, each.path) for each in claims] == [("n", ("a", "b"))]
    registers = service.limited("ann", ListRecords("registers", "", 0, 100)).records
    assert [each.path for each in registers] == [("a", "b")]
    assert service.limited("ann", ListRecords("sessions", "", 0, 100)).records == ()
    assert service.limited("ann", ListRecords("namespaces", "", 0, 100)).records == ()
    events = service.limited("ann", ReadEvents("", (), below=True, after=0, limit=100)).events
    assert {(event.namespace, event.path) for event in events} == {("n", ("a", "b"))}
    assert [service.limited("ann", Validate(token)) == NotHeld() for token in (1, 2)] == [False, True]
    assert service.limited("eve", ListClaims("", 0, 100)).claims == ()
    assert len(service.ask(0, ListClaims("", 0, 100)).claims) == 4
    assert len(service.ask(0, ListRecords("registers", "", 0, 100)).records) == 3, "rules are no registers to clients"


# --- the rules themselves --------------------------------------------------------------------------------------------


def test_rules_are_part_of_the_log_of_snapshots_and_of_the_size() -> None:  # P1
    service = Service()
    service.allow("ann", Right.SEE, "m")
    twin = LeaseState.restore(service.state.snapshot())
    assert twin.access.rules == service.state.access.rules
    assert twin.snapshot() == service.state.snapshot()
    assert twin.context.size.total_bytes == service.state.context.size.total_bytes
    assert replayed(service.log, answering=False).snapshot() == service.state.snapshot()


def test_keys_and_rights_are_added_and_removed_one_by_one() -> None:
    service = Service()
    boss = service.boss
    grant = Grant(Right.SEE, "m", ())
    assert service.ask(boss, Allow("ann", OTHER_KEY, (grant,))) == Done(changed=True)
    assert service.ask(boss, Allow("ann", OTHER_KEY, (grant,))) == Done(changed=False)
    assert service.state.access.rules["ann"].keys == (KEY, OTHER_KEY)
    assert service.ask(boss, Revoke("ann", KEY, ())) == Done(changed=True)
    assert service.state.access.rules["ann"].keys == (OTHER_KEY,)
    assert len(service.state.access.rules["ann"].grants) == 2
    assert service.ask(boss, Revoke("ann", b"", (grant,))) == Done(changed=True)
    assert len(service.state.access.rules["ann"].grants) == 1
    assert service.ask(boss, Revoke("ann", b"", ())) == Done(changed=True)
    assert service.ask(boss, Revoke("ann", b"", ())) == Done(changed=False)
    assert list(service.state.access.rules) == ["eve"]


def test_rules_are_limited_and_listed_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    service = Service()
    monkeypatch.setattr(limits, "KEY_NAMES_MAX", 5)
    monkeypatch.setattr(limits, "KEYS_PAGE_MAX", 2)
    done = [service.ask(service.boss, Allow(f"c{number}", KEY, ())) for number in range(4)]
    assert [isinstance(each, Failed) for each in done] == [False, False, False, True]
    found, after = [], 0
    while True:
        page = service.ask(0, ListKeys(after, 100))
        assert isinstance(page, KeyPage)
        found += [info.name for info in page.keys]
        after = page.upto
        if not after:
            break
    assert found == ["ann", "eve", "c0", "c1", "c2"]
    grants = tuple(Grant(Right.SEE, f"n{number}", ()) for number in range(limits.GRANTS_PER_KEY_MAX))
    assert isinstance(service.ask(service.boss, Allow("ann", b"", grants)), Failed)


MUTANTS = {
    "below anything": ("allows", lambda grants, need: any(grant.right >= need.right for grant in grants)),
    "nothing is needed": ("missing", lambda *_: None),
}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_checks_above_catch_a_rule_that_allows_too_much(mutant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    name, wrong = MUTANTS[mutant]
    monkeypatch.setattr(permissions, name, wrong)
    monkeypatch.setattr(f"lessor.core.state.access.{name}", wrong)
    with pytest.raises(AssertionError):
        test_the_paths_of_a_lease_decide_who_may_end_it()


def test_a_command_without_a_key_is_as_short_as_before() -> None:
    command = Command(1, 2, 3, 4, Ping(()))
    assert encode(command) == encode(replace(command, who="", limited=False))
    assert len(encode(replace(command, who="ann"))) > len(encode(command))
    assert FOREVER


# --- from the connection into the log --------------------------------------------------------------------------------


def gateway_of(version: int) -> Recorder:
    recorder = Recorder()
    recorder.step(Summary(0, 0, 0, 0, 0, 0, 0, version=version))
    return recorder


def test_a_request_enters_the_log_with_the_rule_of_its_key() -> None:
    """Also if the node held it back while a leader was elected."""
    ann, boss = Connection(b"1", "ann", limited=True), Connection(b"2", "boss")
    recorder = gateway_of(versions.KEYS_HAVE_RIGHTS)
    recorder.step(Leadership("candidate", MINE, 3), Leadership("candidate", MINE, 0))
    recorder.ask(request(1), connection=ann)
    assert recorder.submitted == []
    recorder.step(Leadership("leader", MINE, 2))
    recorder.ask(request(2), connection=boss)
    recorder.ask(request(3))
    commands = [command for _, command in recorder.submitted]
    assert [(each.number, each.who, each.limited) for each in commands] == [
        (1, "ann", True),
        (2, "boss", False),
        (3, "", False),
    ]


def test_every_event_that_is_logged_says_from_where_it_was_asked_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only some commands carry an address."""
    original = Leases.command

    def command(*asked: Any) -> Command:
        made = original(*asked)
        return replace(made, who="ann", address="192.0.2.7" if isinstance(made.operation, MANAGING) else "")

    monkeypatch.setattr(Leases, "command", command)
    events = sample_history().events
    assert {event.kind for event in events if event.address} >= set(AUDITED)
    assert [event for event in events if event.kind in AUDITED and not event.address] == []
    assert any(event.kind == "granted" and not event.address for event in events)
    ann = Connection(b"1", "ann", address="192.0.2.7")
    recorder = gateway_of(versions.KEYS_HAVE_RIGHTS)
    recorder.step(Leadership("leader", MINE, 2))
    recorder.ask(request(1, operation=Break(1, "it hangs")), request(2), connection=ann)
    assert [each.address for _, each in recorder.submitted] == ["192.0.2.7", ""]


def test_a_limited_client_waits_until_all_nodes_know_rights() -> None:
    """Without its rule in the log, it could do everything."""
    recorder = gateway_of(versions.KEYS_HAVE_RIGHTS - 1)
    recorder.step(Leadership("leader", MINE, 2))
    assert recorder.ask(request(1), connection=Connection(b"1", "ann", limited=True))[0][1] == Busy(1)
    assert recorder.ask(request(2, operation=Allow("ann", KEY, ())))[0][1] == Busy(2)
    recorder.ask(request(3), connection=Connection(b"2", "boss"))
    assert [command.who for _, command in recorder.submitted] == [""]


def test_a_repeated_request_number_does_not_reveal_a_hidden_holder() -> None:
    service = Service()
    service.allow("ann", Right.SEE, "m")
    own = service.limited("ann", OpenSession(b"s" * 16, 9_000, "", "n")).session
    service.ask(service.boss, replace(claim("a"), holder="secret"))
    first = service.limited("ann", claim("a", "b"), own)
    assert not first.holder
    assert service.limited("ann", claim("q", namespace="m"), own, service.last_number) == first


def test_a_pin_needs_the_right_on_all_paths_of_the_leases_that_it_keeps() -> None:
    service = Service()
    service.allow("bob", Right.MANAGE, "n", "x")
    both = service.ask(service.boss, replace(claim("x"), resources=(Resource(("x",)), Resource(("y",)))))
    assert refused(service.limited("bob", Pin("n", ("x",), "e")))
    service.ask(service.boss, Release(both.token))
    assert service.limited("bob", Pin("n", ("x",), "e")) == Done(changed=True)


def test_a_key_that_may_only_see_observes_without_data() -> None:
    service = Service()
    service.allow("bob", Right.SEE, "n", "x")
    observing = claim("x", mode=Mode.OBSERVE)
    assert refused(service.limited("bob", replace(observing, data=b"filler")))
    assert isinstance(service.limited("bob", observing), ClaimStatus)


def test_a_key_with_any_quota_leaves_sessions_for_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SESSIONS_MAX", 8)
    service = Service()
    service.ask(service.boss, Allow("ann", b"", (), Quota(0, 100, 0)))
    opened = [service.limited("ann", OpenSession(bytes([key]) * 16, 9_000, "", "n")) for key in range(100, 103)]
    assert [type(result) for result in opened] == [SessionOpened, SessionOpened, Failed]
