"""The simulated network: it drops, delays, duplicates and reorders packets, and its links can be cut.

This also applies between clients and nodes. TCP never duplicates a packet, but no guarantee relies on that.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from .clock import MS

if TYPE_CHECKING:
    from .world import World

REPLAY_AFTER_MS = 4000

InFlight = tuple[Any, ...]
"""A packet in transit between two nodes: its link, the function to call on arrival, and the arguments."""


class Network:
    """Carries packets between machines. Node numbers start at 1, client numbers at 101."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.random = world.random
        self.options = world.options
        self.cuts: dict[tuple[int, int], None] = {}
        self.extra_delay_us: dict[tuple[int, int], int] = {}
        self.packets = 0
        self.lost = 0
        self.repeated = 0
        self.healed = False  # no more loss
        self.intercepted: list[InFlight] | None = None  # in `any_order.py`: packets in transit between nodes

    def send(self, sender: int, receiver: int, deliver: Callable[..., None], *args: Any) -> None:
        """Call `deliver(*args)` when the packet arrives, unless it is lost."""
        world, random, options = self.world, self.random, self.options
        self.packets += 1
        if self.healed:
            world.call_at(world.now_us + options.latency_us + int(random() * options.jitter_us), deliver, *args)
            return
        link = (sender, receiver)
        if self.intercepted is not None and sender < 100 and receiver < 100:
            self.intercepted.append((link, deliver, *args))
            return
        if link in self.cuts or (options.loss and random() < options.loss):
            self.lost += 1
            return
        world.call_at(world.now_us + self._draw_latency_us(link), self.arrive, link, deliver, *args)
        if sender < 100 and receiver < 100:
            repeat, replay = options.repeat, options.replay
        else:
            repeat, replay = options.repeat_client, options.replay_client
        if repeat and random() < repeat:
            self.repeated += 1
            world.call_at(world.now_us + self._draw_latency_us(link), self.arrive, link, deliver, *args)
        if replay and random() < replay:
            self.repeated += 1
            late_us = int(random() * REPLAY_AFTER_MS * MS)
            world.call_at(world.now_us + self._draw_latency_us(link) + late_us, self.arrive, link, deliver, *args)

    def reachable(self, first: int, second: int) -> bool:
        """Return whether packets pass both ways."""
        return (first, second) not in self.cuts and (second, first) not in self.cuts

    def heal(self) -> None:
        """Stop losing packets; those in transit still arrive."""
        self.healed = True
        self.cuts.clear()
        self.extra_delay_us.clear()

    def _draw_latency_us(self, link: tuple[int, int]) -> int:
        random, options = self.random, self.options
        latency_us = options.latency_us + int(random() * options.jitter_us)
        if options.slow and random() < options.slow:
            latency_us += int(random() * options.slow_ms * MS)
        return latency_us + int(random() * self.extra_delay_us.get(link, 0))

    def arrive(self, link: tuple[int, int], deliver: Callable[..., None], *args: Any) -> None:
        """Deliver a packet, unless its link is cut."""
        if link not in self.cuts:
            deliver(*args)
