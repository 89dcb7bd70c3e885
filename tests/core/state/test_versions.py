"""State version compatibility: an old log replays to the same result, and new rules wait for all nodes."""

import runpy
import zlib
from typing import Any

import pytest

from lessor.core import limits, replicated_limits
from lessor.core.ballot import Ballot
from lessor.core.effects import Role
from lessor.core.errors import ForeignDatabase
from lessor.core.paxos.proposer import Proposer, Stage
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import StateHeader
from lessor.core.wire import versions
from lessor.core.wire.codec import decode, encode, loads
from lessor.core.wire.commands import (
    Command,
    CreateNamespace,
    NamespaceConfig,
    Release,
    ReportDisconnects,
    ReportHost,
    Upgrade,
)
from lessor.core.wire.entries import Batch, Entry, Lead, Members, Voter
from lessor.core.wire.messages import (
    Accept,
    Alive,
    HeartbeatResponse,
    Progress,
    Promise,
    Submit,
    SupportedVersion,
    Tick,
    VersionQuery,
    VersionReport,
)
from lessor.core.wire.traits import QUERIES, TRAITS

from ...support.leases import StateDriver
from ...support.project import ROOT

RECORDER = runpy.run_path(str(ROOT / "tools" / "record_log.py"))

RECORDED_VERSIONS = (1, 4, *range(5, versions.LATEST + 1))
"""The release that introduced each has recorded logs: the entries, a digest of all outputs, and the snapshot.

The digests for versions 1 and 4 have their releases' events, but today's responses and notices, which nobody stores.
"""

TERM = Ballot(1, 1)


def read_logs(version: int) -> list[list[Any]]:
    path = RECORDER["FOLDER"] / f"log-version-{version}.bin"
    assert path.exists(), f"record the logs of state version {version} with tools/record_log.py"
    return loads(zlib.decompress(path.read_bytes()))


@pytest.mark.parametrize("version", RECORDED_VERSIONS)
def test_a_log_of_an_earlier_release_still_gives_the_same_state_and_responses(version: int) -> None:  # P1
    logs = read_logs(version)
    assert len(logs) >= {1: 60, 4: 40}.get(version, 17)
    for number, (entries, digest, snapshot) in enumerate(logs):
        why = f"log {number} has another result now, so replicas would diverge; a new rule needs a new state version"
        assert RECORDER["replay"](entries) == (digest, snapshot), why


@pytest.mark.parametrize("version", range(versions.BOUNDED_WORK, versions.LATEST + 1))
def test_the_recorded_logs_reach_the_budget_of_an_entry(version: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 240)
    entries, _, snapshot = read_logs(version)[0]
    assert RECORDER["replay"](entries)[1] != snapshot


@pytest.mark.slow
def test_a_follower_applies_the_recorded_logs_without_any_tunable_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """This also covers calls into the modules that `tests/lint/replicated.py` exempts."""
    for name in [name for name in vars(limits) if name.isupper() and not hasattr(replicated_limits, name)]:
        monkeypatch.delattr(limits, name)
    for entries, _, snapshot in read_logs(versions.LATEST):
        state = StateMachine()
        for slot, entry in enumerate(entries, 1):
            state.apply(slot, decode(entry), responding=False)
        assert StateMachine.restore(state.snapshot()).snapshot() == snapshot


@pytest.mark.deep
def test_the_recorder_logs_every_command_that_changes_the_state() -> None:
    entries = [decode(entry) for log, _, _ in RECORDER["record"]() for entry in log]
    logged = {type(decode(command).operation) for entry in entries for command in getattr(entry, "commands", ())}
    assert logged == {*TRAITS, Upgrade, ReportHost, ReportDisconnects} - {*QUERIES}


# --- raising the version ---------------------------------------------------------------------------------------------


def upgrade(version: int, cluster: int) -> bytes:
    return encode(Command(0, 0, 0, 0, Upgrade(version, cluster)))


def applied(*commands: bytes) -> StateMachine:
    state = StateMachine()
    log: list[Entry] = [Lead(TERM), *[Batch(TERM, ms, (command,)) for ms, command in enumerate(commands)]]
    for slot, entry in enumerate(log, 1):
        state.apply(slot, entry)
    return state


def test_the_version_never_decreases_and_the_first_identity_is_kept() -> None:
    header = applied(upgrade(2, 77), upgrade(2, 88), upgrade(1, 99)).header
    assert (header.version, header.cluster) == (2, 77)


