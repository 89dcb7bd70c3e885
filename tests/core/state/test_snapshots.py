"""A snapshot built in slices is exactly the state at one slot, whatever is applied in between (P1)."""

from random import Random
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.effects import Address, ClientConnection, Effects, Role, Send
from lessor.core.paxos.snapshot_sender import READER_IDLE_MS, SnapshotSender
from lessor.core.state import snapshots
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import clear_changes
from lessor.core.state.records import ClaimRecord
from lessor.core.state.snapshots import make_snapshot
from lessor.core.wire import versions
from lessor.core.wire.codec import dumps, encode, to_list
from lessor.core.wire.commands import Claim, Ping, Renew
from lessor.core.wire.messages import BackupRequest, BackupResponse, FetchSnapshot, SnapshotChunk
from lessor.core.wire.requests import FetchBackup
from lessor.core.wire.resources import Resource

from ...support.leases import StateDriver
from ...support.model.history_generator import HistoryGenerator
from ...support.seeds import quick_and_deep_seeds
from ...support.tiers import mostly_slow
from ..support.snapshots import build_snapshot, to_bytes

ME = 1


@pytest.fixture
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Force even small states to take many slices."""
    monkeypatch.setattr(limits, "SNAPSHOT_SLICE_RECORDS", 3)
    monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", 100)
    monkeypatch.setattr(snapshots, "BLOCK_RECORDS", 2)
    monkeypatch.setattr(snapshots, "PACK_BYTES_PER_SLICE", 300)


# --- building a snapshot ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", mostly_slow(quick_and_deep_seeds(15, 60)))
@pytest.mark.usefixtures("small_slices")
def test_a_snapshot_is_the_state_at_one_slot_whatever_is_applied_between_its_slices(seed: int) -> None:
    """P1, for random histories with every kind of record, and with occasional saves of the lease tables."""
    rng, log = Random(seed), HistoryGenerator(seed).generate(60)
    state, replica, at, built = StateMachine(), StateMachine(), {0: StateMachine().snapshot()}, 0
    builder = make_snapshot(state)
    while state.applied_upto < len(log):
        for entry in log[state.applied_upto :][: rng.choice((0, 0, 1, 1, 2, 5))]:
            slot = state.applied_upto + 1
            for item in (state, replica):
                item.apply(slot, entry)
            at[slot] = replica.snapshot()
        if rng.random() < 0.2:
            clear_changes(state)
            clear_changes(replica)
        snapshot = next(builder)
        if snapshot is not None:
            assert to_bytes(snapshot) == at[snapshot.slot]
            builder, built = make_snapshot(state), built + 1
        changed = [table.changed for table in state.tables.values()]
        assert changed == [table.changed for table in replica.tables.values()], "the next save is complete"
    assert built


@pytest.mark.usefixtures("small_slices")
def test_a_snapshot_is_finished_however_fast_the_state_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Between slices, four times as many records change as one slice can encode."""
    leases = StateDriver()
    sessions = [leases.session() for _ in range(60)]
    rng, slices, steps, last, at = Random(1), 0, 0, 0, {}

    def counted(record: Any) -> bytes:
        nonlocal steps
        steps += 1
        return encode(record)

    monkeypatch.setattr(snapshots, "encode", counted)
    for snapshot in make_snapshot(leases.state):
        slices, last, steps = slices + 1, max(last, steps), 0
        if snapshot is not None:
            break
        assert slices < 1000
        leases.batch(*[leases.command(session, Ping(())) for session in rng.sample(sessions, 12)])
        at[leases.state.applied_upto] = leases.state.snapshot()
    assert snapshot is not None
    assert to_bytes(snapshot).startswith(at[snapshot.slot])  # the history follows the state
    assert last <= len(sessions), "no step took longer than necessary"


