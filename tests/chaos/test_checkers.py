"""Each checker accepts small valid histories, and finds exactly one violation in each invalid one."""

from collections.abc import Callable
from pathlib import Path

import pytest

from lessor.client.states import Loss
from lessor.testing.chaos.checkers import feed, leases, marks, shards, suite, writes
from lessor.testing.chaos.checkers.verdict import Checker
from lessor.testing.chaos.history import (
    OK,
    READ,
    REFUSED,
    UNITS,
    UNKNOWN,
    Acquire,
    ClaimedResource,
    FaultsHealed,
    FeedEnd,
    FeedEvent,
    FeedGap,
    HandlerBegan,
    HandlerEnded,
    HeldInterval,
    LeaseLoss,
    NodeState,
    OnceCall,
    Permit,
    ProcessExit,
    Record,
    Recorder,
    RegisterRead,
    RegisterWrite,
    Release,
    Renew,
    ReportedDeath,
    ShardCensus,
    StoreRow,
    StoreWrite,
    read_history,
)

from ..support.platforms import needs_linux
from ..support.tiers import mostly_slow

DOOR = ClaimedResource(("run", "door"))
POOL = ClaimedResource(("run", "pool"), UNITS, 1, 1)


def got(client: str, token: int, at: float, *wanted: ClaimedResource, ttl: float = 5.0) -> Acquire:
    """Return the record of a lease that was requested at time `at` and granted 0.1 s later."""
    return Acquire(client, wanted or (DOOR,), ttl, at, at + 0.1, OK, token)


def not_granted(client: str, outcome: str, wanted: ClaimedResource = DOOR) -> Acquire:
    return Acquire(client, (wanted,), 5.0, 0.0, 4.0, outcome)


def feed_event(
    revision: int, event: str, token: int, claim: int = 0, observer: str = "o1", holder: str = "a"
) -> FeedEvent:
    return FeedEvent(observer, revision, event, DOOR.path, token, claim or token, holder)


def put(data: str, version: int, at: float, outcome: str = OK, token: int = 1) -> RegisterWrite:
    return RegisterWrite("a", "r", token, data, at, at + 0.1, outcome, version)


def handled(client: str, began: float, ended: float, pause: tuple[float, float] = (0.0, 0.0)) -> HandlerEnded:
    return HandlerEnded(client, "s", int(began), began, ended, *pause)


def saw(data: str, version: int, at: float) -> RegisterRead:
    return RegisterRead("b", "r", at, at + 0.1, version, data)


def ran(client: str, at: float, *, succeeded: bool = True) -> OnceCall:
    return OnceCall(client, DOOR.path, 3.0, 10.0, at, at + 0.2, OK, at + 0.1, succeeded)


def skipped(client: str, at: float) -> OnceCall:
    return OnceCall(client, DOOR.path, 3.0, 10.0, at, at + 0.2, OK)


def permit(called: float, returned: float, outcome: str = OK) -> Permit:
    return Permit("a", DOOR.path, 2, 3, 2.0, called, returned, outcome)


REPEATED = [feed_event(1, "granted", 1), ran("a", 0.0), ran("b", 5.0)]
UNEVEN_FEEDS = [feed_event(1, "marked", 1), feed_event(2, "unmarked", 1), feed_event(1, "marked", 1, observer="o2")]
HANDOVER = [got("a", 1, 0.0), Release("a", 1, 2.0, 2.1, OK), got("b", 2, 0.5), HeldInterval("a", 1, 0.1, 2.0)]
KILLED = [got("holder-1", 1, 0.0), Release("holder-1", 1, 2.0, 2.0, UNKNOWN), ReportedDeath("holder-1", 1)]