def test_a_state_of_a_newer_release_stops_the_node_and_says_what_to_do() -> None:
    newer = versions.LATEST + 1
    with pytest.raises(ForeignDatabase, match=f"has version {newer}.*upgrade this node"):
        applied(upgrade(newer, 1))
    snapshot = StateMachine(StateHeader(version=newer)).snapshot()
    with pytest.raises(ForeignDatabase, match=f"has version {newer}.*upgrade this node"):
        StateMachine.restore(snapshot)


def test_events_carry_the_time_at_which_their_batch_was_proposed() -> None:
    leases = StateDriver()
    command = encode(leases.command(leases.session(), CreateNamespace("n", NamespaceConfig())))
    state = leases.state
    outcome = state.apply(state.applied_upto + 1, Batch(state.header.term, leases.elapsed_ms, (command,), 1_700_000))
    assert [event.wall_ms for event in outcome.events] == [1_700_000]


# --- leader-driven upgrades ------------------------------------------------------------------------------------------


def leader(members: tuple[int, ...] = (1, 2, 3), version: int = versions.BASELINE) -> Proposer:
    """Return a leader whose `Lead` is applied."""
    proposer = Proposer(1, members, Ballot(0, 0), 0, version, incarnation=11)
    now_ms = 0
    while proposer.stage is not Stage.LEADER:
        now_ms += 50
        proposer.step(Tick(now_ms))
        if proposer.stage is Stage.PRE_CANDIDATE:
            proposer.candidacy.pre_votes = dict.fromkeys(members)
            proposer._count_pre_votes(proposer.candidacy, proposer.step(Tick(now_ms)))
        if proposer.stage is Stage.CANDIDATE:
            for member in members:
                proposer.step(Promise(proposer.ballot, member, 1, (), 0, 0))
    proposer.step(Tick(now_ms))
    proposer.step(Progress(1, 0, proposer.ballot))
    return proposer