LARGE_CLAIMS = {
    "many resources": lambda name: ([(name, str(index)) for index in range(limits.RESOURCES_PER_CLAIM_MAX)], b""),
    "long names": lambda name: ([(name, "x" * limits.NAME_BYTES_MAX, "y" * limits.NAME_BYTES_MAX)], b""),
    "large data": lambda name: ([(name,)], bytes(limits.DATA_BYTES_MAX)),
}


def hold_large_claims(leases: StateDriver, session: int, kind: str, count: int) -> list[ClaimRecord]:
    for number in range(count):
        paths, data = LARGE_CLAIMS[kind](f"claim {number}")
        leases.execute(session, Claim("default", tuple(map(Resource, paths)), "ann", data, 5_000, 0, False))
    assert len(leases.state.claims) == count
    return leases.state.claims.records()


@pytest.mark.parametrize("kind", LARGE_CLAIMS)
@pytest.mark.parametrize("changes", [False, True], ids=["unchanged", "renewed meanwhile"])
def test_a_slice_of_large_claims_is_bounded_by_its_bytes(
    kind: str, monkeypatch: pytest.MonkeyPatch, *, changes: bool
) -> None:
    """Also the last slice, which encodes what has changed since the first."""
    monkeypatch.setattr(limits, "SNAPSHOT_SLICE_BYTES", 4_000)
    leases = StateDriver()
    claims = hold_large_claims(leases, session := leases.session(), kind, 40)
    encoded: list[list[int]] = [[]]  # the size of each claim, by slice

    def measured(record: Any) -> bytes:
        data = encode(record)
        if isinstance(record, ClaimRecord):
            encoded[-1].append(len(data))
        return data

    monkeypatch.setattr(snapshots, "encode", measured)
    job = make_snapshot(leases.state)
    while (snapshot := next(job)) is None:
        if changes and sum(map(len, encoded)) >= 15:
            leases.batch(*[leases.command(session, Renew(claim.token, 6_000)) for claim in claims[:15]])
            changes = False
        encoded.append([])
    assert not changes
    assert to_bytes(snapshot).startswith(leases.state.snapshot())
    assert max(sum(sizes[:-1]) for sizes in encoded) < limits.SNAPSHOT_SLICE_BYTES