GOOD: dict[str, tuple[Checker, list[Record]]] = {
    "one after the other": (leases.check_mutual_exclusion, [*HANDOVER, HeldInterval("b", 2, 2.1, 3.0)]),
    "a shard is handed over": (shards.check_handlers, [handled("a", 1.0, 2.0), handled("b", 2.0, 3.0)]),
    "two shards at once": (shards.check_handlers, [handled("a", 1.0, 3.0), HandlerEnded("b", "t", 2, 2.0, 3.0)]),
    "a paused handler ends late": (shards.check_handlers, [handled("a", 1.0, 6.3, (2.0, 6.0)), handled("b", 5.0, 9.0)]),
    "all shards run again": (shards.check_recovery, [ShardCensus(1.0, ())]),
    "work repeated after a failure, and after its mark": (
        marks.check_once,
        [feed_event(1, "granted", 1), ran("a", 0.0, succeeded=False), ran("b", 1.0), skipped("a", 2.0), ran("a", 11.0)],
    ),
    "work repeated after a loss": (marks.check_once, [*REPEATED, feed_event(2, "expired", 1)]),
    "work repeated after a gap that may hide a loss": (marks.check_once, [*REPEATED, FeedGap("o1", 2, 2)]),
    "a permit after a wait": (marks.check_rate_limits, [permit(0.0, 0.1), permit(0.2, 0.3, REFUSED), permit(0.5, 2.1)]),
    "two readers": (
        leases.check_mutual_exclusion,
        [
            got("a", 1, 0.0, ClaimedResource(("run", "x"), READ)),
            got("b", 2, 0.0, ClaimedResource(("run", "x", "y"), READ)),
            HeldInterval("a", 1, 0.1, 2.0),
            HeldInterval("b", 2, 0.1, 2.0),
        ],
    ),
    "granted after a release": (
        feed.check_mutual_exclusion,
        [*HANDOVER, feed_event(1, "granted", 1), feed_event(2, "released", 1), feed_event(3, "granted", 2)],
    ),
    "release event missed": (
        feed.check_mutual_exclusion,
        [*HANDOVER, feed_event(1, "granted", 1), FeedGap("o1", 2, 2), feed_event(3, "granted", 2)],
    ),
    "lost at its end": (
        leases.check_lease_duration,
        [got("a", 1, 0.0), LeaseLoss("a", 1, "expired", 5.0), got("b", 2, 5.0)],
    ),
    "freed after a kill": (leases.check_lease_duration, [*KILLED, got("b", 2, 2.0)]),
    "given back early": (
        leases.check_lease_duration,
        [got("a", 1, 0.0), Release("a", 1, 1.0, 1.1, OK), got("b", 2, 1.0)],
    ),
    "ended by an operator": (
        leases.check_lease_duration,
        [got("a", 1, 0.0), LeaseLoss("a", 1, Loss.BROKEN.value, 1.5), got("b", 2, 1.0)],
    ),
    "over before its release": (
        leases.check_lease_duration,
        [got("a", 1, 0.0), Release("a", 1, 5.0, 5.1, OK, held=False), got("b", 2, 4.9)],
    ),
    "tokens of simultaneous requests": (leases.check_token_order, [got("a", 2, 0.0), got("b", 1, 0.05)]),
    "in queue order": (
        feed.check_fairness,
        [
            *HANDOVER,
            got("c", 3, 0.6),
            *[feed_event(1, "granted", 1), feed_event(2, "queued", 0, 2), feed_event(3, "queued", 0, 3)],
            *[
                feed_event(4, "released", 1),
                feed_event(5, "granted", 2),
                feed_event(6, "released", 2),
                feed_event(7, "granted", 3),
            ],
        ],
    ),
    "queue event missed": (
        feed.check_fairness,
        [*HANDOVER, got("c", 3, 0.6), FeedGap("o1", 1, 2), feed_event(3, "queued", 0, 3), feed_event(4, "granted", 2)],
    ),
    "a grant whose response was lost": (
        feed.check_at_most_once,
        [got("a", 1, 0.0), not_granted("a", UNKNOWN), feed_event(1, "granted", 1), feed_event(2, "granted", 2)],
    ),
    "granted again since the first grant had expired before the response": (
        feed.check_at_most_once,
        [
            Acquire("a", (DOOR,), 5.0, 0.0, 6.0, OK, 2),
            feed_event(1, "granted", 1),
            feed_event(2, "expired", 1),
            feed_event(3, "granted", 2),
        ],
    ),
    "an old token is refused": (
        writes.check_fenced_store,
        [
            StoreWrite("a", "s", 1, "v1", 0.0, 0.1, OK),
            StoreWrite("b", "s", 2, "v2", 1.0, 1.1, OK),
            StoreWrite("a", "s", 1, "v3", 2.0, 2.1, REFUSED),
            *[StoreRow(1, "s", 1, "v1"), StoreRow(2, "s", 2, "v2")],
        ],
    ),
    "a write without a response is read": (
        writes.check_registers,
        [put("x", 1, 0.0), put("y", 0, 1.0, UNKNOWN), saw("x", 1, 1.05), saw("y", 4, 2.0), put("z", 5, 3.0)],
    ),
    "what was missed is reported": (
        feed.check_completeness,
        [
            feed_event(1, "granted", 1),
            feed_event(2, "released", 1),
            feed_event(2, "released", 1, observer="o2"),
            FeedGap("o2", 1, 1),
        ],
    ),
    "only one observer read past the end": (feed.check_completeness, [*UNEVEN_FEEDS, FeedEnd(1)]),
    "all ended": (
        suite.check_liveness,
        [got("a", 1, 0.0), not_granted("a", UNKNOWN), FaultsHealed(5.0), got("a", 2, 6.0), ProcessExit("a")],
    ),
    "equal nodes": (suite.check_convergence, [NodeState("1", "x"), NodeState("2", "x")]),
}

