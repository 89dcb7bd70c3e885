"""Locktopus semantics for sets of paths, also with a restart or an election after each command."""

import random

import pytest

from lessor.client.resources import read, write
from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.core.wire.commands import Break, Cancel
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimPhase

from ..support.tiers import mostly_slow
from .service import ClaimHandle, Service, User


@pytest.fixture
def dora(service: Service) -> User:
    return service.user("dora")


# --- paths -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("first", "second"),
    mostly_slow(
        [
            (("a",), ("a",)),
            (("a",), ("a", "b")),
            (("a", "b"), ("a",)),
            (("a", "b", "c", "d"), ("a", "b")),
            ((), ("a",)),
            (("a", "b"), ()),
            ((), ()),
        ]
    ),
    ids=lambda path: "/".join(path) or "the root",
)
@pytest.mark.parametrize("modes", mostly_slow(["write write", "write read", "read write", "read read"]))
def test_a_path_and_its_prefix_conflict_unless_both_are_read(
    anna: User, ben: User, first: tuple[str, ...], second: tuple[str, ...], modes: str
) -> None:
    one, two = ({"write": write, "read": read}[mode] for mode in modes.split())
    held = anna.lock(one(*first))
    other = ben.lock(two(*second))
    assert (held.held, other.held) == (True, modes == "read read")
    held.release()
    assert other.held


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (("a",), ("b",)),
        (("a", "b"), ("a", "c")),
        (("a", "b"), ("ab",)),
        (("a", "b"), ("b", "a")),
        (("a", "b", "c"), ("a", "bc")),
        (("a*",), ("ab",)),
    ],
    ids="/".join,
)
def test_siblings_never_conflict_and_segments_are_opaque(
    anna: User, ben: User, first: tuple[str, ...], second: tuple[str, ...]
) -> None:
    assert anna.lock(write(*first)).held
    assert ben.lock(write(*second)).held


def test_the_root_waits_for_everything_and_blocks_everything(anna: User, ben: User, carl: User, dora: User) -> None:
    deep = anna.lock(write("a", "b", "c"))
    other = ben.lock(write("x"))
    root = carl.lock(write())
    behind = dora.lock(write("quite", "another"))
    assert (root.waiting, behind.waiting) == (True, True)
    deep.release()
    assert root.waiting
    other.release()
    assert (root.held, behind.waiting) == (True, True)
    root.release()
    assert behind.held


def test_namespaces_are_isolated_including_their_roots(service: Service) -> None:
    one, two = service.user(namespace="one"), service.user(namespace="two")
    assert one.lock(write()).held
    assert two.lock(write()).held


# --- sets ------------------------------------------------------------------------------------------------------------


def test_partial_write_overlap_is_granted_when_all_paths_are_free(anna: User, ben: User, carl: User) -> None:
    one, two = anna.lock(write("a")), ben.lock(write("b"))
    both = carl.lock(write("a"), write("b"), write("c"))
    one.release()
    assert both.waiting
    two.release()
    assert both.held
    assert [carl.holder(name) for name in "abc"] == ["carl"] * 3


def test_partial_read_overlap_shares_reads_and_waits_for_writes(anna: User, ben: User, carl: User) -> None:
    one = anna.lock(read("a"), write("b"))
    two = ben.lock(read("a"), write("c"))
    assert (one.held, two.held) == (True, True)
    three = carl.lock(read("a"), read("b"))
    assert three.waiting
    one.release()
    assert three.held


def test_a_waiting_set_holds_nothing_but_keeps_its_position_on_every_path(anna: User, ben: User, carl: User) -> None:
    """In Locktopus, some paths may be held while others are awaited; here a set is granted as a whole."""
    one = anna.lock(write("a"))
    both = ben.lock(write("a"), write("b"))
    assert not ben.owners("b")
    behind = carl.lock(write("b"))
    assert behind.waiting, "nobody overtakes"
    one.release()
    assert (both.held, behind.waiting) == (True, True)


