"""State version 2 and later: reason codes replace texts, and holders are notified of other sessions' actions."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import causes, versions
from lessor.core.wire.commands import (
    FOREVER,
    KEEP,
    Amend,
    Break,
    Claim,
    CreateNamespace,
    DeleteSemaphore,
    EndSession,
    HeldBy,
    NamespaceConfig,
    Pin,
    Renew,
    Transact,
    Unpin,
)
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimPhase, ClaimStatus, Declined, Denied, Details, Failed, Released

from ...support.leases import StateDriver, check_consistent
from ...support.other_python import different_unicode_version

X = Resource(("x",))


class Service(StateDriver):
    """A state at version 2 or later, with a namespace that has a 500 ms lock delay."""

    def __init__(self, version: int = versions.LATEST) -> None:
        super().__init__(version=version)
        self.anna, self.ben = self.session(timeout_ms=600_000), self.session(timeout_ms=600_000)
        self.execute(self.anna, CreateNamespace("slow", NamespaceConfig(lock_delay_ms=500)))

    def claim_with_delay(self, session: int, wait_ms: int = FOREVER, ttl_ms: int = 0) -> Any:
        return self.execute(session, Claim("slow", (X,), "h", b"", ttl_ms, wait_ms, detached=False))


# --- history-dependent order -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [versions.FIRST, versions.LATEST])
def test_a_restored_node_finds_the_same_deadlocks_as_the_others(
    monkeypatch: pytest.MonkeyPatch, version: int
) -> None:  # P1
    """A search examines only the oldest claims of a task, so all nodes must have them in the same order."""
    monkeypatch.setattr(limits, "DEADLOCK_SEARCH_MAX", 3)
    service = Service(version)

    def enqueue(leases: StateDriver, session: int, name: str) -> Any:
        return leases.execute(session, Claim("default", (Resource((name,)),), "h", b"", 0, FOREVER, False, 0, session))

    service.claim(service.session(), "x")
    for _ in range(limits.DEADLOCK_SEARCH_MAX):
        enqueue(service, service.anna, "x")
    enqueue(service, service.anna, "h")
    enqueue(service, service.ben, "y")
    enqueue(service, service.ben, "h")
    replica = StateDriver(StateMachine.restore(service.state.snapshot()))
    replica.last_number = service.last_number
    assert enqueue(service, service.anna, "y") == enqueue(replica, service.anna, "y")
    assert service.state.snapshot() == replica.state.snapshot()


# --- codes instead of texts ------------------------------------------------------------------------------------------


def test_the_stored_state_does_not_depend_on_the_python_version() -> None:  # P1
    """`repr` writes U+1FAE8 in 4 bytes from Python 3.12 on, and in 10 bytes before."""

    def outputs(service: Service) -> tuple[bytes, list[Any]]:
        name = ("\U0001fae8" * 97,)
        location = ("default", name)
        service.execute(service.anna, Claim("slow", (Resource(name),), "\U0001fae8", b"", 0, 0, detached=False))
        service.execute(service.ben, EndSession(service.anna))
        responses = [
            service.execute(service.ben, DeleteSemaphore(*location, force=False)),
            service.execute(service.ben, Transact((HeldBy(*location, "\U0001fae8"),), ())),
            service.execute(service.ben, Claim("slow", (Resource(name),), "h", b"", 0, 0, detached=False)),
        ]
        return service.state.snapshot(), [*responses, *service.notices, *service.events]

    expected = outputs(Service())
    with different_unicode_version():
        actual = outputs(Service())
        old = outputs(Service(versions.FIRST))
    assert expected == actual
    assert old != outputs(Service(versions.FIRST)), "the patch has no effect"


def test_a_refusal_carries_structured_details() -> None:
    service = Service()
    refused = service.execute(service.anna, DeleteSemaphore("default", ("a", "b"), force=False))
    assert refused == Failed("no_such_semaphore", "", (Details("no_semaphore", ("a", "b")),))
    assert format_reason(refused) == "there is no semaphore 'a/b'"
    declined = service.execute(service.anna, Transact((HeldBy("default", ("a",), "ann"),), ()))
    assert declined == Declined("check", 0, "", (Details("holder", ("ann",)),))


def test_a_lease_can_be_broken_with_any_reason() -> None:  # P9
    service = Service()
    held = service.claim(service.anna, "x")
    assert service.execute(service.ben, Break(held.token, "expired")) == Released()
    assert service.pop_notices(service.anna) == [
        ClaimStatus(held.claim, ClaimPhase.GONE, held.token, 0, 0, reason="expired", cause=causes.BROKEN)
    ]
    (status,) = service.ping(service.anna, held.claim).claims
    assert (status.cause, status.reason) == (causes.BROKEN, "expired")


def test_an_observer_gets_a_code_when_the_path_is_free() -> None:
    service = Service()
    query = Claim("default", (Resource(("x",), Mode.OBSERVE),), "h", b"", 0, 0, detached=False)
    assert service.execute(service.ben, query).cause == causes.FREE
    service.claim(service.anna, "x")
    assert service.execute(service.ben, query).cause == causes.HELD


# --- sessions ended by an operator -----------------------------------------------------------------------------------


def test_ending_a_session_as_an_operator_breaks_its_leases() -> None:  # P3
    service = Service()
    held, waits = service.claim_with_delay(service.anna), service.claim_with_delay(service.ben)
    service.pop_event_kinds()
    service.pop_notices(service.anna)  # that another session waits
    assert service.execute(0, EndSession(service.anna)).released == 1
    assert service.pop_notices(service.anna) == [
        ClaimStatus(held.claim, ClaimPhase.GONE, held.token, 0, 0, cause=causes.SESSION_ENDED)
    ]
    assert [(event.kind, event.cause) for event in service.events] == [
        ("broken", causes.SESSION_ENDED),
        ("session_closed", causes.SESSION_ENDED),
    ]
    refused = service.claim_with_delay(service.ben, wait_ms=0)
    assert isinstance(refused, Denied)
    (tombstone,) = refused.tombstones
    assert (tombstone.token, tombstone.cause) == (held.token, causes.SESSION_ENDED)
    check_consistent(service.state)
    service.advance(499)
    assert service.pop_notices(service.ben) == []
    service.advance(1)
    assert [status.claim for status in service.pop_notices(service.ben)] == [waits.claim]


def test_a_client_that_closes_its_own_session_leaves_no_closed_names() -> None:
    service = Service()
    service.claim_with_delay(service.anna)
    waits = service.claim_with_delay(service.ben)
    service.close(service.anna)
    assert [status.claim for status in service.pop_notices(service.ben)] == [waits.claim]


# --- notices about other sessions' actions ---------------------------------------------------------------------------


def test_a_holder_is_notified_of_every_renewal_except_its_own() -> None:  # P4
    service = Service()
    held = service.claim(service.anna, "x", ttl_ms=1_000)
    service.renew(service.anna, held.token, 2_000)
    assert service.pop_notices(service.anna) == []
    service.renew(service.ben, held.token, 3_000)
    assert [status.expires_at_ms for status in service.pop_notices(service.anna)] == [3_000]
    service.execute(service.anna, Transact((), (Renew(held.token, 4_000),)))
    assert [status.expires_at_ms for status in service.pop_notices(service.anna)] == [4_000]
    service.renew(service.ben, held.token, 10)
    assert service.pop_notices(service.anna) == [], "it was not extended"


def test_a_holder_is_notified_when_its_lease_is_pinned_or_unpinned() -> None:
    service = Service()
    held = service.claim(service.anna, "x", ttl_ms=1_000)
    service.execute(service.ben, Pin("default", ("x",), "e"))
    service.execute(service.ben, Pin("default", ("x",), "f"))
    assert [(status.token, status.pinned) for status in service.pop_notices(service.anna)] == [(held.token, True)]
    assert service.ping(service.anna, held.claim).claims[0].pinned
    service.execute(service.ben, Unpin("default", ("x",), "e"))
    assert service.pop_notices(service.anna) == []
    service.execute(service.ben, Unpin("default", ("x",), "f"))
    assert [(status.token, status.pinned) for status in service.pop_notices(service.anna)] == [(held.token, False)]


def test_an_overdue_lease_ends_with_its_last_pin_and_says_so() -> None:
    service = Service()
    held = service.claim(service.anna, "x", ttl_ms=1_000)
    service.execute(service.ben, Pin("default", ("x",), "e"))
    service.advance(5_000)
    service.pop_notices(service.anna)
    service.execute(service.ben, Unpin("default", ("x",), "e"))
    assert [(status.token, status.cause) for status in service.pop_notices(service.anna)] == [
        (held.token, causes.UNPINNED)
    ]


def test_a_holder_is_notified_when_another_session_amends_its_detached_lease() -> None:
    service = Service()
    held = service.claim(service.anna, "x", ttl_ms=1_000, detached=True)
    service.execute(service.ben, Amend(held.claim, KEEP, to_read=True))
    assert [status.token for status in service.pop_notices(service.anna)] == [held.token]
