"""Describing a name whose claims do not fit in one response: the client's steps against a state machine."""

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from lessor.client import operations
from lessor.client.clock import Anchor
from lessor.core import limits
from lessor.core.state.commands.access import all_visible
from lessor.core.state.machine import StateMachine
from lessor.core.state.tables import queues
from lessor.core.wire import versions
from lessor.core.wire.commands import FOREVER, Claim, ClaimAny, Describe, ListOverlapping, ReadClaims, Release
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimNumbers

from ....support.model.history_generator import HistoryGenerator
from ....support.model.lease_model_marks import MarkHistoryGenerator
from ....support.tiers import mostly_deep, mostly_slow
from ...support.access import is_refused
from ...support.timelines import Service


def run(function: Any, query: Any, path: tuple[str, ...]) -> tuple[Any, list[str]]:
    """Return the outcome of a client's steps, and the kinds of its requests."""
    steps = function("n", path, SimpleNamespace(anchor=Anchor()))
    sent = [next(steps)]
    try:
        while True:
            sent.append(steps.send(query(sent[-1])))
    except StopIteration as stop:
        return stop.value, [type(operation).__name__ for operation in sent]


def reader(*path: str) -> Resource:
    return Resource(path, Mode.READ)


def can_see_x(namespace: str, path: tuple[str, ...]) -> bool:
    return path[:1] == ("x",)


@pytest.mark.parametrize("seed", mostly_deep(mostly_slow(range(3))))
@pytest.mark.parametrize("cls", [HistoryGenerator, MarkHistoryGenerator])
def test_small_pages_add_up_to_one_large_description(cls: Any, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    state, paged = StateMachine(), 0
    for entry in cls(seed, versions.LATEST).generate(200):
        state.apply(state.applied_upto + 1, entry)
        for path in ((), ("x",), ("x", "1"), ("y",), ("y", "1", "missing")):
            for can_see in (all_visible, can_see_x):

                def query(operation: Any, can_see: Any = can_see) -> Any:
                    return state.queries.evaluate(operation, can_see)

                expected = query(Describe("n", path)).claims
                with monkeypatch.context() as patch:
                    patch.setattr(limits, "LIST_PAGE_MAX", 2)
                    patch.setattr(limits, "CLAIMS_SEARCH_MAX", 2)
                    patch.setattr(limits, "PAGE_BYTES_FOR_CLIENTS", 1 + seed % 2 * 1_000)
                    patch.setattr(queues, "_PATHS_PER_BATCH", 1)
                    views, sent = run(operations.list_claims_on, query, path)
                    excerpt, _ = run(operations.excerpt_path, query, path)
                found = query(ListOverlapping("n", path, 0, 1_000))  # in bulk, if the path is isolated
                assert (found.held, found.waiting) == (excerpt.held, excerpt.waiting)
                assert sorted(view.claim for view in views) == sorted(info.claim for info in expected)
                held = len([info for info in expected if info.token])
                assert (excerpt.held, excerpt.waiting) == (held, len(expected) - held)
                paged += "ReadClaims" in sent
    assert paged


def test_the_queue_keeps_its_order_across_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    service = Service()
    above, below = service.acquire("above", reader("x")), service.acquire("below", reader("x", "1", "a"))
    holders = [service.acquire("holder", reader("x", "1")) for _ in range(5)]
    service.acquire("unrelated", "y")
    waiters = [service.acquire("waiter", "x/1") for _ in range(5)]
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 3)
    views, sent = run(operations.list_claims_on, service.query, ("x", "1"))
    assert [view.claim for view in views] == [status.claim for status in (*holders, *waiters, above, below)]
    assert set(sent[1:]) == {"ListOverlapping", "ReadClaims"}
    excerpt, sent = run(operations.excerpt_path, service.query, ("x", "1"))
    assert (excerpt.held, excerpt.waiting) == (7, 5)
    assert [view.claim for view in excerpt.description.leases if view.waiting][:3] == [w.claim for w in waiters[:3]]
    assert "ListOverlapping" in sent