def test_sets_claimed_in_opposite_orders_cannot_deadlock(service: Service, anna: User, ben: User) -> None:
    service.in_one_batch((anna, anna.claim("a", "b", wait=-1)), (ben, ben.claim("b", "a", wait=-1)))
    assert (anna.holder("a"), anna.holder("b")) == ("anna", "anna")
    anna.release(anna.owners("a")[0].token)
    assert (anna.holder("a"), anna.holder("b")) == ("ben", "ben")


def test_trying_a_set_takes_all_or_nothing(anna: User, ben: User) -> None:
    anna.lock(write("a"))
    assert ben.try_lock(write("b"), write("a")) is None
    assert not ben.owners("b")


def test_duplicate_paths_cause_no_deadlock(anna: User, ben: User) -> None:
    turn = anna.lock(write("a"), write("a"), read("a"))
    assert turn.held
    turn.release()
    assert ben.lock(read("a"), read("a")).held


def test_a_write_lock_covers_paths_below_it(anna: User, ben: User) -> None:
    turn = anna.lock(write("a"), write("a", "b"), read("a", "c", "d"))
    [info] = anna.owners("a")
    assert info.resources == (Resource(("a",)),)
    turn.release()
    assert ben.lock(write("a", "b")).held, "nothing of what was covered is left"


def test_a_read_lock_does_not_cover_a_write_below_it(anna: User, ben: User, carl: User) -> None:
    turn = anna.lock(read("a"), write("a", "b"))
    assert turn.held
    assert ben.lock(read("a", "c")).held
    below = carl.lock(read("a", "b"))
    assert below.waiting
    turn.release()
    assert below.held


# --- order -----------------------------------------------------------------------------------------------------------


def test_a_claim_waits_for_every_earlier_one_that_overlaps(anna: User, ben: User, carl: User, dora: User) -> None:
    first = anna.lock(write("a", "b"))
    second = ben.lock(write("a"))
    third = carl.lock(write("a", "c"))
    fourth = dora.lock(write("d"))
    assert [turn.held for turn in (first, second, third, fourth)] == [True, False, False, True]
    assert [turn.ahead for turn in (second, third)] == [0, 1]
    first.release()
    assert [turn.held for turn in (second, third)] == [True, False]
    second.release()
    assert third.held


def test_a_reader_waits_behind_a_waiting_reader(anna: User, ben: User, carl: User, dora: User) -> None:
    one = anna.lock(write("x"))
    waits = ben.lock(read("a"), write("x"))
    same, below = carl.lock(read("a")), dora.lock(read("a", "b"))
    assert [turn.waiting for turn in (waits, same, below)] == [True] * 3
    one.release()
    assert [turn.held for turn in (waits, same, below)] == [True] * 3


def test_claims_behind_a_waiting_reader_are_granted_in_order(anna: User, ben: User, carl: User, dora: User) -> None:
    one = anna.lock(write("x"))
    waits = ben.lock(read("a"), write("x"))
    writer = carl.lock(write("a", "b"))
    behind = dora.lock(read("a", "b"))
    assert [turn.waiting for turn in (waits, writer, behind)] == [True] * 3
    one.release()
    assert [turn.held for turn in (waits, writer, behind)] == [True, False, False]
    waits.release()
    assert (writer.held, behind.waiting) == (True, True)


def test_readers_join_granted_readers_at_once(anna: User, ben: User, carl: User) -> None:
    assert anna.lock(read("a")).held
    assert ben.lock(read("a", "b")).held
    assert carl.lock(read()).held


def test_readers_waiting_for_a_writer_are_granted_together(anna: User, ben: User, carl: User, dora: User) -> None:
    writer = anna.lock(write("a"))
    readers = [ben.lock(read("a")), carl.lock(read("a", "b")), dora.lock(read())]
    writer.release()
    assert all(turn.held for turn in readers)


def test_claims_that_do_not_overlap_never_wait(anna: User, ben: User, carl: User) -> None:
    anna.lock(write("a"))
    ben.lock(write("a"), write("b"))
    assert carl.lock(write("c")).held


def test_claim_numbers_grow_in_order_of_arrival(anna: User, ben: User, carl: User) -> None:
    turns = [anna.lock("a"), ben.lock("a"), carl.lock("b"), anna.lock("c")]
    numbers = [turn.number for turn in turns]
    assert numbers == sorted(set(numbers))


