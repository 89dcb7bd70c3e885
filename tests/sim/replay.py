"""Applies the log of a simulated world in a separate process and prints a digest of the results.

Nodes differ in their hash seeds, in the limits that affect only how a node works, and in their restarts. None of this
may affect the results of the log.
"""

import hashlib
import random
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.state.tables.claims import Claims
from lessor.core.wire.codec import decode, dumps, to_list
from lessor.core.wire.entries import Batch
from lessor.core.wire.traits import QUERIES

PER_NODE_PREFIXES = (
    "CONNECTIONS_ ELECTION_ EVENTS_RETAINED FETCH_ GATEWAY_ HEARTBEAT_ DEFERRED_MESSAGES_ JOURNAL_ LEADER_ "
    "PAGE_ PINGS_MERGED_ PROPOSER_ RETRANSMIT_ SAVE_ SLOTS_ SNAPSHOT_ SUMMARY_ WINDOW_"
).split()
"""Prefixes of the limits that each node may have for itself."""


def _order_by_hash() -> None:
    original = Claims.records
    Claims.records = lambda self: sorted(original(self), key=lambda claim: hash(claim.holder))  # type: ignore[method-assign]


def _decide_by_own_limit() -> None:
    limits.CLAIMS_MAX = limits.WINDOW_SLOTS  # type: ignore[misc]


BUGS: dict[str, Callable[[], None]] = {"hash": _order_by_hash, "limit": _decide_by_own_limit}
"""Bugs that this must reveal: an order that depends on hashes, and a decision by a limit of this node alone."""


def replay(entries: list[bytes], rng: random.Random) -> str:
    """Return a digest of everything that a node does with this log, with occasional restarts."""
    digest, state = hashlib.sha256(), StateMachine()
    for slot, data in enumerate(entries, start=1):
        entry = decode(data)
        outcome = state.apply(slot, entry)
        commands: list[Any] = [decode(command) for command in entry.commands] if isinstance(entry, Batch) else []
        changes = [
            [tag, to_list(result)]
            for command, (tag, result) in zip(commands, outcome.responses, strict=False)
            if not isinstance(command.operation, QUERIES)  # each node has its own memory of events
        ]
        digest.update(dumps([changes, [to_list(item) for item in (*outcome.notices, *outcome.events)]]))
        if slot % 10 == 0:
            digest.update(state.snapshot())
        if rng.random() < 0.05:
            state = StateMachine.restore(state.snapshot())
    return digest.hexdigest()


def main(log: str, seed: str, bug: str = "") -> None:
    """Replay a file with one entry per line as the node of this seed."""
    assert all(any(name.startswith(prefix) for name in vars(limits)) for prefix in PER_NODE_PREFIXES)
    rng = random.Random(int(seed))
    for name, value in list(vars(limits).items()):
        if name.startswith(tuple(PER_NODE_PREFIXES)) and isinstance(value, int):
            setattr(limits, name, rng.randint(1, 2 * value) if rng.random() < 0.5 else rng.randint(1, 5))
    if bug:
        BUGS[bug]()
    print(replay([bytes.fromhex(line) for line in Path(log).read_text().split()], rng))


if __name__ == "__main__":
    main(*sys.argv[1:])
