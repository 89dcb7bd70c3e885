"""The clock anchor: the client detects expiry on its own clock, and never too late (P3, P4, P8)."""

import bisect
import math
import random
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

import pytest

from lessor.client import clock
from lessor.client.clock import DRIFT_MARGIN, Anchor
from lessor.core import limits
from lessor.platforms.clock import select_clocks

from ..support.fake_service import Hop, World
from ..support.machine import FakeClocks
from ..support.tiers import mostly_deep, mostly_slow

DRIFT = limits.CLOCK_RATE_DRIFT_PPM / 1_000_000


# --- one response ----------------------------------------------------------------------------------------------------


def test_no_lease_is_safe_before_the_first_response() -> None:
    anchor = Anchor()
    assert not anchor.is_set
    assert anchor.safe_until_ms(10**12) == 0


def test_a_lease_is_safe_for_its_remaining_time_from_sending_less_the_margin() -> None:
    anchor = Anchor()
    anchor.update(sent_ms=50_000, received_ms=50_900, clock_ms=7_000)
    assert anchor.is_set
    assert anchor.clock_ms == 7_000
    left_ms = 30_000
    assert anchor.safe_until_ms(7_000 + left_ms) == pytest.approx(50_000 + left_ms * (1 - DRIFT_MARGIN), abs=2)
    assert anchor.safe_until_ms(7_000 + left_ms) <= 50_000 + left_ms * (1 - DRIFT_MARGIN)


def test_a_later_response_never_shortens_a_lease() -> None:  # P4
    anchor = Anchor()
    anchor.update(1_000, 1_001, 500)
    before = anchor.safe_until_ms(9_000)
    anchor.update(1_000, 4_000, 900)
    assert anchor.safe_until_ms(9_000) == before, "a slow response gives a looser bound"
    anchor.update(6_000, 6_001, 5_000)
    assert anchor.safe_until_ms(9_000) >= before


def test_a_paused_lease_clock_is_noticed_at_the_next_response() -> None:
    anchor = Anchor()
    anchor.update(1_000, 1_001, 500)
    anchor.update(61_000, 61_001, 510)
    assert anchor.safe_until_ms(10_510) == pytest.approx(71_000, abs=20)


def test_others_consider_a_lease_over_late_enough_even_on_a_fast_clock() -> None:
    anchor = Anchor()
    anchor.update(1_000, 1_200, 500)
    assert anchor.estimate_expiry_ms(10_500) >= 1_200 + 10_000 * (1 + DRIFT_MARGIN) - 1
    anchor.update(2_000, 2_100, 400)
    assert anchor.clock_ms == 500, "a response that comes late is not the newest"


# --- many responses, drifting clocks, a paused lease clock -----------------------------------------------------------


@dataclass
class LeaseClock:
    """A piecewise linear lease clock: (start, value at the start, rate)."""

    pieces: list[tuple[float, float, float]] = field(default_factory=list)

    @classmethod
    def draw(cls, rng: random.Random, until: float) -> "LeaseClock":
        pieces = []
        at, value = 0.0, rng.choice([0.0, rng.random() * 1e9])
        while at < until:
            rate = rng.choice([1 + DRIFT, 1 + DRIFT, 1.0, 1 - DRIFT, 0.0, rng.random()])
            pieces.append((at, value, rate))
            length = rng.choice([rng.random() * 10, rng.random() * 1_000, rng.random() * 30_000])
            at, value = at + length, value + rate * length
        return cls([*pieces, (at, value, 1 + DRIFT)])

    def at(self, time: float) -> float:
        start, value, rate = self.pieces[bisect.bisect(self.pieces, (time, math.inf, 0)) - 1]
        return value + (time - start) * rate

    def reaches(self, value: float) -> float:
        """Return the earliest time at which the clock shows `value`."""
        after = bisect.bisect_left(self.pieces, value, key=lambda piece: piece[1])
        start, low, rate = self.pieces[max(0, after - 1)]
        return start + max(0.0, value - low) / rate if rate else start


@pytest.mark.slow
@pytest.mark.parametrize("block", mostly_deep(mostly_slow(range(6)), keep=2))
def test_no_lease_counts_as_held_after_the_lease_clock_reaches_its_end(block: int) -> None:
    for seed in range(20 * block, 20 * block + 20):
        check_random_clocks(seed)


def check_random_clocks(seed: int) -> None:
    rng = random.Random(seed)
    lease_clock = LeaseClock.draw(rng, until=200_000)
    rate = 1 + rng.choice([-DRIFT, DRIFT, rng.uniform(-DRIFT, DRIFT)])
    offset = rng.choice([0.0, rng.random() * 1e9])
    anchor = Anchor()
    leases: list[tuple[int, float]] = []  # expiry on the lease clock, and in real time

    def local_ms(at: float) -> int:
        return int(offset + rate * at)

    def check(at: float) -> None:
        for expires_at_ms, ends_at in leases:
            believed = local_ms(at) < anchor.safe_until_ms(expires_at_ms)
            assert not believed or at < ends_at, f"seed {seed}: {expires_at_ms} ended {at - ends_at} ms ago"

    now = 0.0
    for _ in range(60):
        now += rng.choice([0.0, rng.random(), rng.random() * 3_000])
        first_sent = now
        now += rng.choice([0.0, 0.0, rng.random() * 2_000])  # the retry that arrived
        now += rng.choice([0.0, rng.random(), rng.random() * 100, rng.random() * 5_000])
        stamp = int(lease_clock.at(now))
        ttl_ms = rng.choice([0, 1, 100, rng.randrange(60_000), limits.TTL_MS_MAX])
        leases.append((stamp + ttl_ms, lease_clock.reaches(stamp + ttl_ms)))
        now += rng.choice([0.0, rng.random() * 100, rng.random() * 5_000])
        anchor.update(local_ms(first_sent), local_ms(now), stamp)
        check(now)
        leases = [(expires, ends) for expires, ends in leases if ends > now - 20_000]
        for _, ends_at in [*leases]:
            check(max(now, ends_at))