BAD: dict[str, tuple[Checker, list[Record], str]] = {
    "two clients hold it": (
        leases.check_mutual_exclusion,
        [*HANDOVER, HeldInterval("b", 2, 1.9, 3.0)],
        "a (token 1) and b (token 2) both held door",
    ),
    "freed in the pause before a kill": (leases.check_lease_duration, [*KILLED, got("b", 2, 1.0)], "held by holder-1"),
    "a live client reported": (leases.check_lease_duration, [got("a", 1, 0.0), ReportedDeath("a", 1)], "never killed"),
    "a path and one below it": (
        leases.check_mutual_exclusion,
        [
            got("a", 1, 0.0, ClaimedResource(("run", "x"), READ)),
            got("b", 2, 0.0, ClaimedResource(("run", "x", "y"))),
            HeldInterval("a", 1, 0.1, 2.0),
            HeldInterval("b", 2, 1.0, 2.0),
        ],
        "both held x",
    ),
    "too many units": (
        leases.check_mutual_exclusion,
        [
            got("a", 1, 0.0, POOL),
            got("b", 2, 0.0, POOL),
            HeldInterval("a", 1, 0.1, 2.0),
            HeldInterval("b", 2, 0.1, 2.0),
        ],
        "2 units of pool were held, but the limit is 1",
    ),
    "granted while it is held": (
        feed.check_mutual_exclusion,
        [*HANDOVER, feed_event(1, "granted", 1), feed_event(2, "granted", 2)],
        "door was granted (token 2) while held by token 1",
    ),
    "granted while it is held, after a gap": (
        feed.check_mutual_exclusion,
        [*HANDOVER, FeedGap("o1", 1, 5), feed_event(6, "granted", 1), feed_event(7, "granted", 2)],
        "door was granted (token 2) while held by token 1",
    ),
    "granted while it is held by one who was not notified": (
        feed.check_mutual_exclusion,
        [
            not_granted("a", UNKNOWN),
            got("b", 2, 0.0),
            feed_event(1, "granted", 1),
            feed_event(2, "granted", 2, holder="b"),
        ],
        "door was granted (token 2) while held by token 1",
    ),
    "too many units by tokens": (
        feed.check_mutual_exclusion,
        [got("a", 1, 0.0, POOL), got("b", 2, 0.0, POOL), feed_event(1, "granted", 1), feed_event(2, "granted", 2)],
        "granting token 2 exceeded the limit of 1 on pool",
    ),
    "lost too early": (
        leases.check_lease_duration,
        [got("a", 1, 0.0), Renew("a", 1, 5.0, 2.0, 2.1, OK), LeaseLoss("a", 1, "expired", 6.0)],
        "a lost token 1 (expired) 0.985 s too early",
    ),
    "lost too early, as its release shows": (
        leases.check_lease_duration,
        [got("a", 1, 0.0), Release("a", 1, 0.9, 1.0, OK, held=False)],
        "a lost token 1 (noticed on release) 3.985 s too early",
    ),
    "granted too early": (
        leases.check_lease_duration,
        [got("a", 1, 0.0), got("b", 2, 3.9)],
        "door was granted to b (token 2) 1.000 s before the lease held by a (token 1) expired",
    ),
    "a smaller token": (leases.check_token_order, [got("a", 2, 0.0), got("b", 1, 1.0)], "b got token 1 after a had"),
    "a smaller token for the next in the queue": (
        leases.check_token_order,
        [
            got("a", 2, 0.0),
            got("b", 1, 0.0),
            feed_event(1, "granted", 2),
            feed_event(2, "released", 2),
            feed_event(3, "granted", 1),
        ],
        "token 1 was granted after token 2",
    ),
    "the same token": (leases.check_token_order, [got("a", 2, 0.0), got("b", 2, 0.0)], "a and b both got token 2"),
    "overtaken": (
        feed.check_fairness,
        [
            *HANDOVER,
            got("c", 3, 0.6),
            *[feed_event(1, "granted", 1), feed_event(2, "queued", 0, 2), feed_event(3, "queued", 0, 3)],
            *[
                feed_event(4, "released", 1),
                feed_event(5, "granted", 3),
                feed_event(6, "released", 3),
                feed_event(7, "granted", 2),
            ],
        ],
        "claim 3 of a overtook claim 2 for door",
    ),
    "overtaken until it gave up": (
        feed.check_fairness,
        [
            *[*HANDOVER, not_granted("c", REFUSED)],
            *[
                feed_event(1, "granted", 1),
                feed_event(2, "queued", 0, 2, holder="c"),
                feed_event(3, "queued", 0, 3, holder="b"),
            ],
            *[
                feed_event(4, "released", 1),
                feed_event(5, "granted", 2, 3, holder="b"),
                feed_event(6, "timed_out", 0, 2, holder="c"),
            ],
        ],
        "claim 3 of b overtook claim 2 for door",
    ),
    "granted twice": (
        feed.check_at_most_once,
        [
            *[got("a", 1, 0.0), not_granted("b", UNKNOWN), not_granted("a", UNKNOWN, POOL)],
            *[feed_event(1, "granted", 1), feed_event(2, "granted", 2)],
        ],
        "a was granted door more often than requested (1 extra)",
    ),
    "written twice": (
        feed.check_at_most_once,
        [RegisterWrite("a", "door", 1, "x", 1.0, 1.1, OK, 2), feed_event(2, "written", 1), feed_event(3, "written", 1)],
        "register door was written more often (2) than requested (1)",
    ),
    "an old token is accepted": (
        writes.check_fenced_store,
        [
            StoreWrite("b", "s", 2, "v2", 1.0, 1.1, OK),
            StoreWrite("a", "s", 1, "v3", 2.0, 2.1, OK),
            *[StoreRow(1, "s", 2, "v2"), StoreRow(2, "s", 1, "v3")],
        ],
        "s accepted a write with token 1 after one with token 2",
    ),
    "the newest token is refused": (
        writes.check_fenced_store,
        [
            StoreWrite("a", "s", 2, "v2", 1.0, 1.1, OK),
            StoreWrite("a", "s", 2, "v3", 2.0, 2.1, REFUSED),
            StoreRow(1, "s", 2, "v2"),
        ],
        "s rejected a write with token 2 without having seen a newer one",
    ),
    "a write is lost": (
        writes.check_fenced_store,
        [StoreWrite("b", "s", 2, "v2", 1.0, 1.1, OK)],
        "b got 'ok' for v2, but it is in the store 0 times",
    ),
    "an old version is read": (
        writes.check_registers,
        [put("x", 1, 0.0), put("y", 2, 1.0), saw("x", 1, 2.0)],
        "b read version 1 of r after a wrote version 2",
    ),
    "a refused write is read": (
        writes.check_registers,
        [put("x", 0, 0.0, REFUSED), saw("x", 1, 1.0)],
        "b read 'x' as version 1 of r, but no such write exists",
    ),
    "a write without a response takes effect twice": (
        writes.check_registers,
        [put("x", 0, 0.0, UNKNOWN), saw("x", 1, 1.0), put("y", 2, 2.0), saw("x", 3, 3.0)],
        "b read 'x' as version 3 of r, but no such write exists",
    ),
    "a register accepts an old token": (
        writes.check_registers,
        [put("x", 1, 0.0, token=2), put("y", 2, 1.0, token=1)],
        "r accepted a write with token 1 after one with token 2",
    ),
    "a register accepts a token after its release": (
        writes.check_registers,
        [Release("a", 1, 0.0, 0.1, OK), put("x", 1, 1.0)],
        "r accepted a write with token 1 after its release",
    ),
    "an event is missing": (
        feed.check_completeness,
        [feed_event(1, "granted", 1), feed_event(2, "released", 1), feed_event(2, "released", 1, observer="o2")],
        "o2 never received revision 1 (granted)",
    ),
    "the last event is missing": (feed.check_completeness, [*UNEVEN_FEEDS, FeedEnd(2)], "o2 never received revision 2"),
    "the last event is missing, and no end was recorded": (
        feed.check_completeness,
        UNEVEN_FEEDS,
        "o2 never received revision 2",
    ),
    "an event is skipped after the end": (
        feed.check_completeness,
        [*UNEVEN_FEEDS, FeedEnd(1), feed_event(3, "unmarked", 2, observer="o2")],
        "o2 never received revision 2",
    ),
    "an event comes twice": (
        feed.check_completeness,
        [feed_event(1, "granted", 1), feed_event(1, "granted", 1)],
        "o1 received revision 1 after 1",
    ),
    "an observer got no events": (
        feed.check_completeness,
        [feed_event(1, "granted", 1), ProcessExit("observer-1")],
        "observer-1 never received revision 1 (granted)",
    ),
    "a write without an event": (
        feed.check_completeness,
        [feed_event(1, "granted", 1), put("x", 2, 0.0)],
        "no observer received revision 2, a write to r",
    ),
    "a grant without an event": (
        feed.check_completeness,
        [feed_event(1, "granted", 1), got("a", 2, 0.0)],
        "no observer received the grant of token 2 to a",
    ),
    "finished work repeated": (marks.check_once, REPEATED, "b repeated door, which a had done"),
    "failed work skipped": (marks.check_once, [ran("a", 0.0, succeeded=False), skipped("b", 1.0)], "b skipped door"),
    "too many permits": (marks.check_rate_limits, [permit(0.0, 0.1), permit(1.8, 1.9)], "door gave 4 units in 2 s"),
    "two handlers of a shard": (
        shards.check_handlers,
        [handled("a", 1.0, 2.1), handled("b", 2.0, 3.0)],
        "a (token 1) and b (token 2) both ran shard s",
    ),
    "two handlers before a pause": (
        shards.check_handlers,
        [handled("a", 1.0, 6.3, (3.0, 6.0)), handled("b", 2.0, 9.0)],
        "both ran shard s",
    ),
    "two handlers long after a pause": (
        shards.check_handlers,
        [handled("a", 1.0, 20.0, (2.0, 6.0)), handled("b", 5.0, 30.0)],
        "both ran shard s",
    ),
    "two handlers, of which the second is paused": (
        shards.check_handlers,
        [handled("a", 1.0, 4.0), handled("b", 2.0, 6.3, (3.0, 6.0))],
        "both ran shard s",
    ),
    "a shard released under its handler": (
        shards.check_handlers,
        [HandlerEnded("a", "s", 1, 1.0, 2.0, was_released=True)],
        "a released shard s (token 1) before its handler had ended",
    ),
    "a shard stays idle": (shards.check_recovery, [ShardCensus(1.0, ("s",))], "shard s was not running"),
    "no answer": (suite.check_liveness, [ProcessExit("a", "it has not ended")], "a: it has not ended"),
    "no lease after the last fault": (
        suite.check_liveness,
        [got("a", 1, 0.0), FaultsHealed(1.0), ProcessExit("a")],
        "a got no lease after all faults were healed",
    ),
    "a free name is not granted after the last fault": (
        suite.check_liveness,
        [FaultsHealed(1.0), got("a", 1, 2.0), Acquire("a", (POOL,), 5.0, 2.0, 17.0, REFUSED), ProcessExit("a")],
        "a failed to acquire pool after all faults were healed",
    ),
    "unequal nodes": (
        suite.check_convergence,
        [NodeState("1", "x"), NodeState("2", "y")],
        "node 2 has a different state from node 1",
    ),
}


