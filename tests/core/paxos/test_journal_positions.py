"""Journal positions, which let peers detect a disk that was restored from an older copy."""

import random
from dataclasses import dataclass

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.paxos.rollback import (
    RANDOM_RANGE,
    UNKNOWN_POSITION,
    PeerJournals,
    load_peer_positions,
    next_boot_id,
    was_rolled_back,
)
from lessor.core.wire.entries import Voter
from lessor.core.wire.messages import JournalPosition, Membership

from ...support.tiers import mostly_slow

A, B, C = 1 * RANDOM_RANGE + 5, 2 * RANDOM_RANGE + 7, 3 * RANDOM_RANGE


@pytest.mark.parametrize(
    ("received", "forgotten"),
    [
        ((), False),
        ((JournalPosition(A, 10),), False),  # up to the end of that boot
        ((JournalPosition(A, 11),), True),  # beyond the copy that the next boot started from
        ((JournalPosition(B, 99),), False),  # in the current boot
        ((JournalPosition(B + 1, 11),), True),  # another boot started from the same copy
        ((JournalPosition(C, 11),), True),  # a boot that this journal does not know
        ((JournalPosition(A, 10), JournalPosition(C, 11)), True),
    ],
)
def test_a_journal_that_lacks_a_commit_seen_by_peers_was_rolled_back(
    received: tuple[JournalPosition, ...],
    forgotten: bool,  # noqa: FBT001
) -> None:
    assert was_rolled_back((JournalPosition(A, 0), JournalPosition(B, 10)), received) is forgotten


def test_a_boot_older_than_all_recorded_ones_does_not_prove_a_rollback() -> None:
    assert not was_rolled_back((JournalPosition(B, 10), JournalPosition(C, 20)), (JournalPosition(A, 99),))


@dataclass
class Journal:
    """The history of one disk: a list of unique commit numbers."""

    boots: tuple[JournalPosition, ...] = ()
    commits: tuple[int, ...] = ()


@pytest.mark.parametrize("seed", mostly_slow(range(30)))
def test_exactly_the_commits_missing_from_a_copy_are_detected(seed: int) -> None:
    """A node commits, restarts, and is copied and restored. A peer sees some of this and is queried at each boot."""
    rng, number = random.Random(seed), 0
    disk, copies = Journal(), [Journal()]
    received: list[tuple[JournalPosition, int]] = []
    for _ in range(300):
        match rng.choice(("commit", "commit", "commit", "hear", "copy", "start", "put back")):
            case "copy":
                copies.append(disk)
            case "start" | "put back" as kwargs:
                disk = disk if kwargs == "start" else rng.choice(copies)
                boot = next_boot_id(disk.boots, rng.random())
                number += 1  # a boot is itself a commit
                boots = (*disk.boots, JournalPosition(boot, len(disk.commits)))
                disk = Journal(boots, (*disk.commits, number))
                for position, commit in received:
                    assert was_rolled_back(disk.boots, [position]) is (commit not in disk.commits), position
            case "commit" if disk.boots:
                number += 1
                disk = Journal(disk.boots, (*disk.commits, number))
            case "hear" if disk.boots:
                received.append((JournalPosition(disk.boots[-1].boot, len(disk.commits)), disk.commits[-1]))


PEER = (2, 22)


def test_a_late_position_from_a_replaced_node_is_not_held_against_its_successor() -> None:
    peers, successor = PeerJournals(), (2, 23)
    peers.observe(PEER, JournalPosition(B, 900))
    assert peers.observe(successor, JournalPosition(A, 1))
    peers.observe(PEER, JournalPosition(B, 901))
    assert peers.record_boot(successor, A) == (JournalPosition(A, 1),)


def test_stored_positions_without_an_incarnation_belong_to_the_member_at_that_time() -> None:
    position, peers = JournalPosition(A, 5), PeerJournals()
    now = Membership(1, (1, 2, 3, 4), True, (Voter(1, ""), Voter(2, ""), Voter(3, "", 34, 1), Voter(4, "", 44, 1)))
    stored = (((2, 0), position), ((3, 0), position), ((4, 44), position))
    load_peer_positions(peers, stored, now, Ballot(5, 1), {2: 22, 3: 34, 4: 44}.__getitem__)
    assert peers.all_positions() == (((2, 22), position), ((4, 44), position)), (
        "node 3 was replaced after the journal's last commit"
    )


def test_positions_from_a_finished_boot_are_ignored() -> None:
    peers = PeerJournals()
    assert peers.observe(PEER, JournalPosition(A, 5))
    assert peers.observe(PEER, JournalPosition(A, 3)), "packets overtake each other"
    assert peers.observe(PEER, JournalPosition(B, 4))
    assert not peers.observe(PEER, JournalPosition(A, 9))
    assert peers.observe(PEER, UNKNOWN_POSITION)
    assert peers.observe((3, 33), JournalPosition(A, 1)), "each peer has its own boot IDs"
    assert peers.positions(PEER) == (JournalPosition(A, 5), JournalPosition(B, 4))


def test_after_a_report_positions_from_earlier_boots_are_ignored() -> None:
    """Otherwise a vote still in transit could count, although the node lost it along with its newer disk."""
    peers = PeerJournals()
    peers.observe(PEER, JournalPosition(A, 5))
    assert peers.record_boot(PEER, B) == (JournalPosition(A, 5),)
    assert not peers.observe(PEER, JournalPosition(A, 6))
    assert peers.observe(PEER, JournalPosition(2 * RANDOM_RANGE, 6)), "two boots may begin from one copy"
    assert peers.record_boot(PEER, B) == (JournalPosition(A, 5), JournalPosition(2 * RANDOM_RANGE, 6))


def test_only_the_latest_boots_of_a_peer_are_retained() -> None:  # P10
    peers = PeerJournals()
    for number in range(1, 100):
        peers.observe(PEER, JournalPosition(number * RANDOM_RANGE, number))
    assert peers.positions(PEER) == tuple(
        [JournalPosition(n * RANDOM_RANGE, n) for n in range(100 - limits.JOURNAL_POSITIONS_RETAINED, 100)]
    )