# --- leaving ---------------------------------------------------------------------------------------------------------


def test_withdrawing_a_waiting_claim_unblocks_those_behind_it(anna: User, ben: User, carl: User, dora: User) -> None:
    """In Locktopus, a withdrawn waiter blocks later ones until its turn, on its other paths, too."""
    anna.lock(write("a"))
    leaver = ben.lock(write("a"), write("b"))
    behind = carl.lock(write("b"))
    assert behind.waiting
    assert leaver.cancel() == ClaimPhase.WAITING
    assert behind.held
    assert dora.lock(write("a")).ahead == 0


def test_a_claim_of_another_user_cannot_be_cancelled(anna: User, ben: User) -> None:
    held, waiting = anna.lock("a"), ben.lock("a")
    for turn, other in ((held, ben), (waiting, anna)):
        assert other.execute(Cancel(turn.number)).previous_phase == ClaimPhase.GONE
    assert (held.held, waiting.waiting) == (True, True)


def test_cancelling_a_claim_that_was_just_granted_releases_it(anna: User, ben: User, carl: User) -> None:
    """The cancellation races with the grant, and the server reports which came first."""
    first, leaver, behind = anna.lock("a"), ben.lock("a"), carl.lock("a")
    first.release()
    assert leaver.cancel() == ClaimPhase.HELD
    assert behind.held


def test_a_connection_can_hold_several_locks_repeatedly(anna: User) -> None:
    for _ in range(3):
        turns = [anna.lock("a"), anna.lock("b", "c")]
        assert all(turn.held for turn in turns)
        assert all(turn.release() for turn in turns)


def test_a_lost_connections_locks_are_released_after_its_timeout(service: Service, anna: User) -> None:
    lost = service.user(timeout=5)
    lost.lock(write("a"), write("b"))
    waiter = anna.lock("b")
    service.wait(4.8)
    assert waiter.waiting
    service.wait(0.4)
    assert waiter.held


def test_a_lost_connections_waits_are_withdrawn_after_its_timeout(service: Service, anna: User, ben: User) -> None:
    """In Locktopus, a dead waiter stays queued, and once granted, it holds for the rest of the timeout."""
    holder = anna.lock("a")
    lost = service.user(timeout=5)
    lost.lock("a", "b")
    behind = ben.lock("b")
    service.wait(5.1)
    assert behind.held
    assert holder.held
    assert ben.lock("a").ahead == 0


def test_a_lost_connection_can_be_resumed_within_its_timeout(service: Service, anna: User) -> None:
    """In Locktopus, a new connection must queue behind its own abandoned lock."""
    lost = service.user(timeout=5)
    turn = lost.lock("a")
    service.wait(4)
    lost.attach(1, timeout=5)
    service.wait(4)
    assert turn.held


def test_a_clean_close_releases_at_once(anna: User, ben: User) -> None:
    anna.lock("a", "b")
    waiter = ben.lock("b")
    anna.stop()
    assert waiter.held


def test_an_idle_connection_that_closes_blocks_nobody(service: Service, anna: User) -> None:
    lost = service.user(timeout=5)
    lost.lock("a").release()
    assert anna.lock("a").held
    service.wait(6)
    assert service.state.sessions == 1


def test_a_stuck_holder_is_ended_by_max_hold_or_by_an_operator(service: Service, anna: User, ben: User) -> None:
    """Locktopus has no ttl: a stuck client holds its lock forever."""
    turn = anna.lock("a", max_hold=30)
    waiter = ben.lock("a")
    for _ in range(3):
        service.wait(10)
        anna.ping()
    assert (turn.gone, waiter.held) == (True, True)
    contention, notice = anna.notices
    assert contention.contended
    assert format_reason(notice) == "it was held for as long as it may be"
    behind = anna.lock("a")
    service.user("operator").execute(Break(waiter.token, "it hangs"))
    assert behind.held
    assert [format_reason(notice) for notice in ben.notices if notice.phase == ClaimPhase.GONE] == ["it hangs"]