@pytest.mark.parametrize("name", GOOD)
def test_a_good_history_passes(name: str) -> None:
    check, history = GOOD[name]
    verdict = check(history)
    assert verdict.passed, verdict.violations
    assert verdict.checked


@pytest.mark.parametrize("name", mostly_slow(BAD))
def test_a_violation_is_found(name: str) -> None:
    check, history, expected = BAD[name]
    found = [violation.message for violation in check(history).violations]
    assert len(found) == 1, found
    assert expected in found[0]


def test_every_checker_has_a_violation_above() -> None:
    tested: set[Callable[..., object]] = {check for check, _, _ in BAD.values()}
    assert tested == set(suite.CHECKERS)


def test_a_shard_is_idle_unless_a_handler_has_begun_and_not_ended() -> None:
    history: list[Record] = [HandlerBegan("x", shard, 1, 1.0) for shard in "abcde"]
    history += [HandlerEnded("x", shard, 1, 1.0, 2.0) for shard in "ab"]
    history.append(HandlerBegan("x", "a", 1, 3.0))  # under the same lease, which has recovered
    assert shards.find_idle_shards(history) == ("b", "f")


def test_a_history_is_read_back_as_written(tmp_path: Path) -> None:
    written = [record for _, history in GOOD.values() for record in history]
    recorder = Recorder(tmp_path / "history.jsonl")
    for record in written:
        recorder.add(record)
    recorder.close()
    with (tmp_path / "history.jsonl").open("a", encoding="utf-8") as file:
        file.write('{"kind": "Ended", "pro')  # truncated, as if the process had been killed
    assert read_history([tmp_path / "history.jsonl"]) == written