def test_a_waiter_of_a_large_pool_is_found_by_its_last_name(monkeypatch: pytest.MonkeyPatch) -> None:
    service = Service()
    service.acquire("anna", "x")
    pool = tuple(Resource(("x", str(number))) for number in range(100, 140))
    waiters = [service.execute(service.admin, ClaimAny("n", pool, "bob", b"", 0, FOREVER, False)) for _ in range(4)]
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 2)
    views, _ = run(operations.list_claims_on, service.query, pool[-1].path)
    assert [view.claim for view in views if view.waiting] == [status.claim for status in waiters]


def test_unrelated_claims_add_no_work(monkeypatch: pytest.MonkeyPatch) -> None:
    service = Service()
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 5)

    def measure() -> list[int]:
        work = []

        def query(operation: Any) -> Any:
            for spent, result in service.state.queries.run(operation):
                work.append(spent)
                if result is not None:
                    return result
            raise AssertionError

        assert len(run(operations.list_claims_on, query, ("x", "party"))[0]) == 12
        return work

    for _ in range(12):
        service.acquire("member", reader("x", "party"))
    alone = measure()
    for number in range(100):
        service.acquire("other", f"x/{number % 70}")
    assert measure() == alone


def test_a_crowd_on_one_path_is_counted_in_bulk() -> None:
    service = Service()
    holders = [service.acquire("member", reader("x")).claim for _ in range(200)]
    waiters = [service.acquire("candidate", "x").claim for _ in range(200)]
    *_, (_, found) = slices = list(service.state.queries.run(ListOverlapping("n", ("x",), holders[49], 1)))
    assert found == ClaimNumbers((holders[50],), (waiters[0],), 150, 200, holders[50])
    assert sum(work for work, _ in slices) < 100


def test_a_holder_that_ends_between_two_requests_does_not_hide_its_successor() -> None:
    service = Service()
    first, second = service.acquire("anna", "x"), service.acquire("bob", "x")

    def query(operation: Any) -> Any:
        if isinstance(operation, ReadClaims):
            service.execute(service.admin, Release(first.token))
        return service.query(operation)

    assert [view.claim for view in run(operations.list_first_holders, query, ("x",))[0]] == [second.claim]


def test_a_scan_yields_often_and_misses_no_claim_that_lasts(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    service, rng = Service(), Random(1)
    leases = [service.acquire("anna", f"x/{number % 7}/{number}") for number in range(60)]
    waiters = [service.acquire("bob", f"x/{number % 7}/{number}") for number in range(0, 60, 2)]
    ending = rng.sample(leases, 30)
    lasting = {status.claim for status in (*leases, *waiters)} - {status.claim for status in ending}
    monkeypatch.setattr(queues, "_PATHS_PER_BATCH", 4)
    monkeypatch.setattr(limits, "QUERY_WORK_PER_TURN", 4)
    for work, result in service.state.queries.run(ListOverlapping("n", ("x",), 0, 1_000)):
        if result is None:
            assert work < 10
            service.execute(service.admin, Release(ending.pop().token if ending else 1))
            service.acquire("carl", f"x/{rng.randrange(1_000, 2_000)}")
        else:
            numbers = [*result.holders, *result.waiters]  # type: ignore[union-attr]
            break
    assert len(numbers) == len(set(numbers))
    assert lasting <= set(numbers)
    assert not ending


def test_a_key_sees_and_counts_only_what_describe_shows_it() -> None:
    service = Service()
    hidden = [service.acquire("secret", reader("a")), service.acquire("secret", reader("secret"))]
    hidden.append(service.execute(service.admin, Claim("m", (reader("a", "b"),), "secret", b"", 0, 0, False)))
    own = service.acquire("anna", reader("a", "b", "c"))
    hidden.append(service.acquire("secret", "a"))
    found = service.query(ListOverlapping("n", ("a", "b"), 0, 10), "ann")
    assert (found.holders, found.waiters, found.held, found.waiting) == ((own.claim,), (), 1, 0)
    guessed = tuple(status.claim for status in (*hidden, own))
    page = service.query(ReadClaims("n", ("a", "b"), guessed), "ann")
    assert page.claims == service.query(Describe("n", ("a", "b")), "ann").claims
    assert [info.claim for info in page.claims] == [own.claim]
    for operation in (ListOverlapping("n", ("a",), 0, 10), ReadClaims("n", ("a",), guessed)):
        assert is_refused(service.query(operation, "ann"))
