"""Queries (descriptions, listings and events by revision) and observing claims."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.client.views import build_lease_view
from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import clear_changes
from lessor.core.wire import causes, versions
from lessor.core.wire.commands import (
    ANY_VERSION,
    FOREVER,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    Describe,
    EraseRegister,
    ListRecords,
    NamespaceConfig,
    OpenSession,
    Pin,
    PutRegister,
    ReadEvents,
    Validate,
)
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimPhase, ClaimStatus, EventPage, NotHeld, RecordPage, SessionOpened, Valid
from lessor.core.wire.traits import QUERIES

from ....support.leases import StateDriver, check_consistent, claim, sample_listing
from ....support.tiers import mostly_slow


class Service(StateDriver):
    """A state with helpers for queries and observers."""

    def __init__(self) -> None:
        super().__init__()
        self.anna, self.ben = self.session(timeout_ms=600_000), self.session(timeout_ms=600_000)

    def acquire(self, *resources: Resource, session: int = 0, wait_ms: int = FOREVER, ttl_ms: int = 0) -> Any:
        response = self.execute(session or self.anna, Claim("n", resources, "h", b"", ttl_ms, wait_ms, detached=False))
        check_consistent(self.state)
        return response

    def observe(self, *path: str, wait_ms: int = FOREVER) -> Any:
        return self.acquire(Resource(path, Mode.OBSERVE), session=self.ben, wait_ms=wait_ms)

    def read_events(self, *path: str, below: bool = False, after: int = 0, limit: int = 100) -> EventPage:
        page = self.execute(0, ReadEvents("n", path, below, after, limit))
        assert isinstance(page, EventPage)
        return page

    def freed(self) -> list[int]:
        """Return the observers notified since the last call that their path is free."""
        return [status.claim for status in self.pop_notices(self.ben) if status.cause == causes.FREE]


# --- descriptions ----------------------------------------------------------------------------------------------------


def test_describe_shows_overlapping_claims_with_those_on_the_path_first() -> None:
    service = Service()
    for path in ((), ("a", "b"), ("a",), ("c",), ("a", "b", "c")):
        service.acquire(Resource(path))
    page: Any = service.execute(0, Describe("n", ("a", "b")))
    assert [info.claim for info in page.claims] == [2, 3, 1, 5], "on the path, above it, below it"
    assert page.waiting == 1
    assert page.revision == service.state.revision


def test_describe_shows_a_claim_on_several_paths_once() -> None:
    service = Service()
    service.acquire(Resource(("a", "b")), Resource(("a", "c")))
    page: Any = service.execute(0, Describe("n", ("a",)))
    assert [info.resources for info in page.claims] == [(Resource(("a", "b")), Resource(("a", "c")))]


def test_describe_shows_everything_known_about_a_path() -> None:
    service = Service()
    service.execute(service.anna, CreateSemaphore("n", ("s",), 5, b"data"))
    service.acquire(Resource(("s",), Mode.COUNT, 3))
    service.acquire(Resource(("s",), Mode.READ))
    service.execute(service.anna, Pin("n", ("s",), "e"))
    [about] = service.describe("s", "n").path_info
    assert (about.limit, about.ephemeral, about.units, about.data, about.pins) == (5, False, 4, b"data", ("e",))
    service.acquire(Resource(("e",), Mode.COUNT, 1, 4))
    [about] = service.describe("e", "n").path_info
    assert (about.limit, about.ephemeral, about.units) == (4, True, 1)


def test_a_token_is_valid_while_its_grant_is_held() -> None:  # Chubby's CheckSequencer
    service = Service()
    held = service.acquire(Resource(("x",)))
    valid = service.execute(0, Validate(held.token))
    assert isinstance(valid, Valid)
    assert (valid.claim.claim, valid.claim.path) == (held.claim, ("x",))
    service.release(service.anna, held.token)
    assert (
        service.execute(0, Validate(held.token))
        == service.execute(0, Validate(99))
        == service.execute(0, Validate(0))
        == NotHeld()
    )


# --- listings --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("limit", mostly_slow([1, 2, 100]))
@pytest.mark.parametrize("kind", mostly_slow(["sessions", "semaphores", "pins", "registers", "namespaces"]))
def test_a_paginated_listing_shows_every_record_once(kind: str, limit: int) -> None:
    service = sample_listing()
    seen: list[Any] = []
    after = 0
    while True:
        page = service.execute(0, ListRecords(kind, "", after, limit))
        assert isinstance(page, RecordPage)
        assert len(page.records) <= limit
        seen += page.records
        after = page.cursor
        if not after:
            break
    assert len(seen) == 5
    assert [info.number for info in seen] == sorted({info.number for info in seen})
    one = service.execute(0, ListRecords(kind, "odd", 0, 100))
    assert isinstance(one, RecordPage)
    odd = [info for info in seen if "odd" in (getattr(info, "namespace", ""), getattr(info, "name", ""))]
    assert list(one.records) == odd
    assert odd


@pytest.mark.parametrize("kind", ["sessions", "semaphores", "pins", "registers", "namespaces"])
def test_a_listing_examines_a_bounded_number_of_records_per_page_and_terminates(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    service = sample_listing()
    whole: dict[str, Any] = {
        name: service.execute(0, ListRecords(kind, name, 0, 100)) for name in ("", "odd", "nowhere")
    }
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", 2)
    for name, expected in whole.items():
        pages: list[Any] = [service.execute(0, ListRecords(kind, name, 0, 100))]
        while pages[-1].cursor:
            pages.append(service.execute(0, ListRecords(kind, name, pages[-1].cursor, 100)))
        assert [info for page in pages for info in page.records] == list(expected.records)
        assert len(pages) == 3, "two of five per page"


@pytest.mark.slow
def test_deleted_records_are_not_listed_and_leave_nothing_behind() -> None:  # P10
    service = Service()
    held = service.acquire(Resource(()))
    service.execute(service.anna, PutRegister("n", ("kept",), held.token, ANY_VERSION, b""))
    for number in range(1010):
        service.execute(
            service.anna,
            PutRegister("n", (str(number),), held.token, ANY_VERSION, b""),
            acked_below=service.last_number,
        )
        service.execute(service.anna, EraseRegister("n", (str(number),), held.token, ANY_VERSION))
        service.close(service.session())
    for kind, count in (("registers", 1), ("sessions", 2)):
        page: Any = service.execute(0, ListRecords(kind, "", 0, 100))
        assert (len(page.records), page.cursor) == (count, 0)
    assert len(service.state.registers.table._numbers) < 1010
    assert len(service.state.open_sessions._numbers) < 1010
    check_consistent(service.state)


def test_a_page_of_large_records_is_limited_by_size() -> None:  # P10
    service = Service()
    for number in range(12):
        service.execute(service.anna, CreateSemaphore("n", (str(number),), 1, b"x" * 10_000))
    page = service.execute(0, ListRecords("semaphores", "", 0, 100))
    assert isinstance(page, RecordPage)
    assert 1 < len(page.records) < 8
    assert page.cursor == page.records[-1].number


def test_queries_change_nothing() -> None:
    service = sample_listing()
    before = service.state.header.revision, list(service.state.tables["claims"].records())
    clear_changes(service.state)
    lookups: list[Any] = [Describe("n", ("x",)), ListRecords("pins", "", 0, 9), Validate(1)]
    lookups.append(ReadEvents("n", (), below=True, after=0, limit=9))
    assert all(isinstance(query, QUERIES) for query in lookups)
    for query in lookups:
        service.execute(0, query)
    assert (service.state.header.revision, service.state.tables["claims"].records()) == before
    assert not any(table.changed for table in service.state.tables.values())


# --- events ----------------------------------------------------------------------------------------------------------


def test_the_events_of_a_claim_are_found_under_each_of_its_paths() -> None:
    service = Service()
    held = service.acquire(Resource(("a",)), Resource(("b", "c")))
    service.acquire(Resource(("d",)))
    service.release(service.anna, held.token)
    for path in (("a",), ("b", "c")):
        assert [event.kind for event in service.read_events(*path).events] == ["granted", "released"]
    assert service.read_events("b").events == ()
    assert [event.kind for event in service.read_events("b", below=True).events] == ["granted", "released"]
    assert len(service.read_events(below=True).events) == 3
    everything = service.execute(0, ReadEvents("", (), True, 0, 100))
    assert isinstance(everything, EventPage)
    assert len(everything.events) == service.state.revision


def test_the_next_page_of_events_starts_where_the_last_one_ended() -> None:
    service = Service()
    for _ in range(7):
        service.release(service.anna, service.acquire(Resource(("a",))).token)
    seen: list[int] = []
    upto = 0
    while upto < service.state.revision:
        page = service.read_events("a", after=upto, limit=3)
        assert (len(page.events) <= 3, page.missed_upto) == (True, 0)
        seen += [event.revision for event in page.events]
        assert page.cursor > upto, "each page advances the reader"
        upto = page.cursor
    assert seen == [event.revision for event in service.events if event.path == ("a",)]
    assert service.read_events("a", after=upto) == EventPage((), upto, 0)


def test_a_late_reader_learns_up_to_which_revision_events_may_be_missing() -> None:
    service = Service()
    for _ in range(5):
        service.release(service.anna, service.acquire(Resource(("a",))).token)
    revision = service.state.revision
    restarted = Service.__new__(Service)
    StateDriver.__init__(restarted, StateMachine.restore(service.state.snapshot()))
    restarted.anna, restarted.ben = service.anna, service.ben
    assert restarted.read_events("a", after=3) == EventPage((), revision, revision), "a restart loses them"
    assert restarted.read_events("a", after=revision) == EventPage((), revision, 0), "nothing was missed"
    restarted.last_number = 500
    restarted.acquire(Resource(("a",)))
    page = restarted.read_events("a", after=3)
    assert ([event.kind for event in page.events], page.missed_upto) == (["granted"], revision)


def test_events_of_the_batch_that_reads_them_follow_on_the_next_page() -> None:
    """Regression: they were reported as missed if the node had no older events."""
    leases = StateDriver()
    read = ReadEvents("", (), True, 0, 100)
    opened, page = leases.batch(
        leases.command(0, OpenSession(b"k" * 16, 10_000, "")),
        leases.command(0, read),
    )
    assert isinstance(opened, SessionOpened)
    assert page == EventPage((), 0, 0)
    assert leases.execute(0, read) == EventPage(tuple(leases.events), 1, 0)


# --- observers -------------------------------------------------------------------------------------------------------


def test_observing_a_free_path_returns_at_once_and_leaves_nothing_behind() -> None:  # P10
    service = Service()
    assert service.observe("x") == ClaimStatus(0, ClaimPhase.GONE, 0, 0, 0, cause=causes.FREE)
    service.acquire(Resource(("x",)))
    assert service.observe("x", wait_ms=0).cause == causes.HELD
    assert service.state.waiting == 0


def test_an_observer_is_notified_when_the_observed_grant_ends_even_if_the_next_has_begun() -> None:
    service = Service()
    held = service.acquire(Resource(("x",)))
    service.acquire(Resource(("x",)))
    one = service.observe("x")
    assert one.phase == ClaimPhase.WAITING
    service.release(service.anna, held.token)
    assert service.freed() == [one.claim], "no lost wake-up (Juju)"


def test_an_observer_blocks_no_claim() -> None:
    service = Service()
    held = service.acquire(Resource(("x",)))
    service.observe("x")
    second = service.acquire(Resource(("x",)))
    assert second.waiters_ahead == 0
    service.pop_notices(service.anna)
    service.release(service.anna, held.token)
    assert [status.phase for status in service.pop_notices(service.anna)] == [ClaimPhase.HELD]


def test_an_observer_waits_for_grants_above_and_below_its_path() -> None:
    service = Service()
    above, below = service.acquire(Resource(("a",), Mode.READ)), service.acquire(Resource(("a", "b", "c"), Mode.READ))
    one = service.observe("a", "b")
    service.release(service.anna, above.token)
    assert service.freed() == []
    service.release(service.anna, below.token)
    assert service.freed() == [one.claim]


def test_an_observer_sees_expiry_and_waits_until_a_closed_name_opens() -> None:
    service = Service()
    service.execute(service.anna, CreateNamespace("n", NamespaceConfig(lock_delay_ms=500)))
    service.acquire(Resource(("x",)), ttl_ms=1000)
    one = service.observe("x")
    service.advance(1000)
    assert service.freed() == []
    service.advance(500)
    assert service.freed() == [one.claim]


def test_an_observer_ends_by_timeout_cancellation_or_the_end_of_its_session() -> None:
    service = Service()
    service.acquire(Resource(("x",)))
    service.observe("x", wait_ms=500)
    second = service.observe("x")
    service.observe("x")
    service.advance(500)
    assert [status.cause for status in service.pop_notices(service.ben)] == [causes.TIMED_OUT]
    service.cancel(service.ben, second.claim)
    service.close(service.ben)
    assert service.state.waiting == 0
    check_consistent(service.state)


def test_registers_and_pins_do_not_block_an_observer() -> None:
    service = Service()
    held = service.acquire(Resource(("x",)))
    service.execute(service.anna, PutRegister("n", ("x",), held.token, 0, b""))
    service.execute(service.anna, Pin("n", ("x",), "e"))
    service.release(service.anna, held.token)
    assert service.observe("x").cause == causes.FREE


def test_an_unconfirmed_grant_is_shown_to_end_with_its_session() -> None:
    """An operator who saw the whole TTL would break a lease that is about to end anyway."""
    leases = StateDriver(version=versions.LATEST)
    holder, waiter = leases.session(), leases.session(2_000)
    token = leases.claim(holder, "x").token
    leases.execute(waiter, replace(claim("x", ttl_ms=600_000, wait_ms=FOREVER), confirm_above_ms=30_000))
    leases.release(holder, token)
    assert leases.holder("x").expires_at_ms == leases.state.clock_ms + 2_000
    assert build_lease_view(leases.holder("x"), leases.state.clock_ms, 0).renewed_ago == 0
    leases.renew(waiter, leases.holding_token("x"))
    assert leases.holder("x").expires_at_ms == leases.state.clock_ms + 600_000