@needs_linux("/dev/full")
def test_a_history_that_cannot_be_written_is_named() -> None:
    recorder = Recorder(Path("/dev/full"))
    for write in (lambda: recorder.add(ProcessExit("a")), recorder.close):
        with pytest.raises(OSError, match="/dev/full"):
            write()


@pytest.mark.parametrize(("gap", "token", "is_fair"), [(0.6, 9, True), (0.2, 9, False), (0.6, 4, False)])
def test_a_waiter_may_be_overtaken_only_while_its_client_is_silent(gap, token, is_fair):
    probe = ClaimedResource(("run-probe", "c"))
    history = [got("c", 3, 0.0, probe), got("c", token, gap, probe), not_granted("c", REFUSED), got("b", 5, 0.0)]
    history += [feed_event(1, "queued", 0, 2, holder="c"), feed_event(2, "granted", 5, holder="b")]
    assert (not feed.check_fairness(history).violations) == is_fair


@pytest.mark.parametrize(("first_probe_at", "token", "is_fair"), [(0.6, 9, True), (0.2, 9, False), (0.6, 4, False)])
def test_a_client_can_be_unresponsive_before_its_first_probe(first_probe_at, token, is_fair):
    history = [got("c", token, first_probe_at, ClaimedResource(("run-probe", "c"))), not_granted("c", REFUSED)]
    history += [got("b", 5, 0.0), feed_event(1, "queued", 0, 2, holder="c"), feed_event(2, "granted", 5, holder="b")]
    assert (not feed.check_fairness(history).violations) == is_fair
