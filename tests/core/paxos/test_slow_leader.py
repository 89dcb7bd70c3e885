"""A leader that is slow or busy keeps leading, keeps its lease clock running, and reports the lag."""

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.diagnostics.health import LAG_WINDOW_S, ROLES, HealthTracker, ReplicationProgress
from lessor.core.effects import Role
from lessor.core.paxos.proposer import Stage
from lessor.core.paxos.term_clock import TermClock
from lessor.core.wire.codec import decode
from lessor.core.wire.messages import Accept, Alive, HeartbeatResponse, Progress, Submit, Tick

from ...support.tiers import mostly_slow
from ..support.proposers import leader


def choose_next_slot(core):
    core.step(Progress(core.applied_upto + 1, 0, core.ballot, voters=core.members))


@pytest.mark.parametrize("slot_ms", mostly_slow([100, 500, 1_000]))
@pytest.mark.parametrize("queue_length", mostly_slow([1, 8]))
def test_p13_the_clock_keeps_running_but_ages_no_queued_command_by_much(monkeypatch, slot_ms, queue_length):
    monkeypatch.setattr(limits, "BATCH_COMMANDS_MAX", 1)
    core = leader().core
    term, start_ms = core.term, core.now_ms
    for elapsed_ms in range(50, 40_001, 50):
        while len(term.pending) < queue_length:
            core.step(Submit(core.ballot, (b"%d" % term.elapsed_ms,)))
        if elapsed_ms % slot_ms == 0:
            choose_next_slot(core)
        before_ms = term.elapsed_ms
        for send in core.step(Tick(start_ms + elapsed_ms)).sends:
            if isinstance(send.message, Accept):
                batch = decode(send.message.entry)
                assert all(batch.elapsed_ms - int(queued_at) <= limits.LEADER_STALL_MS for queued_at in batch.commands)
        assert 0 <= term.elapsed_ms - before_ms <= 50, "P3: it never catches up"
    assert term.elapsed_ms >= 40_000 * min(1, limits.LEADER_STALL_MS / (slot_ms * queue_length))
    assert term.elapsed_ms + core.counters.skipped_ms == 40_000


@pytest.mark.parametrize("batch_size", [1, 2, 5])
def test_p13_renewals_overtake_other_commands_without_starving_them(monkeypatch, batch_size):
    monkeypatch.setattr(limits, "BATCH_COMMANDS_MAX", batch_size)
    core, slots = leader().core, {}
    core.step(Submit(core.ballot, (b"release",) * 100))
    for _ in range(200 // batch_size):
        core.step(Submit(core.ballot, (b"renew",) * batch_size, tuple(range(batch_size))))
        for send in core.step(Tick(core.now_ms + 10)).sends:
            if isinstance(send.message, Accept):
                slots[send.message.slot] = decode(send.message.entry).commands
        choose_next_slot(core)
    proposed = [command for commands in slots.values() for command in commands]
    assert proposed[0] == b"renew"
    assert proposed.count(b"release") == 100


@pytest.mark.parametrize("queued", [0, 1, 9])
@pytest.mark.parametrize("own", [0, 3])
def test_p7_nothing_that_is_submitted_later_overtakes_an_expedited_command(queued, own):
    term = leader().core.term
    term.submit((b"claim",) * queued)
    term.submit((b"claim", b"report"), (1,))
    term.submit_first([b"own"] * own)
    term.submit((b"ping",), (0,))
    assert term.pending.index(b"report") < term.pending.index(b"ping")


def test_p13_the_clock_runs_even_if_every_tick_is_late():
    clock = TermClock()
    for _ in range(11):
        clock.advance(limits.LEADER_STALL_MS + 1, has_slots_in_flight=False)
    assert clock.elapsed_ms == 10 * limits.HEARTBEAT_MS


def test_a_leader_that_makes_progress_stays_although_its_gateway_and_followers_answer_no_checks():
    core = leader().core
    core.step(Alive(Role.GATEWAY))
    for _ in range(50):
        core.step(Submit(core.ballot, (b"command",)))
        core.step(Tick(core.now_ms + 100))
        assert core.stage is Stage.LEADER
        choose_next_slot(core)


@pytest.mark.parametrize(("waits_ms", "stage"), [([700], Stage.LEADER), ([700, 100, 100, 100, 100], Stage.FOLLOWER)])
def test_a_leader_waits_longer_for_a_slot_only_while_slots_are_slow(waits_ms, stage):
    core = leader().core
    for wait_ms in (*waits_ms, 2_000):
        core.step(Submit(core.ballot, (b"command",)))
        for _ in range(wait_ms // 100):
            core.step(HeartbeatResponse(core.ballot, core.peers[0], 0))
            core.step(Tick(core.now_ms + 100))
        choose_next_slot(core)
    assert core.stage is stage


@pytest.mark.parametrize(
    ("skipped_ms", "lag_ms"),
    [([200] * LAG_WINDOW_S, 200), ([20] * LAG_WINDOW_S, 0), ([0, 9_000], 0), ([200] * 20 + [0] * LAG_WINDOW_S, 0)],
)
def test_only_a_lasting_lag_is_reported(skipped_ms, lag_ms):
    health, ballot = HealthTracker(1), Ballot(1, 1)
    for second in range(len(skipped_ms) + 1):
        progress = ReplicationProgress(ballot, ballot, (ballot, 1), 1, sum(skipped_ms[:second]))
        health.tick(progress)
    for role in ROLES:
        health.record_response(role)
    assert health.vitals(progress).expiry_lag_ms == lag_ms
