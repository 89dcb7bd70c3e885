"""Replays a conversation between clients and the service, each time with one fault on one packet."""

import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ...support.fake_service import LATENCY_MS, DeliveryPolicy, Hop, World


@dataclass(frozen=True, slots=True)
class Fault:
    """What happens to one packet of a conversation."""

    name: str
    delays: tuple[float, ...]
    breaks: bool = False  # whether the connection breaks too

    def __str__(self) -> str:
        return self.name


FAULTS = (
    Fault("lost", ()),
    Fault("lost with its connection", (), breaks=True),
    Fault("arrives as its connection breaks", (LATENCY_MS,), breaks=True),
    Fault("repeated", (LATENCY_MS, LATENCY_MS, 40.0, 900.0)),
    Fault("overtaken", (7.0,)),
    Fault("late", (750.0,)),
)


def with_fault(world: World, index: int, fault: Fault) -> DeliveryPolicy:
    """Return a delivery policy that applies the fault to packet `index`."""

    def delivery(hop: Hop) -> Sequence[float]:
        if hop.index != index:
            return (LATENCY_MS,)
        if fault.breaks:
            client = world.clients[hop.client - 1]
            world.at(world.now + LATENCY_MS, lambda: client.lose_connection(hop.node), after=1)
        return fault.delays

    return delivery


def each_fault(scenario: Callable[[World], None], nodes: int = 3) -> int:
    """Play a conversation without faults, then with each fault on each packet; return the number of runs."""
    world = World(nodes)
    scenario(world)
    count = len(world.hops)
    for index, fault in itertools.product(range(count), FAULTS):
        world = World(nodes)
        world.delivery = with_fault(world, index, fault)
        try:
            scenario(world)
        except Exception as error:
            error.add_note(f"packet {index} of {count}: {fault}")
            raise
    return 1 + count * len(FAULTS)
