"""Checks `spread` from its handlers' point of view."""

from collections import defaultdict
from operator import attrgetter

from ..config import SHARDS, TTL_S
from ..history import HandlerBegan, HandlerEnded, Record, ShardCensus, select
from .verdict import Verdict, Violation


def check_handlers(history: list[Record]) -> Verdict:
    """Check that a handler ends before its lease is released, and before the next one begins unless it was paused."""
    runs = sorted(select(history, HandlerEnded), key=attrgetter("began"))
    violations: list[Violation] = []
    active: dict[str, list[HandlerEnded]] = defaultdict(list)
    for run in runs:
        active[run.shard] = [other for other in active[run.shard] if other.ended > run.began]
        for other in active[run.shard]:
            if not _is_explained_by_pause(other, run):
                holders = f"{other.client} (token {other.token}) and {run.client} (token {run.token})"
                violations.append(Violation(run.began, f"{holders} both ran shard {run.shard} at the same time"))
        active[run.shard].append(run)
        if run.was_released:
            message = f"{run.client} released shard {run.shard} (token {run.token}) before its handler had ended"
            violations.append(Violation(run.ended, message))
    return Verdict("one handler for each shard", len(runs), tuple(violations))


def _is_explained_by_pause(first: HandlerEnded, second: HandlerEnded) -> bool:
    """A pause explains nothing that came before it, nor a handler that carries on for long after it."""
    return 0 < first.paused < second.began and first.ended < first.resumed + TTL_S


def check_recovery(history: list[Record]) -> Verdict:
    """Check that all shards are running again once all faults are healed."""
    censuses = select(history, ShardCensus)
    violations = [
        Violation(census.at, f"shard {shard} was not running after all faults were healed")
        for census in censuses
        for shard in census.idle
    ]
    return Verdict("all shards run in the end", len(censuses) * len(SHARDS), tuple(violations))


def find_idle_shards(history: list[Record]) -> tuple[str, ...]:
    """Return the shards that have no running handler at the end of a history."""
    running = {(run.shard, run.client, run.at) for run in select(history, HandlerBegan)}
    running -= {(run.shard, run.client, run.began) for run in select(history, HandlerEnded)}
    return tuple(sorted(set(SHARDS) - {shard for shard, _, _ in running}))
