"""Looks at a cluster from this machine, in bounded time and without changing anything."""

import time
from collections.abc import Iterable, Sequence
from typing import Final

from ....client.shared.credentials import credentials_of
from ....client.status import NodeStatus, ask_status
from ....core.effects import Role
from ....core.endpoints import of_role
from ....transport import sockets
from ....transport.clock import awake_ns
from ....transport.feed import FeedSubscriber
from ....transport.resolver import unresolved
from .model import Seen

BETWEEN_S: Final = 1.0
"""The least time between two looks at the clocks. Within it a clock that is off by 1 % gains ten milliseconds, which is
more than an answer takes."""

STEP_MS: Final = 20
"""How long to wait for one feed before looking at the next one."""


def look(endpoints: Sequence[str], timeout_s: float) -> Seen:
    """Ask the nodes, try their feeds, and ask again. Each step takes up to `timeout_s`, and the rest a few seconds."""
    latest = {node.endpoint: node for node in ask_status(endpoints, timeout_s).nodes}
    answered = [node for node in latest.values() if node.answer is not None]
    feeds: list[str] = []
    if answered:
        began = time.monotonic()
        feeds = _reached_feeds([node.endpoint for node in answered], timeout_s)
        time.sleep(max(0.0, began + BETWEEN_S - time.monotonic()))
        asked = dict.fromkeys([*(node.endpoint for node in answered), *_unnamed(answered, latest)])
        latest |= {node.endpoint: node for node in ask_status(list(asked), timeout_s).nodes}
    silent = [endpoint for endpoint, node in latest.items() if node.answer is None]
    return Seen(
        given=tuple(endpoints),
        nodes=tuple(latest.values()),
        earlier=tuple(answered),
        unresolved=tuple(unresolved(silent)) if silent else (),
        feeds=tuple(feeds),
        wall_ns=time.time_ns() - awake_ns(),
    )


def _unnamed(answered: Sequence[NodeStatus], asked: Iterable[str]) -> list[str]:
    """Return the addresses in `--cluster` of the members that have not answered at the user's endpoints."""
    answers = [node.answer for node in answered if node.answer is not None]
    found = {answer.node for answer in answers}
    members = [member for answer in answers for member in answer.members]
    return [member.endpoint for member in members if member.node not in found and member.endpoint not in asked]


def _reached_feeds(endpoints: Sequence[str], timeout_s: float) -> list[str]:
    """Return the endpoints whose event feed can be reached. This subscribes to a namespace without events."""
    context = sockets.make_context(credentials_of())
    readers: dict[str, FeedSubscriber] = {}
    reached: list[str] = []
    try:
        for endpoint in endpoints:
            readers[endpoint] = FeedSubscriber(context, of_role(endpoint, Role.FEED), namespace="lessor doctor")
        deadline = time.monotonic() + timeout_s
        while len(reached) < len(readers) and time.monotonic() < deadline:
            for endpoint, reader in readers.items():
                if endpoint not in reached and reader.wait_connected(STEP_MS):
                    reached.append(endpoint)
    finally:
        for reader in readers.values():
            reader.close()
        sockets.end_context(context)
    return reached
