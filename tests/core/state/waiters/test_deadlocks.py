"""Deadlock detection among claims acquired one at a time: only the claim that would close the cycle is refused."""

from random import Random
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.waiters.deadlocks import cycles as wait_cycles
from lessor.core.state.waiters.deadlocks import detector as deadlocks
from lessor.core.wire import versions
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import FOREVER, Adopt, Cancel, Claim, ClaimAny
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimPhase, ClaimStatus, DeadlockDetected

from ....support.leases import StateDriver, check_consistent
from ....support.seeds import derive_seed
from ....support.tiers import mostly_deep, mostly_slow


class Tasks:
    """Sessions whose tasks (`chain`) acquire one name after another and wait indefinitely."""

    def __init__(self, count: int) -> None:
        self.leases = StateDriver()
        self.sessions = [self.leases.session(timeout_ms=600_000) for _ in range(count)]

    def acquire(self, index: int, *resources: Any, chain: int = 1, ttl_ms: int = 0, wait_ms: int = FOREVER) -> Any:
        wanted = tuple(resource if isinstance(resource, Resource) else Resource((resource,)) for resource in resources)
        request = Claim("n", wanted, f"flow {index}", b"", ttl_ms, wait_ms, False, 0, chain)
        response = self.leases.execute(self.sessions[index], request)
        check_consistent(self.leases.state)
        return response


def phase(response: Any) -> ClaimPhase:
    assert isinstance(response, ClaimStatus)
    return ClaimPhase(response.phase)


def cycle_links(response: Any) -> list[tuple[str, str]]:
    assert isinstance(response, DeadlockDetected)
    return [(link.holder, link.path[0]) for link in response.cycle]


@pytest.mark.parametrize("ttl_ms", [0, 5000])
@pytest.mark.parametrize("wait_ms", [FOREVER, 5000])
def test_a_two_party_deadlock_is_reported_and_the_new_claim_is_not_queued(ttl_ms: int, wait_ms: int) -> None:
    tasks = Tasks(2)
    tasks.acquire(0, "a", ttl_ms=ttl_ms)
    tasks.acquire(1, "b", ttl_ms=ttl_ms)
    assert phase(tasks.acquire(0, "b", ttl_ms=ttl_ms, wait_ms=wait_ms)) == ClaimPhase.WAITING
    before = tasks.leases.state.header.last_claim
    assert cycle_links(tasks.acquire(1, "a", ttl_ms=ttl_ms, wait_ms=wait_ms)) == [("flow 0", "a"), ("flow 1", "b")]
    assert tasks.leases.state.waiting == 1
    assert tasks.leases.state.header.last_claim == before, "no claim was made"


@pytest.mark.parametrize("size", [3, 4, 10])
def test_a_longer_deadlock_is_reported_in_order(size: int) -> None:
    tasks = Tasks(size)
    for index in range(size):
        tasks.acquire(index, f"x{index}")
    for index in range(size - 1):
        assert phase(tasks.acquire(index, f"x{index + 1}")) == ClaimPhase.WAITING
    cycle = cycle_links(tasks.acquire(size - 1, "x0"))
    assert cycle == [(f"flow {index}", f"x{index}") for index in range(size)]


def test_a_reader_behind_a_writer_that_waits_for_the_same_reader_is_a_deadlock() -> None:
    tasks = Tasks(2)
    tasks.acquire(0, Resource(("a",), Mode.READ))
    assert phase(tasks.acquire(1, "a")) == ClaimPhase.WAITING
    result = tasks.acquire(0, Resource(("a",), Mode.READ))
    assert isinstance(result, DeadlockDetected), "the writer is ahead of it and waits for its other grant"
    assert ("flow 0", "a") in cycle_links(result)


def test_claiming_again_what_the_task_already_holds_is_a_deadlock() -> None:
    tasks = Tasks(1)
    tasks.acquire(0, "a")
    assert cycle_links(tasks.acquire(0, "a")) == [("flow 0", "a")]
    assert cycle_links(tasks.acquire(0, Resource(()))) == [("flow 0", "a")], "what is above it, too"


def test_a_deadlock_through_paths_and_semaphores_is_found() -> None:
    tasks = Tasks(2)
    tasks.acquire(0, Resource(("a", "b")))
    tasks.acquire(1, Resource(("s",), Mode.COUNT, 2, 3))
    assert phase(tasks.acquire(0, Resource(("s",), Mode.COUNT, 2, 3))) == ClaimPhase.WAITING
    assert cycle_links(tasks.acquire(1, Resource(("a",)))) == [("flow 0", "a"), ("flow 1", "s")]


