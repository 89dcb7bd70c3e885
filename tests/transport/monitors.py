"""Waits for the events of a socket monitor."""

import zmq

from lessor.transport.sockets import Socket, read_events

from ..support.waiting import until


def wait_for(monitor: Socket, *events: int) -> list[int]:
    """Wait until a monitor has reported these events in this order; return all events up to then."""
    seen: list[int] = []

    def poll() -> bool:
        seen.extend(event for event, _ in read_events(monitor))
        remaining = iter(seen)
        return all(event in remaining for event in events)

    until(poll, f"the events {[zmq.Event(event) for event in events]!r}", interval=0.005)
    return seen
