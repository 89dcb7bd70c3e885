"""Searches and blockers: what a node returns for each slice, and how a client merges the slices."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest

from lessor.client.sansio.search import Matches, PageMerger, is_in_scan_order
from lessor.core import limits
from lessor.core.bookkeeping import Listing
from lessor.core.search import get_key_function
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.commands import (
    FOREVER,
    Break,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    ListRecords,
    NamespaceConfig,
    OpenSession,
    Release,
    ResizeSemaphore,
)
from lessor.core.wire.inspection import SORT_ORDERS, ListBlockers, Search, SortKey
from lessor.core.wire.labels import add_label, split_label
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import NotHeld

from ....support.model.history_generator import HistoryGenerator
from ....support.tiers import mostly_deep, mostly_slow
from ...support.access import is_refused
from ...support.timelines import Service


def search(service: Service, query: Search, key_name: str = "", count: int = 0) -> Matches:
    merger = PageMerger(query, count or query.limit)
    while request := merger.request:
        merger.add(service.query(request, key_name))
    return merger.result()


def blockers(service: Service, status: Any, key_name: str = "") -> list[tuple[int, str, str, str]]:
    return [
        (item.depth, item.reason, "/".join(item.path), "".join(other.holder for other in item.claims + item.tombstones))
        for item in service.query(ListBlockers(status.claim), key_name).blockers
    ]


# --- searches --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("descending", mostly_deep(mostly_slow([False, True])))
@pytest.mark.parametrize("kind", mostly_slow(SORT_ORDERS))
def test_small_slices_and_pages_add_up_to_the_full_listing(
    kind: str, monkeypatch: pytest.MonkeyPatch, *, descending: bool
) -> None:
    service, rng = Service(), Random(1)
    for index in range(30):
        service.advance(rng.choice((0, 1)))
        units = Resource((f"pool {rng.randrange(8)}",), Mode.COUNT, rng.randint(1, 3), 4)
        service.acquire(rng.choice("abc"), rng.choice((units, f"x/{rng.randrange(5)}")), ttl_ms=rng.choice((0, 9_000)))
        if index % 4 == 0:
            service.session()
            service.execute(service.admin, CreateSemaphore(f"n{index}", ("s",), 1 + index % 3, b""))
    queries = [Search(kind, sort, descending) for sort in SORT_ORDERS[kind]]
    expected = [search(service, query).rows for query in queries]
    kinds = (kind, "ephemeral_semaphores") if kind == "semaphores" else (kind,)
    for query, rows in zip(queries, expected, strict=True):
        parts = [service.query(replace(query, kind=one)).rows for one in kinds]
        assert sum(map(len, parts)) == len(rows)
        assert all(list(part) == [row for row in rows if row in part] for part in parts)
    for name, value in {"CLAIMS_SEARCH_MAX": 7, "LIST_SEARCH_MAX": 3, "PAGE_BYTES": 10}.items():
        monkeypatch.setattr(limits, name, value)
    for query, rows in zip(queries, expected, strict=True):
        assert len(rows) > 3
        assert list(rows) == sorted(rows, key=get_key_function(query), reverse=descending)
        matches = search(service, replace(query, limit=4))
        found = matches.rows
        while matches.last is not None:
            matches = search(service, replace(query, limit=4, after=(matches.last,)))
            found += matches.rows
        assert (found, matches.total) == (list(rows), len(rows))
        for count in () if is_in_scan_order(query) else (len(rows) - 1, len(rows), len(rows) + 1):
            matches = search(service, query, count=count)
            assert (matches.rows, matches.total) == (list(rows[:count]), len(rows))
            assert (matches.last is not None) == (count < len(rows))


@pytest.mark.parametrize("change", ["larger slices", "smaller slices", "releases"])
def test_a_sorted_listing_misses_nothing_if_its_slices_move(change: str, monkeypatch: pytest.MonkeyPatch) -> None:
    service = Service()
    names = Random(1).sample(range(100, 160), 60)
    leases = {name: service.acquire("anna", str(name)) for name in names}
    for name, value in {"CLAIMS_SEARCH_MAX": 20, "LIST_PAGE_MAX": 3, "STALE_ENTRIES_MIN": -60}.items():
        monkeypatch.setattr(limits, name, value)
    merger = PageMerger(Search("claims", "name"), 100)
    for _ in range(3):
        merger.add(service.query(merger.request))
    if change == "releases":
        for name in [name for name in names[:30] if name > 140]:
            service.execute(service.admin, Release(leases.pop(name).token))
        service.state.claims.prune()
    else:
        monkeypatch.setattr(limits, "CLAIMS_SEARCH_MAX", 33 if change == "larger slices" else 7)
    while request := merger.request:
        merger.add(service.query(request))
    assert [int(row.path[0]) for row in merger.result().rows] == sorted(leases)


def test_slices_grow_while_a_page_in_claim_order_is_not_full(monkeypatch: pytest.MonkeyPatch) -> None:
    service = Service()
    for index in range(100):
        service.acquire("anna", f"x/{index}")
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 2)
    query = Search("claims", "claim", after=(SortKey(0, (), 0),), limit=2)
    pages = [service.query(query)]
    while pages[-1].cursor:
        pages.append(service.query(replace(query, cursor=pages[-1].cursor)))
    assert [page.total for page in pages] == [4, 8, 24, 64]
    counting = service.query(replace(query, before=pages[0].keys[-1:], cursor=pages[0].cursor))
    assert (counting.total, counting.cursor) == (96, 0)


def test_only_the_matches_are_checked_for_bookkeeping(monkeypatch: pytest.MonkeyPatch) -> None:
    service, checked = Service(), []
    for name in "abca":
        service.acquire("anna", name)

    def shows_claim(*arguments: object) -> bool:
        checked.append(arguments)
        return True

    monkeypatch.setattr(Listing, "shows_claim", shows_claim)
    assert service.query(Search("claims", "claim", state="waiting", users_only=True)).total == len(checked) == 1


def test_queues_count_waiters_but_not_observers() -> None:
    service = Service()
    for resources in (("x", "y"), ("x", "y"), ("x",), (Resource(("x",), Mode.OBSERVE),)):
        service.advance(1)
        service.acquire("anna", *resources)
    matches = search(service, Search("queues", "waiting", descending=True))
    assert [(queue.path, queue.waiting, queue.since_ms) for queue in matches.rows] == [(("x",), 2, 2), (("y",), 1, 2)]
    assert matches.waiting == 2


def test_rows_and_totals_include_only_what_a_key_may_see() -> None:
    service = Service()
    service.execute(service.admin, CreateSemaphore("n", ("secret", "pool"), 1, b""))
    for path in [("a", "b", "c"), ("secret", "x")] * 2:
        service.acquire("anna", Resource(path, Mode.COUNT, 1, 1))
    totals = {"claims": 2, "queues": 1, "semaphores": 1, "ephemeral_semaphores": 1}
    for kind, (sort, *_) in SORT_ORDERS.items():
        assert is_refused(service.query(Search(kind, sort), "eve"))
        if kind in ("sessions", "namespaces"):  # they need a right on a whole namespace
            assert is_refused(service.query(Search(kind, sort), "ann"))
            continue
        everything, anns = [search(service, Search(kind, sort), name) for name in ("", "ann")]
        assert everything.total > anns.total == len(anns.rows) == totals.get(kind, 0)
        assert "secret" not in repr(anns)


def test_a_semaphore_that_was_shrunk_far_below_its_use_can_be_sorted_by_fill() -> None:
    service = Service()
    service.execute(service.admin, CreateSemaphore("n", ("pool",), limits.SEMAPHORE_LIMIT_MAX, b""))
    service.acquire("anna", Resource(("pool",), Mode.COUNT, limits.SEMAPHORE_LIMIT_MAX))
    service.execute(service.admin, ResizeSemaphore("n", ("pool",), 1))
    assert search(service, Search("semaphores", "fill")).total == 1


@pytest.mark.parametrize(
    ("query", "key_name"),
    [(Search("queues", "name"), ""), (Search("claims", "claim", text="a"), ""), (Search("claims", "claim"), "ann")],
)
def test_a_slice_is_limited_by_its_paths(query: Search, key_name: str, monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    service = Service()
    service.acquire("anna", "a")
    for claim in range(8):
        service.acquire("ben", *[f"a/b/{claim}-{index}" for index in range(10)])
    expected = search(service, query, key_name)
    for name in ("CLAIMS_SEARCH_MAX", "LIST_SEARCH_MAX"):
        monkeypatch.setattr(limits, name, 20)
    assert 0 < service.query(query, key_name).cursor <= 4
    assert search(service, query, key_name) == expected


def test_queues_and_single_sessions_are_found_without_scanning_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    service = Service()
    for index in range(20):
        service.acquire("anna", str(index))
    session = [service.session() for _ in range(20)][10]
    service.execute(session, Claim("n", (Resource(("7",)),), "ben", b"", 0, FOREVER, detached=False))
    for name in ("CLAIMS_SEARCH_MAX", "LIST_SEARCH_MAX"):
        monkeypatch.setattr(limits, name, 5)
    for kind, (sort, *_) in SORT_ORDERS.items():
        if kind in ("queues", "claims", "sessions"):
            page = service.query(Search(kind, sort, session=session))
            assert (page.total, page.cursor) == (1, 0)


def test_released_clients_see_a_description_without_its_label() -> None:
    service, labelled = Service(), add_label("nightly", "cron", "web-1")
    service.execute(0, OpenSession(b"k" * limits.SESSION_KEY_BYTES, 10_000, labelled, "n"))
    assert service.query(ListRecords("sessions", "", 0, 99)).records[-1].description == "nightly"
    assert service.query(Search("sessions", "session")).rows[-1].description == labelled


@pytest.mark.parametrize("holder", ["cron", "a [holder=b", "a host=b]"])
@pytest.mark.parametrize("description", ["", " ", "job [holder=a", "d" * limits.DESCRIPTION_BYTES_MAX])
def test_a_label_leaves_the_description_intact(description: str, holder: str) -> None:
    labelled = add_label(description, holder, "web-1")
    assert len(labelled) <= limits.DESCRIPTION_BYTES_MAX
    assert split_label(labelled).description == description


# --- blockers --------------------------------------------------------------------------------------------------------


def test_the_chain_leads_through_earlier_waiters_to_the_holder() -> None:
    service = Service()
    holder = service.acquire("anna", "db")
    service.acquire("ben", "db/users", "cache")
    assert blockers(service, service.acquire("carl", "cache/1")) == [
        (0, "queued", "cache", "ben"),
        (1, "held", "db", "anna"),
    ]
    assert blockers(service, holder) == []
    assert service.query(ListBlockers(99)) == NotHeld()


def test_a_compatible_holder_is_not_a_blocker() -> None:
    service, read = Service(), Resource(("x",), Mode.READ)
    service.acquire("anna", read)
    service.acquire("ben", "x")
    assert blockers(service, service.acquire("carl", read)) == [(0, "queued", "x", "ben"), (1, "held", "x", "anna")]
    assert blockers(service, service.acquire("dora", Resource(("x",), Mode.OBSERVE))) == [(0, "held", "x", "anna")]


def test_a_full_semaphore_reports_its_fill_level() -> None:
    service = Service()
    _, waiter = [service.acquire(holder, Resource(("pool",), Mode.COUNT, 3, 5)) for holder in ("anna", "ben")]
    (blocker,) = service.query(ListBlockers(waiter.claim)).blockers
    assert (blocker.reason, blocker.units, blocker.limit) == ("capacity", 3, 5)


def test_a_lock_delay_on_an_ancestor_is_a_blocker() -> None:
    service = Service()
    service.execute(service.admin, CreateNamespace("n", NamespaceConfig(lock_delay_ms=5_000)))
    service.execute(service.admin, Break(service.acquire("anna", "db").token, "stuck"))
    assert blockers(service, service.acquire("ben", "db/users")) == [(0, "lock_delay", "db", "anna")]


def test_a_long_queue_is_cut_off_after_the_holder(monkeypatch: pytest.MonkeyPatch) -> None:
    service = Service()
    *_, last = [service.acquire(f"worker {index}", "x") for index in range(20)]
    assert service.query(ListBlockers(last.claim)).complete
    for limit in ("BLOCKERS_MAX", "LIST_SEARCH_MAX"):
        with monkeypatch.context() as patch:
            patch.setattr(limits, limit, 5)
            assert not service.query(ListBlockers(last.claim)).complete
            assert blockers(service, last)[0] == (0, "held", "x", "worker 0")


def test_a_key_learns_only_that_something_hidden_is_in_the_way() -> None:
    service = Service()
    secret, _ = [service.acquire("anna", Resource(("a",), Mode.READ)) for _ in range(2)]
    assert blockers(service, service.acquire("ben", "a/b"), "ann") == [(0, "hidden", "", "")]
    assert service.query(ListBlockers(secret.claim), "ann") == NotHeld()


def test_a_key_does_not_learn_the_fill_level_of_a_hidden_semaphore() -> None:
    service, units = Service(), Resource(("secret",), Mode.COUNT, 3)
    service.execute(service.admin, CreateSemaphore("n", ("secret",), 5, b""))
    _, waiter = [service.acquire(holder, f"a/b/{holder}", units) for holder in ("anna", "ben")]
    (blocker,) = service.query(ListBlockers(waiter.claim), "ann").blockers
    assert (blocker.reason, blocker.units, blocker.limit) == ("held", 0, 0)


@pytest.mark.slow
def test_every_waiter_in_random_histories_is_blocked_by_a_holder_or_a_lock_delay() -> None:
    explained = 0
    for seed in range(8):
        state = StateMachine()
        for entry in HistoryGenerator(seed, versions.LATEST).generate(120):
            state.apply(state.applied_upto + 1, entry)
            for claim in () if state.header.grant_from else state.claims.records():  # or the next batch grants it
                result: Any = state.queries.evaluate(ListBlockers(claim.claim))
                assert any(item.reason != "queued" for item in result.blockers) == (not claim.token), claim
                explained += not claim.token
    assert explained > 100