class Peers:
    """The peers of a leader. Those that run this release respond to its queries."""

    def __init__(self, proposer: Proposer) -> None:
        self.proposer = proposer
        self.upgraded: set[int] = set()
        self.down: set[int] = set()
        self.earlier: dict[int, int] = {}  # the version of each peer that runs an earlier release

    def upgrade(self, *nodes: int) -> None:
        self.upgraded |= set(nodes)
        for node in nodes:
            self.proposer.step(SupportedVersion(node, versions.LATEST))

    def run(self, ms: int = 1_000) -> list[Batch]:
        """Return the batches that the leader proposes within `ms`."""
        proposer, entries = self.proposer, {}
        for _ in range(ms // 50):
            for peer in set(proposer.peers) - self.down:
                proposer.step(HeartbeatResponse(proposer.ballot, peer, 0))
            for role in (Role.GATEWAY, Role.EXPIRY_TIMER):
                proposer.step(Alive(role))
            for send in proposer.step(Tick(proposer.now_ms + 50, 0.5, 1_700_000)).sends:
                message, node = send.message, send.to.node
                if isinstance(message, Accept):
                    entries[message.slot] = decode(message.entry)
                elif isinstance(message, VersionQuery) and node in {*self.upgraded, *self.earlier} - self.down:
                    version = self.earlier.get(node, versions.LATEST)
                    proposer.step(VersionReport(message.ballot, node, message.sent_ms, version, 11 * node))
            if entries:
                break
        return [entry for entry in entries.values() if isinstance(entry, Batch)]

    def upgrades(self, ms: int = 1_000) -> list[Upgrade]:
        return [decode(command).operation for batch in self.run(ms) for command in batch.commands]


def test_a_leader_proposes_the_upgrade_once_when_the_last_member_supports_it() -> None:
    peers = Peers(leader())
    peers.upgrade(2)
    assert peers.run() == []
    peers.upgrade(3)
    (batch,) = peers.run()
    (upgrade,) = (decode(command).operation for command in batch.commands)
    assert (upgrade.version, upgrade.voters) == (
        versions.LATEST,
        (Voter(1, "", 11), Voter(2, "", 22), Voter(3, "", 33)),
    )
    assert upgrade.cluster > 0
    assert peers.run(200) == []


def test_a_member_with_an_older_release_delays_the_upgrade() -> None:
    peers = Peers(proposer := leader())
    peers.upgrade(2, 9)  # the latter is not a member
    proposer.step(SupportedVersion(3, versions.LATEST - 1))
    assert peers.run() == []


def test_a_downgraded_member_delays_the_upgrade() -> None:
    peers = Peers(leader())
    peers.upgrade(2, 3)
    peers.upgraded.remove(3)
    assert peers.run() == []
    peers.upgraded = {3}  # each has responded recently, but never both at once
    assert peers.run() == []
    peers.upgraded = {2, 3}
    assert peers.upgrades()


def describe(upgrades: list[Upgrade]) -> list[tuple[int, list[int]]]:
    return [(upgrade.version, [voter.incarnation for voter in upgrade.voters]) for upgrade in upgrades]


@pytest.mark.parametrize("version", [versions.FIRST, versions.BASELINE - 1])
def test_a_majority_reaches_the_baseline_and_a_late_member_is_recorded_afterwards(version: int) -> None:
    peers = Peers(proposer := leader(version=version))
    peers.upgrade(2)
    peers.down = {3}
    assert describe(peers.upgrades()) == [(versions.BASELINE, [])]
    proposer.step(Progress(2, 0, proposer.ballot, versions.BASELINE))
    assert peers.run() == []
    peers.down = set()
    peers.upgrade(3)
    assert describe(peers.upgrades()) == [(versions.LATEST, [11, 22, 33])]


@pytest.mark.parametrize(
    ("earlier", "expected"),
    [
        ({}, [(versions.LATEST, [11, 22, 33])]),
        ({3: versions.BASELINE}, [(versions.BASELINE, [11, 22, 33])]),
        ({3: versions.BASELINE - 1}, [(versions.BASELINE, [11, 22, 33])]),
        ({2: versions.BASELINE, 3: versions.BASELINE - 1}, [(versions.BASELINE, [11, 22, 33])]),
        ({2: versions.BASELINE - 1, 3: versions.BASELINE - 1}, []),
    ],
)
def test_a_new_cluster_goes_beyond_the_baseline_only_with_all_members(earlier: dict[int, int], expected: Any) -> None:
    peers = Peers(leader(version=versions.FIRST))
    peers.upgraded, peers.earlier = {2, 3}, earlier
    assert describe(peers.upgrades()) == expected


def test_the_only_member_upgrades_before_it_serves_a_client() -> None:  # P5
    proposer = Proposer(1, (1,), Ballot(0, 0), 0, versions.BASELINE, incarnation=11)
    proposer.step(Tick(50))
    proposer.step(Promise(proposer.ballot, 1, 1, (), 0, 0))
    proposer.step(Submit(proposer.ballot, (encode(Command(1, 1, 1, 0, Release(1))),)))
    (batch,) = Peers(proposer).run(50)
    assert [type(decode(command).operation) for command in batch.commands] == [Upgrade, Release]


def test_the_upgrade_also_records_incarnations_for_a_previously_planned_change() -> None:
    recorded = (Voter(1, "", 11), Voter(2, "", 22), Voter(3, "", 33))
    state = applied(encode(Command(0, 0, 0, 0, Upgrade(versions.INCARNATIONS, 7, recorded))))
    assert state.header.members == Members(0, recorded)
    state.apply(3, Members(1, (Voter(1, "tcp://a:1"), Voter(2, "tcp://b:1", 99, 1))))
    assert state.header.members == Members(1, (Voter(1, "tcp://a:1", 11), Voter(2, "tcp://b:1", 99, 1)))


def test_the_upgrade_keeps_the_addresses_of_members_that_have_changed_before() -> None:
    state = applied(upgrade(3, 7))
    state.apply(3, Members(1, (Voter(1, "tcp://a:1"), Voter(2, "tcp://b:1", 99, 1))))
    command = encode(Command(0, 0, 0, 0, Upgrade(4, 8, (Voter(1, "", 11), Voter(2, "", 99)))))
    state.apply(4, Batch(TERM, 5, (command,)))
    assert state.header.members == Members(1, (Voter(1, "tcp://a:1", 11), Voter(2, "tcp://b:1", 99, 1)))


def test_a_later_upgrade_keeps_the_identity_and_the_recorded_members() -> None:
    recorded = (Voter(1, "", 11), Voter(2, "", 22))
    upgrades = [Upgrade(versions.INCARNATIONS, 7, recorded), Upgrade(versions.LATEST, 8, (Voter(1, "", 99),))]
    header = applied(*[encode(Command(0, 0, 0, 0, operation)) for operation in upgrades]).header
    assert (header.version, header.cluster, header.members) == (versions.LATEST, 7, Members(0, recorded))