@pytest.mark.parametrize(("first", "second"), [(0, 1), (1, 0), (0, 0)])
def test_a_task_that_does_not_block_is_in_no_deadlock(first: int, second: int) -> None:
    tasks = Tasks(2)
    tasks.acquire(0, "a", chain=first)
    tasks.acquire(1, "b", chain=second)
    tasks.acquire(0, "b", chain=first)
    assert phase(tasks.acquire(1, "a", chain=second)) == ClaimPhase.WAITING


def test_two_tasks_of_one_session_are_separate() -> None:
    tasks = Tasks(2)
    tasks.acquire(0, "a", chain=1)
    tasks.acquire(1, "b")
    tasks.acquire(0, "b", chain=2)
    assert phase(tasks.acquire(1, "a")) == ClaimPhase.WAITING, "the flow that holds a continues and will release it"


def test_claims_on_several_resources_at_once_cause_no_deadlock() -> None:  # Locktopus
    tasks = Tasks(3)
    for index in (0, 1, 2, 1, 0, 2):
        for names in (("a", "b"), ("b", "c"), ("c", "a")):
            assert isinstance(tasks.acquire(index, *names, chain=index * 10 + len(tasks.leases.log)), ClaimStatus)
    state = tasks.leases.state
    while state.held:
        tasks.leases.release(tasks.sessions[0], next(iter(state.claims.by_token)))
    assert state.waiting == 0, "all were granted"


def test_neither_a_queue_nor_an_attempt_without_waiting_is_a_deadlock() -> None:
    tasks = Tasks(3)
    tasks.acquire(0, "a")
    tasks.acquire(1, "b")
    for index in (1, 2):
        assert phase(tasks.acquire(index, "a")) == ClaimPhase.WAITING
    assert not isinstance(tasks.acquire(0, "b", wait_ms=0), DeadlockDetected), "a non-blocking claim causes no deadlock"


def test_after_a_deadlock_is_resolved_the_same_claim_may_wait() -> None:
    tasks = Tasks(2)
    held = tasks.acquire(0, "a")
    tasks.acquire(1, "b")
    waiting = tasks.acquire(0, "b")
    assert isinstance(tasks.acquire(1, "a"), DeadlockDetected)
    tasks.leases.cancel(tasks.sessions[0], waiting.claim)
    assert phase(tasks.acquire(1, "a")) == ClaimPhase.WAITING
    tasks.leases.release(tasks.sessions[0], held.token)
    assert tasks.leases.pop_notices(tasks.sessions[1])[-1].phase == ClaimPhase.HELD


def test_an_observer_waits_for_grants_and_not_for_waiting_claims() -> None:
    tasks = Tasks(3)
    tasks.acquire(0, "y")
    tasks.acquire(2, "x", chain=0)
    tasks.acquire(1, "x", "y")  # waits for both
    assert phase(tasks.acquire(0, Resource(("x",), Mode.OBSERVE))) == ClaimPhase.WAITING
    assert isinstance(tasks.acquire(0, Resource(("y",), Mode.OBSERVE)), DeadlockDetected), (
        "its own grant never ends this way"
    )


def test_an_adopted_lease_belongs_to_no_task() -> None:
    tasks = Tasks(3)
    held = tasks.acquire(0, "a")
    tasks.leases.execute(tasks.sessions[2], Adopt(held.token))
    tasks.acquire(1, "b")
    assert phase(tasks.acquire(1, "a")) == ClaimPhase.WAITING
    assert phase(tasks.acquire(2, "b")) == ClaimPhase.WAITING, "which of its flows has a is not known"


def test_a_retry_gets_the_same_deadlock_response() -> None:  # P6
    tasks = Tasks(2)
    tasks.acquire(0, "a")
    tasks.acquire(1, "b")
    tasks.acquire(0, "b")
    request = Claim("n", (Resource(("a",)),), "flow 1", b"", 0, FOREVER, False, 0, 1)
    first = tasks.leases.execute(tasks.sessions[1], request, number=500)
    tasks.leases.close(tasks.sessions[0])
    assert tasks.leases.execute(tasks.sessions[1], request, number=500) == first


def test_the_search_for_a_deadlock_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "DEADLOCK_SEARCH_MAX", 10)
    tasks = Tasks(2)
    tasks.acquire(0, "a")
    tasks.acquire(1, "b")
    for _ in range(12):
        tasks.acquire(0, "b", chain=0)
    tasks.acquire(0, "b")
    assert phase(tasks.acquire(1, "a")) == ClaimPhase.WAITING, "too many claims block it; it ends by a timeout"


class CountingDict(dict[int, Any]):
    """A claims table that counts lookups."""

    lookups = 0

    def __getitem__(self, number: int) -> Any:
        self.lookups += 1
        return super().__getitem__(number)

    def get(self, number: int, default: Any = None) -> Any:
        self.lookups += 1
        return super().get(number, default)


