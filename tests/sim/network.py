"""The simulated network: it drops, delays, duplicates and reorders packets, and its links can be cut or slow.

This also applies between clients and nodes. TCP never duplicates a packet, but no guarantee relies on that.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from lessor.core.wire.messages import Accept, Fetched, Promise, SnapshotChunk

from .clock import MS

if TYPE_CHECKING:
    from .world import World

REPLAY_AFTER_MS = 4000

PACKET_OVERHEAD_BYTES, MESSAGE_BYTES = 110, 25
"""Estimates for the headers of a packet, including those of TCP/IP, and for a message without its payload."""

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
        self.bytes_per_s: dict[int, int] = {}  # the machines whose bandwidth differs from the world's
        self._busy_until_us: dict[int, int] = {}  # by machine for its uplink, and by its negative for its downlink
        self.bytes_sent: Counter[tuple[int, int]] = Counter()  # the payload on each link that has a bandwidth
        self.packets = 0
        self.lost = 0
        self.repeated = 0
        self.healed = False  # no more loss
        self.intercepted: list[InFlight] | None = None  # in `any_order.py`: packets in transit between nodes

    def send(self, sender: int, receiver: int, deliver: Callable[..., None], *args: Any) -> None:
        """Call `deliver(*args)` when the packet arrives, unless it is lost."""
        world, random, options = self.world, self.random, self.options
        self.packets += 1
        link = (sender, receiver)
        sent_us = self._transmit(link, args[-1]) if options.bandwidth_kbit or self.bytes_per_s else world.now_us
        if self.healed:
            world.call_at(sent_us + options.latency_us + int(random() * options.jitter_us), deliver, *args)
            return
        if self.intercepted is not None and sender < 100 and receiver < 100:
            self.intercepted.append((link, deliver, *args))
            return
        if link in self.cuts or (options.loss and random() < options.loss):
            self.lost += 1
            return
        world.call_at(sent_us + self._draw_latency_us(link), self.arrive, link, deliver, *args)
        if sender < 100 and receiver < 100:
            repeat, replay = options.repeat, options.replay
        else:
            repeat, replay = options.repeat_client, options.replay_client
        if repeat and random() < repeat:
            self.repeated += 1
            world.call_at(sent_us + self._draw_latency_us(link), self.arrive, link, deliver, *args)
        if replay and random() < replay:
            self.repeated += 1
            late_us = int(random() * REPLAY_AFTER_MS * MS)
            world.call_at(sent_us + self._draw_latency_us(link) + late_us, self.arrive, link, deliver, *args)

    def _transmit(self, link: tuple[int, int], content: bytes | Sequence[Any]) -> int:
        """Return when a packet has passed the sender's uplink and the receiver's downlink, which are FIFO queues."""
        payload = len(content) if isinstance(content, bytes) else sum(map(_payload_bytes, content))
        size = PACKET_OVERHEAD_BYTES + payload + (0 if isinstance(content, bytes) else MESSAGE_BYTES * len(content))
        self.bytes_sent[link] += payload
        sent_us = now_us = self.world.now_us
        for queue in (link[0], -link[1]):
            if rate := self.bytes_per_s.get(abs(queue), self.options.bandwidth_kbit * 125):
                self._busy_until_us[queue] = max(now_us, self._busy_until_us.get(queue, 0)) + size * 10**6 // rate
                sent_us = max(sent_us, self._busy_until_us[queue])
        return sent_us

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


def _payload_bytes(message: Any) -> int:
    match message:
        case Accept():
            return len(message.entry)
        case Fetched() | Promise():
            return sum(len(vote.entry) for vote in message.votes)
        case SnapshotChunk():
            return len(message.data)
        case _:
            return 0