# --- describing ------------------------------------------------------------------------------------------------------


def test_describe_shows_whether_a_path_is_free_without_locking_it(anna: User, ben: User) -> None:
    assert ben.describe("a", "b").claims == ()
    anna.lock(write("a"))
    assert [info.holder for info in ben.describe("a", "b").claims] == ["anna"]
    assert [info.holder for info in ben.describe().claims] == ["anna"]
    assert ben.describe("b").claims == ()


def test_statistics_count_held_and_waiting_claims(service: Service, anna: User, ben: User) -> None:
    anna.lock("a", "b")
    ben.lock("b")
    ben.lock("c")
    assert (service.state.held, service.state.waiting, service.state.sessions) == (2, 1, 2)
    [info] = anna.listed("namespaces")
    assert (info.name, info.claims, info.sessions, info.created) == ("default", 3, 2, False)


def test_released_locks_leave_nothing_behind(service: Service, anna: User, ben: User) -> None:
    for number in range(5):
        turns = [anna.lock(("a", str(number)), ("b", str(number))), ben.lock(("a",))]
        for turn in turns:
            turn.release()
    assert service.count_rows == 0
    assert not service.state.claims.queues


# --- bounds ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("wants", "text"),
    [
        ((), "a claim must have 1 to 64 resources, got 0"),
        (tuple(Resource((str(n),)) for n in range(65)), "got 65"),
        ((Resource(("a",) * 33),), "at most 32 segments, got 33"),
        ((Resource(("a", "")),), "a name must not be empty"),
        ((Resource(("a" * 1000,) * 5),), "4096 bytes"),
        ((Resource(("a",), 7),), "7 is not a valid claim mode"),
    ],
    ids=["no resources", "too many", "too deep", "an empty segment", "too long", "an unknown type"],
)
def test_an_invalid_set_is_refused_with_the_limit(
    service: Service, anna: User, wants: tuple[Resource, ...], text: str
) -> None:
    with pytest.raises(BadRequest, match=text):
        anna.lock(*wants)
    assert service.count_rows == 0
    assert limits.RESOURCES_PER_CLAIM_MAX == 64


# --- random collisions -----------------------------------------------------------------------------------------------


def overlap(one: tuple[Resource, ...], other: tuple[Resource, ...]) -> tuple[bool, bool]:
    """Return whether any paths of two sets overlap, and whether any of them conflict."""
    pairs = [(a, b) for a in one for b in other if a.path[: len(b.path)] == b.path or b.path[: len(a.path)] == a.path]
    return bool(pairs), any(a.mode != Mode.READ or b.mode != Mode.READ for a, b in pairs)


def test_random_sets_never_conflict_overtake_or_wait_needlessly(rng: random.Random, service: Service) -> None:
    """Locktopus's endless search for collisions, extended by the root, the order and stuck waits.

    P3, P7: after each step, no two held claims conflict, and each waiting claim has an earlier one, held or waiting,
    that it must wait for.
    """
    users = [service.user(timeout=1800) for _ in range(4)]
    alive: list[tuple[ClaimHandle, tuple[Resource, ...]]] = []
    for _ in range(60):
        if len(alive) < 8 and rng.random() < 0.6:
            wants = tuple(
                Resource(
                    tuple(rng.choice("abc") for _ in range(rng.choice([0, 1, 1, 2, 2, 3]))),
                    rng.choice([Mode.WRITE, Mode.READ]),
                )
                for _ in range(rng.randint(1, 3))
            )
            alive.append((rng.choice(users).lock(*wants), wants))
        elif alive:
            alive.pop(rng.randrange(len(alive)))[0].cancel()
        held = {turn.number: turn.held for turn, _ in alive}
        for index, (turn, wants) in enumerate(alive):
            earlier = [(held[other.number], overlap(wants, has)) for other, has in alive[:index]]
            must_wait = any((overlaps and not has) or (conflicts and has) for has, (overlaps, conflicts) in earlier)
            assert held[turn.number] == (not must_wait), f"{wants} behind {earlier}"
    for turn, _ in alive:
        turn.cancel()
    assert service.count_rows == 0