def test_large_records_are_packed_in_several_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if they are all in one block."""
    leases = StateDriver()
    hold_large_claims(leases, leases.session(), "large data", 40)
    monkeypatch.setattr(limits, "SNAPSHOT_SLICE_BYTES", limits.SNAPSHOT_BYTES_MAX)
    monkeypatch.setattr(limits, "SNAPSHOT_SLICE_RECORDS", limits.SNAPSHOT_BYTES_MAX)
    monkeypatch.setattr(snapshots, "PACK_BYTES_PER_SLICE", 4 * limits.DATA_BYTES_MAX)
    *slices, snapshot = make_snapshot(leases.state)
    assert len(slices) >= 10
    assert snapshot is not None
    assert to_bytes(snapshot).startswith(leases.state.snapshot())


def test_a_snapshot_is_finished_although_large_claims_keep_changing() -> None:
    leases = StateDriver()
    claims = hold_large_claims(leases, session := leases.session(), "large data", 5)
    for slices, snapshot in enumerate(make_snapshot(leases.state)):
        if snapshot is not None:
            break
        assert slices < 50
        leases.batch(*[leases.command(session, Renew(claim.token, 6_000 + slices)) for claim in claims])
    assert snapshot is not None
    assert to_bytes(snapshot).startswith(leases.state.snapshot())


def test_an_abandoned_snapshot_leaves_the_state_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_SLICE_RECORDS", 1)
    leases = StateDriver()
    leases.claim(leases.session(), "x")
    builder = make_snapshot(leases.state)
    assert next(builder) is None
    leases.claim(leases.session(), "y")
    builder.close()
    assert all(type(table.changed) is dict for table in leases.state.tables.values()), "changes are no longer recorded"
    assert list(leases.state.claims.changed) == [1, 2]


def test_chunks_of_any_size_add_up_to_the_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    leases = StateDriver()
    leases.claim(leases.session(), "x")
    data = build_snapshot(leases.state)
    for size in (1, 7, len(data) - 1, len(data), len(data) + 1):
        monkeypatch.setattr(limits, "SNAPSHOT_CHUNK_BYTES", size)
        *_, snapshot = make_snapshot(leases.state)
        assert snapshot is not None
        assert to_bytes(snapshot) == data
        for offset in range(len(data)):
            chunk = snapshot.chunk_at(offset, 5)
            assert chunk
            assert data[offset:].startswith(chunk)
            assert len(chunk) <= min(size, 5)


# --- events in snapshots ---------------------------------------------------------------------------------------------


def with_events() -> StateMachine:
    state = StateMachine()
    for entry in HistoryGenerator(3, versions.LATEST).generate(60):
        state.apply(state.applied_upto + 1, entry)
    assert len(state.history) == state.revision > 20
    state.intervals.samples.clear()  # leaves out the intervals, so that the snapshot ends with the events
    return state


@pytest.mark.usefixtures("small_slices")
def test_a_snapshot_includes_the_latest_events(monkeypatch: pytest.MonkeyPatch) -> None:
    """Readers can resume at the node that installs it. The events do not affect the state itself."""
    monkeypatch.setattr(snapshots, "EVENTS_PER_SLICE", 3)
    state = with_events()
    data, alone = build_snapshot(state), state.snapshot()
    assert data.startswith(alone)
    assert len(data) > len(alone)
    restored = StateMachine.restore(data)
    assert restored.snapshot() == alone
    assert restored.history.after(0) == state.history.after(0)
    assert StateMachine.restore(alone).history.after(0) == [], "as sent by an older release"


def test_events_with_long_names_do_not_make_a_snapshot_much_larger(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(snapshots, "EVENTS_PER_SLICE", 3)
    monkeypatch.setattr(snapshots, "EVENTS_BYTES_MAX", 1000)
    state = with_events()
    data = build_snapshot(state)
    assert 0 < len(data) - len(state.snapshot()) <= 1003
    retained = StateMachine.restore(data).history.after(0)
    assert retained == state.history.after(state.revision - len(retained))
    assert len(retained) >= 3


def test_a_snapshot_with_unreadable_events_restores_the_whole_state() -> None:
    """No lease depends on events, so the node can catch up."""
    state = with_events()
    data, alone = build_snapshot(state), state.snapshot()
    for broken in (data[:-1], alone + b"\x81\x01", alone + b"\xff", alone + dumps([to_list(state.header)])):
        restored = StateMachine.restore(broken)
        assert restored.snapshot() == alone
        assert restored.history.after(0) == []


# --- sending snapshots -----------------------------------------------------------------------------------------------


class Sender:
    """A snapshot sender whose state advances by one slot before each request."""

    def __init__(self, records: int = 0) -> None:
        self.leases = StateDriver()
        for _ in range(records):
            self.leases.session()
        self.sender = SnapshotSender(ME)
        self.now_ms = 1000

    @property
    def slot(self) -> int:
        return self.leases.state.applied_upto

    def fetch(self, node: int, slot: int = 0, offset: int = 0) -> list[SnapshotChunk]:
        self.leases.session()
        effects = Effects()
        self.sender.handle_fetch(FetchSnapshot(node, slot, offset), self.leases.state, effects)
        return [chunk for to, chunk in self.chunks(effects.sends) if to == node]

    def tick(self, after_ms: int = limits.SNAPSHOT_SLICE_INTERVAL_MS) -> dict[int, SnapshotChunk]:
        self.now_ms += after_ms
        effects = Effects()
        self.sender.tick(self.now_ms, self.leases.state, effects)
        assert not self.sender or self.sender.wake_at_ms > self.now_ms
        return dict(self.chunks(effects.sends))

    def tick_until_built(self) -> dict[int, SnapshotChunk]:
        for _ in range(1000):
            if sent := self.tick():
                return sent
        pytest.fail("no snapshot was made")

    @staticmethod
    def chunks(sends: list[Send]) -> list[tuple[int, SnapshotChunk]]:
        assert all(isinstance(send.to, Address) and send.to.role is Role.LEARNER for send in sends)
        return [(send.to.node, send.message) for send in sends]


@pytest.mark.usefixtures("small_slices")
def test_peers_that_request_a_snapshot_while_it_is_being_built_share_it() -> None:
    sender = Sender(records=50)
    assert [sender.fetch(node) for node in (2, 3, 2, 2, 4)] == [[]] * 5
    sender.tick()
    assert sender.sender.encoded_slices == 2
    sent = sender.tick_until_built()
    assert sender.sender.encoded_slices == 0
    assert sorted(sent) == [2, 3, 4]
    assert len({chunk.slot for chunk in sent.values()}) == len(sender.sender.retained) == 1
    assert sender.fetch(5)[0].slot == sent[2].slot, "a later peer gets it, too"


@pytest.mark.usefixtures("small_slices")
def test_a_peer_can_finish_its_snapshot_while_newer_ones_are_built() -> None:
    """A peer that needs a newer snapshot does not evict the older one."""
    sender = Sender(records=50)
    sender.fetch(2)
    first = sender.tick_until_built()[2]
    assert sender.fetch(3, 0, first.slot) == []
    second = sender.tick_until_built()[3]
    assert second.slot > first.slot
    (again,) = sender.fetch(2, first.slot, len(first.data))
    assert (again.slot, again.offset) == (first.slot, len(first.data))
    (repeated,) = sender.fetch(2)
    assert repeated.slot == first.slot, "it has not finished"


@pytest.mark.usefixtures("small_slices")
def test_at_most_two_snapshots_are_retained() -> None:
    """P10: each may be a gigabyte. The third one waits until a reader has finished."""
    sender = Sender(records=50)
    slots = []
    for node in (2, 3):
        sender.fetch(node, 0, sender.slot)
        slots.append(sender.tick_until_built()[node].slot)
    assert sender.fetch(4, 0, sender.slot) == []
    for _ in range(200):
        assert sender.tick() == {}
    assert [snapshot.slot for snapshot in sender.sender.retained] == slots[::-1]
    for _ in range(limits.SNAPSHOT_RETENTION_MS // 300):
        sender.fetch(3, slots[1], 1)
        sender.fetch(4, 0, slots[1])
        if sent := sender.tick(300):
            break
    assert sent or sender.tick_until_built()[4].slot > slots[1]


@pytest.mark.usefixtures("small_slices")
def test_idle_readers_do_not_block_another_peer() -> None:
    """Seed 8300003607: two members were removed while they fetched snapshots, and a new one waited for 26 s."""
    sender = Sender(records=50)
    start = sender.now_ms
    for node in (2, 3):
        sender.fetch(node, 0, sender.slot)
        sender.tick_until_built()
    assert sender.fetch(4, 0, sender.slot) == []
    while 4 not in sender.tick():
        assert sender.now_ms - start < limits.SNAPSHOT_RETENTION_MS / 2
    assert sender.now_ms - start >= READER_IDLE_MS
    assert len(sender.sender.retained) <= 2


@pytest.mark.usefixtures("small_slices")
def test_the_log_is_retained_for_a_peer_that_is_installing_its_snapshot() -> None:
    """The peer sends nothing meanwhile, and another reader may need the snapshot's memory."""
    sender = Sender(records=50)
    sender.fetch(2, 0, sender.slot)
    chunk = sender.tick_until_built()[2]
    installs = chunk.slot
    while chunk.offset + len(chunk.data) < chunk.total:
        (chunk,) = sender.fetch(2, installs, chunk.offset + len(chunk.data))
    sender.fetch(3, 0, sender.slot)
    sender.tick_until_built()
    assert sender.fetch(4, 0, sender.slot) == []
    while 4 not in (sent := sender.tick()):
        assert sender.sender
    assert 2 not in sent
    assert sender.sender.log_needed_after == installs


