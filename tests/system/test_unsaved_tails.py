"""Directories of an old state version open after a crash, although each node replays its journal from another slot.

A node saves its state only now and then, so the grants in the rest of its journal have already reached their clients.
"""

import zlib
from dataclasses import replace

import pytest

import lessor
from lessor.core.ballot import Ballot
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.codec import decode, encode, loads
from lessor.core.wire.commands import Claim, Command, OpenSession, Upgrade, derive_proof
from lessor.core.wire.entries import Batch, Lead, Voter
from lessor.core.wire.messages import Vote, WritePromise, WriteVote, WriteWatermark
from lessor.core.wire.resources import Mode, Resource
from lessor.storage.directory import DataDirectory, Identity
from lessor.testing.local_cluster import LocalCluster

from ..support.project import ROOT
from ..support.tiers import mostly_deep
from ..support.upgrades import wait_for_upgrade

pytestmark = pytest.mark.slow

LOGS = {1: 59, 4: 26, 5: 16, 6: 6, 9: 11}
"""For each state version, a recorded log that keeps its members, and that has other grants under today's rules."""

NAMES = ("first", "second", "third")
TERM = Ballot(1_000, 1)
KEY = b"k" * 16


def read_log(version, voters):
    """Return the entries of a recorded log, with the given members in place of those that it was recorded with."""

    def adapt(encoded):
        command = decode(encoded)
        if isinstance(command.operation, Upgrade) and command.operation.voters:
            return encode(replace(command, operation=replace(command.operation, voters=voters)))
        return encoded

    logs = loads(zlib.decompress((ROOT / "tests" / "core" / "data" / f"log-version-{version}.bin").read_bytes()))
    entries = map(decode, logs[LOGS[version]][0])
    return [replace(it, commands=tuple(map(adapt, it.commands))) if isinstance(it, Batch) else it for it in entries]


def apply(state, entries):
    """Apply the entries that the state lacks, and return the last one's results."""
    outcomes = [state.apply(slot, entries[slot - 1]) for slot in range(state.applied_upto + 1, len(entries) + 1)]
    return [result for _, result in outcomes[-1].responses]


def append_grants(entries):
    """Grant leases that outlast the test, and return their tokens. Those depend on every grant before them."""
    state = StateMachine()

    def run(session, number, operation):
        command = Command(0, session, number, 0, operation, proof=derive_proof(KEY))
        entries.append(Batch(TERM, number, (encode(command),)))
        return apply(state, entries)[0]

    entries.append(Lead(TERM))
    session = run(0, 1, OpenSession(KEY, 60_000, "")).session
    claims = [Claim("kept", (Resource((name,), Mode.WRITE),), "old", b"", 3_600_000, 0, True) for name in NAMES]
    return {name: run(session, 2 + index, claims[index]).token for index, name in enumerate(NAMES)}


def crash(directory, entries, *, saved_upto, chosen_upto):
    """Leave the files of a node that has voted for the entries, but has saved only the first of them."""
    votes = [WriteVote(Vote(slot, TERM, encode(entry))) for slot, entry in enumerate(entries, 1)]
    with directory.open_journal() as journal, directory.open_lease_tables() as tables:
        journal.load()
        journal.commit([WritePromise(TERM), *votes, WriteWatermark(TERM, chosen_upto)])
        state = tables.load()
        apply(state, entries[:saved_upto])
        tables.save(state)


def list_tokens(client):
    return {lease.name: lease.token for lease in client.leases() if lease.name in NAMES}


def open_directory(cluster, node):
    return DataDirectory(cluster.data_dir(node), Identity(cluster.name, node, tuple(cluster.nodes)))


@pytest.mark.parametrize("version", mostly_deep(LOGS, keep=[1, 9]))
def test_the_nodes_agree_and_keep_every_lease_and_token(version):
    with LocalCluster(3) as cluster:
        with open_directory(cluster, 1) as one, open_directory(cluster, 2) as two, open_directory(cluster, 3) as three:
            voters = tuple(Voter(it.identity.node, "", it.incarnation) for it in (one, two, three))
            for directory in (one, two, three):
                for voter in voters:
                    directory.record(voter.node, voter.incarnation)
            entries = read_log(version, voters)
            quarter = len(entries) // 4
            tokens = append_grants(entries)
            crash(one, entries, saved_upto=3 * quarter, chosen_upto=len(entries))
            crash(two, entries, saved_upto=2 * quarter, chosen_upto=len(entries) - 2)
            crash(three, entries[:-2], saved_upto=quarter, chosen_upto=quarter)

        hasty = StateMachine()
        apply(hasty, entries[:quarter])
        assert hasty.header.version <= version
        hasty.header.version = versions.BASELINE
        apply(hasty, entries)
        assert hasty.header.last_token != tokens["third"], "this log cannot tell the old rules from the new"

        cluster.start(2, 3)  # neither knows that the last two grants were chosen
        with lessor.connect(cluster.endpoints, "kept") as client:
            assert list_tokens(client) == tokens
            assert {status.state_version for status in cluster.status().responses} >= {versions.BASELINE}
            cluster.start(1)
            wait_for_upgrade(cluster.endpoint_of.values())
            assert [client.try_acquire(name) for name in NAMES] == [None] * len(NAMES)
            tokens["new"] = client.acquire("new", ttl=3600, detached=True).token
            assert tokens["new"] > tokens["third"]

        for node in cluster.nodes:
            cluster.wait_until_caught_up(node)
        states = []
        for node in cluster.nodes:
            cluster.stop(node)
            with open_directory(cluster, node) as directory, directory.open_lease_tables() as tables:
                states.append(tables.load())
                with directory.open_journal() as journal:
                    log = {vote.slot: decode(vote.entry) for vote in journal.load().votes}

    last_slot = max(state.applied_upto for state in states)
    for state in states:  # the nodes were stopped one after another
        for slot in range(state.applied_upto + 1, last_slot + 1):
            state.apply(slot, log[slot])
        assert state.header.version == versions.LATEST
        assert {name: state.claims.find_grant(token).resources[0].path for name, token in tokens.items()} == {
            name: (name,) for name in tokens
        }
    assert len({state.snapshot() for state in states}) == 1
