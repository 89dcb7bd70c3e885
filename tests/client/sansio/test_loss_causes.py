"""A lease that expires names the cause that took up most of the time in which it could have been renewed."""

import pytest

from lessor.client.sansio.event_loop import LoopState
from lessor.client.states import Loss

from ...support.fake_service import World

TTL_MS = 30_000

PAUSED = Loss.EXPIRED, "it expired while this process was paused"
STARVED = Loss.EXPIRED, "it expired while another thread kept the GIL, so that the client's thread could not run"
OUTAGE = Loss.UNREACHABLE, "it expired before it could be renewed"


class Holder:
    """A client that reports its turns and its CPU time as the engine does."""

    def __init__(self, ttl_ms=TTL_MS):
        self.world, self.cpu_ms = World(), 0
        self.client = self.world.client()
        self.protocol = self.client.protocol
        self.protocol.stalls.read_cpu_ms = lambda: self.cpu_ms
        self.world.finish(outcome := self.client.acquire("x", ttl_ms))
        self.lease = outcome.lease
        self.lease.set_in_use(True)

    def cut_off(self):
        self.world.delivery = lambda _: ()

    def run(self, ms, cpu_share=0.0):
        for _ in range(ms // 500):
            self.world.run(500)
            self.cpu_ms += int(500 * cpu_share)
            self.protocol.handle_pause(self.client.now_ms, self.client.now_ms)

    def stall(self, ms, cpu_share=0.0):
        """Return what the caller would be told before the engine's next turn, and then take that turn."""
        since_ms = self.client.now_ms
        self.client.offset_ms += ms
        self.cpu_ms += int(ms * cpu_share)
        early = self.protocol.explain_expiry(self.lease, self.client.now_ms)
        self.protocol.handle_pause(since_ms, self.client.now_ms)
        self.client.turn()
        return early

    @property
    def loss(self):
        return self.lease.loss, self.lease.reason


@pytest.mark.parametrize(("cpu_share", "cause"), [(0, PAUSED), (0.25, STARVED), (1, STARVED)])
def test_the_cpu_time_tells_a_pause_from_a_starved_engine(cpu_share, cause):
    holder = Holder()
    holder.run(5_000, cpu_share=1)
    assert holder.stall(TTL_MS, cpu_share) == holder.loss == cause


@pytest.mark.parametrize("ttl_ms", [TTL_MS, 0])
@pytest.mark.parametrize("cpu_share", [0, 1])
def test_stalls_between_which_a_renewal_goes_unanswered_are_not_the_cause(cpu_share, ttl_ms):
    holder = Holder(ttl_ms)
    holder.cut_off()
    for _ in range(TTL_MS // 1_000):
        holder.stall(1_000, cpu_share)
    assert holder.loss == OUTAGE


def test_an_engine_that_gets_no_turn_after_its_renewal_is_starved():
    holder = Holder()
    holder.stall(TTL_MS // 2, cpu_share=1)
    holder.stall(TTL_MS, cpu_share=1)
    assert holder.loss == STARVED


@pytest.mark.parametrize("cpu_share", [0, 1])
def test_a_stall_at_the_end_of_an_outage_is_not_its_cause(cpu_share):
    holder = Holder()
    holder.cut_off()
    holder.run(TTL_MS - 2_000)
    assert holder.stall(60_000, cpu_share) == holder.loss == OUTAGE


def test_a_pause_that_leaves_no_time_for_a_renewal_is_not_an_outage():
    holder = Holder()
    holder.cut_off()
    holder.stall(TTL_MS - 500)
    holder.run(1_000)
    assert holder.loss == PAUSED


@pytest.mark.parametrize("ttl_ms", [TTL_MS, 0])
@pytest.mark.parametrize(("state", "word"), [(LoopState.STOPPED, "stopped"), (LoopState.LATE, "blocked")])
def test_a_lease_that_was_left_to_expire_blames_the_event_loop(state, word, ttl_ms):
    holder = Holder(ttl_ms)
    holder.lease.set_in_use(state is LoopState.STOPPED)
    holder.protocol.handle_loop_state(state)
    holder.run(2 * max(ttl_ms, holder.protocol.session_timeout_ms))
    assert holder.loss == (Loss.EXPIRED, f"it was not renewed, because its event loop was {word}")


def test_a_blocked_loop_is_not_blamed_for_a_lease_that_was_being_renewed():
    holder = Holder()
    holder.protocol.handle_loop_state(LoopState.LATE)
    holder.cut_off()
    holder.run(TTL_MS)
    assert holder.loss == OUTAGE


def test_a_loop_that_has_resumed_is_not_blamed_for_a_later_outage():
    holder = Holder()
    holder.protocol.handle_loop_state(LoopState.STOPPED)
    holder.run(TTL_MS - 2_000)
    holder.protocol.handle_loop_state(LoopState.ON_TIME)
    holder.client.turn()
    holder.run(1_000)
    holder.cut_off()
    holder.run(TTL_MS)
    assert holder.loss == OUTAGE