@pytest.mark.parametrize("ttl_ms", [100, 999, 30_000, 3_600_000, limits.TTL_MS_MAX])
def test_a_lease_loses_only_the_margin_and_the_request_time(ttl_ms: int) -> None:  # P4
    anchor = Anchor()
    anchor.update(sent_ms=777, received_ms=999, clock_ms=1_000)
    assert (
        777 + ttl_ms * (1 - DRIFT_MARGIN) - 2
        <= anchor.safe_until_ms(1_000 + ttl_ms)
        <= 777 + ttl_ms * (1 - DRIFT_MARGIN)
    )


def test_a_late_response_to_the_first_attempt_counts_from_the_first_attempt() -> None:  # P3
    world = World()
    client = world.client()
    world.finish(client.acquire("warm"))
    sent_ms = client.now_ms
    world.delivery = lambda hop: (900.0,) if not hop.up and hop.node == 1 else (1.0,) if hop.node == 1 else ()
    outcome = client.acquire(ttl_ms=3_000, auto_renew=False)
    world.finish(outcome)
    assert outcome.at == sent_ms - client.offset_ms + 901
    assert sum(hop.up for hop in world.hops if hop.at > sent_ms - client.offset_ms) >= 1, "it was sent again"
    assert client.protocol.safe_until_ms(outcome.lease) <= sent_ms + 3_000
    world.run(3_000)


# --- the same with the real protocol, messages and a service ---------------------------------------------------------


@pytest.mark.parametrize("seed", mostly_deep(mostly_slow(range(15)), keep=3))
def test_no_client_holds_longer_than_the_service_under_random_clocks_and_delays(seed: int) -> None:
    rng = random.Random(seed)
    world = World(rate=1 + rng.choice([DRIFT, DRIFT, -DRIFT, 0]), leader=0)
    world.now = rng.random() * 1_000
    world.elect(1)

    def delivery(hop: Hop) -> Sequence[float]:
        draw = rng.random()
        if draw < 0.1:
            return ()
        return (0.0,) if draw < 0.5 else (rng.random(),) if draw < 0.8 else (rng.random() * 1_500,)

    world.delivery = delivery
    for _ in range(3):
        world.client(
            session_timeout_ms=rng.choice([500, 4_000]),
            rate=1 + rng.choice([-DRIFT, DRIFT, 0]),
            offset_ms=rng.random() * 10**9,
        )
    for _ in range(50):
        client = rng.choice(world.clients)
        name = rng.choice(["x", "y"])
        match rng.randrange(6):
            case 0:
                client.acquire(name, rng.choice([0, 100, 1_000]), timeout_ms=2_000, auto_renew=rng.random() < 0.5)
            case 1:
                client.acquire(name, rng.choice([0, 300, 3_000]), timeout_ms=0, detached=False)
            case 2 if client.held_leases():
                client.renew(rng.choice(client.held_leases()), rng.choice([0, 100, 5_000]))
            case 3 if client.held_leases():
                client.release(rng.choice(client.held_leases()))
            case 4:
                world.pause_clock(rng.random() * 2_000)
            case 5:
                world.depose()
                world.run(rng.random() * 300)
                world.elect(rng.randrange(1, 4))
            case _:
                pass
        world.run(rng.choice([rng.random(), rng.random() * 400]))
    world.heal()
    world.run(10_000)
    assert world.service.kinds.count("granted") >= 1


# --- the machine's own clock -----------------------------------------------------------------------------------------


def test_setting_the_wall_clock_does_not_move_the_clients_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    before = clock.now_ms()
    monkeypatch.setattr(time, "time_ns", lambda: 0)
    monkeypatch.setattr(time, "time", lambda: 0.0)
    now_ms = clock.now_ms()
    assert before <= now_ms <= clock.now_ms()


@pytest.mark.parametrize("slewing", [0.1, -0.1])
@pytest.mark.parametrize("whose", ["the leader's", "the holder's"])
def test_slewed_clocks_never_let_two_clients_hold(slewing: float, whose: str) -> None:  # P3
    """Linux's adjtimex slews by at most ten percent."""
    leader, holder = FakeClocks(), FakeClocks()
    (leader if whose == "the leader's" else holder).slewing = slewing
    node_ns, client_ns = select_clocks(leader)[0], select_clocks(holder)[1]
    began_ns = node_ns()
    anchor = Anchor()
    anchor.update(client_ns() // 1_000_000, client_ns() // 1_000_000, 0)
    safe_until_ms = anchor.safe_until_ms(10_000)
    while client_ns() // 1_000_000 < safe_until_ms:
        for machine in (leader, holder):
            machine.advance(0.001)
    lease_clock_ms = (node_ns() - began_ns) // 1_000_000
    assert 9_950 <= lease_clock_ms <= 10_000, "the holder has stopped before the lease clock reaches the end, not long"