@pytest.mark.slow
@pytest.mark.parametrize("waiting", mostly_deep(["in the flow that is in the way", "in the flow that asks"]))
def test_a_task_with_many_claims_is_searched_once_within_the_limit(
    waiting: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "DEADLOCK_SEARCH_MAX", 25)
    tasks = Tasks(3)
    tasks.acquire(2, "q", chain=0)
    for index in range(15 if "way" in waiting else 0):
        tasks.acquire(0, Resource(("p", str(index))))
    for index in range(60):
        tasks.acquire(0, Resource(("q", str(index))))
    tasks.acquire(1, "r")
    requester = 1 if "way" in waiting else 0
    claims = tasks.leases.state.claims
    claims.by_number = CountingDict(claims.by_number)
    request = Claim("n", (Resource(("p" if requester else "q",)),), "flow", b"", 0, FOREVER, False, 0, 1)
    assert phase(tasks.leases.execute(tasks.sessions[requester], request)) == ClaimPhase.WAITING
    assert claims.by_number.lookups <= 2 * 25 + 10, "each claim is examined once as a waiter and once as a blocker"


@pytest.mark.slow
def test_a_deadlock_through_a_task_with_many_blocking_claims_is_found() -> None:
    tasks = Tasks(2)
    for index in range(60):
        tasks.acquire(0, Resource(("p", str(index))))
    tasks.acquire(1, "x")
    tasks.acquire(0, "x")
    assert cycle_links(tasks.acquire(1, "p")) == [("flow 0", "p"), ("flow 1", "x")]


def test_a_very_long_cycle_is_truncated_to_its_tail_and_a_count_of_omitted_links() -> None:  # P10
    size = 12
    tasks = Tasks(size)
    paths = [("p" * 1000, f"x{index}") for index in range(size)]
    for index in range(size):
        tasks.acquire(index, Resource(paths[index]))
    for index in range(size - 1):
        tasks.acquire(index, Resource(paths[index + 1]))
    result = tasks.acquire(size - 1, Resource(paths[0]))
    assert [link.path for link in result.cycle] == paths[-len(result.cycle) :], "up to the requester"
    assert len(result.cycle) + result.omitted == size
    assert limits.DEADLOCK_BYTES_MAX / 2 < len(encode(result)) < limits.DEADLOCK_BYTES_MAX + 100


def test_at_least_one_link_is_reported_however_long_its_path_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DEADLOCK_BYTES_MAX", 1)
    tasks = Tasks(2)
    tasks.acquire(0, "a")
    tasks.acquire(1, "b")
    tasks.acquire(0, "b")
    result = tasks.acquire(1, "a")
    assert (cycle_links(result), result.omitted) == ([("flow 1", "b")], 1)


def run_random_tasks(seed):
    """Return the responses to claims of every kind, from tasks that mostly wait for one at a time."""
    rng, service = Random(seed), StateDriver(version=versions.LATEST)
    session, names, responses = service.session(), [(a, b) for a in "abc" for b in "xyz"], []
    pools = [tuple(map(Resource, sorted(rng.sample(names, 3)))) for _ in range(3)]
    for _ in range(300):
        claims, task = service.state.claims.records(), rng.randrange(10)
        terms = "h", b"", 0, FOREVER, False, 0, task
        if len(claims) > 14 or (any(c.chain == task and not c.token for c in claims) and rng.random() < 0.7):
            operation = Cancel(rng.choice(claims).claim)
        elif rng.random() < 0.4:
            operation = ClaimAny("n", rng.choice(pools), *terms, count=rng.choice((1, 1, 2)))
        else:
            mode = rng.choice((Mode.WRITE, Mode.WRITE, Mode.READ, Mode.OBSERVE))
            paths = rng.sample([*names, ("a",)], 1 if mode == Mode.OBSERVE else rng.choice((1, 1, 2)))
            operation = Claim(rng.choice("nnnm"), tuple(Resource(path, mode) for path in paths), *terms)
        responses.append(service.execute(session, operation))
    return responses


@pytest.mark.parametrize("run", mostly_deep(mostly_slow(range(12)), keep=2))
def test_the_shortcuts_never_change_the_result_of_the_full_search(run, monkeypatch):  # P1
    seed = derive_seed("shortcuts for deadlocks") + run
    if run % 3 == 2:  # so that they often give up
        monkeypatch.setattr(wait_cycles, "BACKWARD_STEPS_MAX", 5)
        monkeypatch.setattr(wait_cycles, "FORWARD_STEPS_MAX", 10)
    with_both = run_random_tasks(seed)
    monkeypatch.setattr(deadlocks, "rule_out_backward", lambda *_: False)
    forward_only = run_random_tasks(seed)
    monkeypatch.setattr(deadlocks.ForwardSearch, "rule_out", lambda _: False)
    expected = run_random_tasks(seed)
    assert DeadlockDetected in map(type, expected)
    assert forward_only == expected
    assert with_both == expected
