"""Simulates nodes that serve clients below the baseline. `api/test_previous_nodes.py` runs real ones."""

from dataclasses import replace

from lessor.core.wire import versions
from lessor.core.wire.requests import Response


def serve_below_baseline(world):
    """Make the nodes of a `World` execute requests at any state version, and report that version."""
    send = world.send_from_node

    def stamp(message):
        version = world.service.state.header.version
        return replace(message, version=version) if isinstance(message, Response) else message

    world.send_from_node = lambda node, sends: send(node, [replace(it, message=stamp(it.message)) for it in sends])
    if world.service.header.version == versions.FIRST:
        world.service.state.header.cluster = 0
    for gateway in world.service.gateways.values():
        gateway.summary = replace(gateway.summary, version=versions.BASELINE)
    return world