@pytest.mark.usefixtures("small_slices")
def test_a_peer_that_was_dropped_as_idle_continues_where_it_stopped_if_its_snapshot_is_retained() -> None:
    sender = Sender(records=50)
    sender.fetch(2)
    sender.fetch(3)
    first = sender.tick_until_built()[2]
    sender.fetch(3, first.slot, 100)
    sender.tick(limits.SNAPSHOT_RETENTION_MS + 1)
    assert len(sender.sender) == 1
    (chunk,) = sender.fetch(2, first.slot, 100)
    assert (chunk.slot, chunk.offset) == (first.slot, 100)


@pytest.mark.usefixtures("small_slices")
def test_a_snapshot_that_was_sent_in_full_makes_room_early_but_its_log_is_retained(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_LINGER_MS", limits.SNAPSHOT_RETENTION_MS)
    sender = Sender(records=5)
    slots = []
    for node in (2, 3):
        sender.fetch(node, 0, sender.slot)
        chunk = sender.tick_until_built()[node]
        sender.fetch(node, chunk.slot, chunk.total - 1)
        slots.append(chunk.slot)
    assert sender.fetch(4, 0, sender.slot) == []
    sender.tick()
    sender.tick(READER_IDLE_MS)
    assert [sender.tick_until_built()[4].slot] == [snapshot.slot for snapshot in sender.sender.retained]
    assert sender.sender.log_needed_after == slots[0]


def test_a_large_chunk_is_not_sent_again_while_it_may_be_on_its_way(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SMALL_MESSAGE_BYTES", 10)
    sender = Sender()
    (first,) = sender.fetch(2)
    sender.tick()
    assert sender.fetch(2, first.slot) == []
    sender.tick(limits.SNAPSHOT_LINGER_MS - 1)
    assert sender.fetch(2, first.slot) == [first]


@pytest.mark.usefixtures("small_slices")
def test_the_log_is_retained_while_a_snapshot_is_being_built() -> None:
    """Its slot is fixed long before its first chunk is sent, and a busy journal would move past it."""
    sender = Sender(records=50)
    sender.fetch(2)
    retained_after = []
    while 2 not in (sent := sender.tick()):
        retained_after.append(sender.sender.log_needed_after)
        sender.leases.session()
    assert 0 < min(retained_after) <= max(retained_after) <= sent[2].slot


@pytest.mark.usefixtures("small_slices")
def test_building_a_snapshot_stops_when_no_peer_waits_for_it() -> None:
    """P10: the state stops recording changes for it."""
    sender = Sender(records=50)
    sender.fetch(2)
    sender.tick()
    assert type(sender.leases.state.claims.changed) is not dict
    sender.tick(limits.SNAPSHOT_RETENTION_MS + 1)
    assert not sender.sender
    assert type(sender.leases.state.claims.changed) is dict


@pytest.mark.usefixtures("small_slices")
def test_building_a_snapshot_restarts_when_the_state_is_replaced() -> None:
    sender = Sender(records=50)
    sender.fetch(2)
    sender.tick()
    sender.leases = StateDriver(StateMachine.restore(sender.leases.state.snapshot()))
    sender.leases.session()
    assert sender.tick_until_built()[2].slot == sender.slot


def test_a_snapshot_is_not_shared_if_the_log_after_it_may_be_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer that installed it would need another one at once."""
    monkeypatch.setattr(limits, "JOURNAL_RETAIN_SLOTS", 10)
    sender = Sender()
    (first,) = sender.fetch(2)
    assert sender.fetch(3)[0].slot == first.slot
    for _ in range(10):
        sender.leases.session()
    assert sender.fetch(4)[0].slot == sender.slot


# --- backups ---------------------------------------------------------------------------------------------------------

ANN, BEN = ClientConnection(b"ann"), ClientConnection(b"ben")


class BackupSender(Sender):
    """A snapshot sender that also serves backup requests from clients."""

    def back_up(self, client: ClientConnection, slot: int = 0, offset: int = 0) -> list[BackupResponse]:
        """Apply one more slot, request a chunk, and return what is sent to the gateway."""
        self.leases.session()
        effects = Effects()
        self.sender.handle_backup(BackupRequest(client, FetchBackup(1, slot, offset)), self.leases.state, effects)
        return self.parts(effects.sends)

    def wait(self, *, quiet: bool = False) -> list[BackupResponse]:
        """Advance time until a chunk is sent."""
        for _ in range(2 * limits.BACKUP_RETENTION_MS // limits.SNAPSHOT_SLICE_INTERVAL_MS):
            self.now_ms += limits.SNAPSHOT_SLICE_INTERVAL_MS
            effects = Effects()
            self.sender.tick(self.now_ms, self.leases.state, effects)
            if parts := self.parts(effects.sends):
                return parts
            if not self.sender:
                break
        assert quiet, "no backup was made"
        return []

    @staticmethod
    def chunks(sends: list[Send]) -> list[tuple[int, SnapshotChunk]]:
        """Return the chunks sent to peers."""
        return Sender.chunks([send for send in sends if not isinstance(send.message, BackupResponse)])

    @staticmethod
    def parts(sends: list[Send]) -> list[BackupResponse]:
        return [send.message for send in sends if isinstance(send.message, BackupResponse)]


@pytest.mark.usefixtures("small_slices")
def test_a_backup_has_everything_that_was_applied_at_its_first_request() -> None:
    sender = BackupSender(records=50)
    assert sender.back_up(ANN) == []
    first = sender.slot
    assert sender.back_up(ANN) == [], "a repeated request changes nothing"
    (part,) = sender.wait()
    assert (part.connection, part.chunk.offset) == (ANN, 0)
    assert part.chunk.slot >= first
    data = part.chunk.data
    while len(data) < part.chunk.total:
        (part,) = sender.back_up(ANN, part.chunk.slot, len(data))
        data += part.chunk.data
    assert StateMachine.restore(data).applied_upto == part.chunk.slot
    assert sender.sender.log_needed_after == 0, "the journal keeps nothing for a backup"


@pytest.mark.usefixtures("small_slices")
def test_a_second_client_gets_its_backup_once_the_first_has_finished_or_left() -> None:
    sender = BackupSender(records=50)
    sender.back_up(ANN)
    (part,) = sender.wait()
    assert sender.back_up(BEN) == []
    (again,) = sender.back_up(ANN, part.chunk.slot, len(part.chunk.data))
    assert again.chunk.slot == part.chunk.slot, "it is not disturbed"
    assert sender.wait(quiet=True) == [], "it is gone"
    sender.back_up(BEN)
    (other,) = sender.wait()
    assert (other.connection, other.chunk.slot > part.chunk.slot) == (BEN, True)


@pytest.mark.usefixtures("small_slices")
def test_peer_catch_up_takes_priority_over_a_backup() -> None:
    """P10: at most two snapshots are retained, and a slow client must not lock out a peer."""
    sender = BackupSender(records=50)
    sender.back_up(ANN)
    sender.wait()
    sender.fetch(2, 0, sender.slot)
    first = sender.tick_until_built()[2].slot
    assert len(sender.sender.retained) == 2
    sender.fetch(3, 0, sender.slot)
    for _ in range(1000):
        if sender.tick():
            break
    assert [snapshot.slot > first for snapshot in sender.sender.retained] == [True, False]
