"""Tokens that have started from the wall clock are raised to it whenever some may have been forgotten (P5)."""

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import StateHeader
from lessor.core.state.restore import build_initial_state
from lessor.core.wire import versions
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import FOREVER, Claim, Command, Release, Upgrade
from lessor.core.wire.entries import Batch, Members, Voter
from lessor.core.wire.resources import Resource

from ...support.leases import StateDriver
from ...support.marks import mark

START_MS, HOUR_MS = 1_800_000_000_000, 3_600_000
PER_MS = limits.RESTORE_COUNTER_PER_MS


def members(size):
    return Members(0, tuple(Voter(node, "", 11 * node) for node in range(1, size + 1)))


class Cluster(StateDriver):
    """A state under a new leader, whose batches carry `wall_ms`."""

    def __init__(self, state, wall_ms):
        super().__init__(state)
        self.wall_ms = wall_ms
        self.last_number = state.applied_upto  # so that no request is taken for the retry of an earlier driver's
        self.lead()

    @classmethod
    def found(cls, size, last_token=START_MS * PER_MS, version=versions.LATEST):
        header = StateHeader(1, last_token=last_token, version=version, cluster=7, members=members(size))
        return cls(StateMachine(header), START_MS)

    def apply(self, entry):
        if isinstance(entry, Batch):
            entry = Batch(entry.term, entry.elapsed_ms, entry.commands, self.wall_ms)
        return super().apply(entry)

    def copy_state(self):
        return StateMachine.restore(self.state.snapshot())

    def grant(self):
        session = self.session()
        token = self.execute(session, lock()).token
        self.execute(session, Release(token))
        return token


def lock(wait_ms=0):
    return Claim("default", (Resource(("job",)),), "me", b"", 1_000, wait_ms, detached=False)


def restore(old, size, wall_ms):
    state = build_initial_state(old, 8, wall_ms, closed_ms=0)
    state.header.members = members(size)
    return state


def test_a_server_that_is_reverted_to_a_snapshot_reissues_no_token():
    server = Cluster.found(1)
    image = server.copy_state()
    forgotten = [server.grant() for _ in range(3)]
    assert Cluster(image, START_MS + 1).grant() > forgotten[-1]


def test_the_first_token_of_a_term_may_be_a_mark():
    server = Cluster(Cluster.found(1).state, START_MS + HOUR_MS)
    assert server.execute(server.session(), mark("a")).token == (START_MS + HOUR_MS) * PER_MS + 1


def test_the_first_token_of_a_term_may_go_to_a_waiter():
    server = Cluster.found(1)
    server.execute(server.session(), lock())
    server.execute(server.session(), lock(FOREVER))
    restarted = Cluster(server.copy_state(), START_MS + HOUR_MS)
    restarted.advance(1_001)
    assert list(restarted.state.claims.by_token) == [(START_MS + HOUR_MS) * PER_MS + 1]


def test_tokens_are_raised_once_in_each_term():
    server = Cluster.found(1)
    first = server.grant()
    server.wall_ms += HOUR_MS
    assert server.grant() == first + 1
    server.lead()
    assert server.grant() == server.wall_ms * PER_MS + 1


def test_a_snapshot_remembers_whether_the_tokens_have_been_raised():  # P1
    server = Cluster.found(1)
    for _ in range(2):
        server.wall_ms += HOUR_MS
        replica, count = server.copy_state(), len(server.log)
        server.grant()
        for entry in server.log[count:]:
            replica.apply(replica.applied_upto + 1, entry)
        assert replica.snapshot() == server.state.snapshot()


@pytest.mark.parametrize(
    ("size", "last_token", "version", "wall_ms"),
    [
        pytest.param(2, START_MS * PER_MS, versions.LATEST, START_MS + HOUR_MS, id="several members"),
        pytest.param(1, 5_000_000, versions.LATEST, START_MS, id="small tokens"),
        pytest.param(1, START_MS * PER_MS, versions.CLOCK_TOKENS - 1, START_MS + HOUR_MS, id="earlier rules"),
        pytest.param(1, START_MS * PER_MS, versions.LATEST, START_MS - HOUR_MS, id="clock set back"),
        pytest.param(1, START_MS * PER_MS, versions.LATEST, 2**52 // PER_MS + 1, id="too large for JavaScript"),
    ],
)
def test_other_tokens_just_continue(size, last_token, version, wall_ms):
    assert Cluster(Cluster.found(size, last_token, version).state, wall_ms).grant() == last_token + 1


def test_the_term_that_upgrades_a_server_raises_its_tokens_too():
    server = Cluster(Cluster.found(1, version=versions.CLOCK_TOKENS - 1).state, START_MS + HOUR_MS)
    server.apply(Batch(server.term, 0, (encode(Command.from_leader(0, Upgrade(versions.LATEST, 7))),)))
    assert server.grant() == server.wall_ms * PER_MS + 1


@pytest.mark.parametrize("size", [1, 3])
def test_a_restored_cluster_overtakes_a_server_that_ran_on_after_the_restore(size):
    old = Cluster.found(1)
    new = Cluster(restore(old.copy_state(), size, START_MS + HOUR_MS), START_MS + HOUR_MS)
    new.advance(1)
    last = Cluster(old.state, START_MS + 2 * HOUR_MS).grant()
    new.wall_ms = START_MS + 3 * HOUR_MS
    new.lead()
    assert new.grant() > last


def test_a_restored_cluster_of_several_members_raises_its_tokens_only_once():
    new = Cluster(restore(Cluster.found(1).state, 3, START_MS + 1), START_MS + 2)
    first = new.grant()
    assert Cluster(new.copy_state(), START_MS + HOUR_MS).grant() == first + 1


def test_only_a_later_backup_covers_the_tokens_of_a_clock_that_was_ahead():
    server = Cluster.found(1)
    earlier = server.copy_state()
    last = (ahead := Cluster(server.state, START_MS + 1_000 * HOUR_MS)).grant()
    now_ms = START_MS + HOUR_MS
    assert Cluster(restore(earlier, 1, now_ms), now_ms).grant() < last
    assert Cluster(restore(ahead.copy_state(), 1, now_ms), now_ms).grant() > last
