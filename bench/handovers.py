"""Derives the moves, the time unowned and the overlaps of a spread from the times at which its handlers ran."""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from operator import attrgetter


@dataclass(slots=True)
class Run:
    """One call of a handler. It has no end while it is running."""

    replica: str
    shard: int
    began: float
    ended: float = math.inf


def count_minimum_moves(loads: Mapping[str, int], replicas: Collection[str], added: int = 0) -> int:
    """Return how many shards must move to even out these loads over `replicas`, which also get `added` new ones."""
    total = sum(loads.values())
    share, extra = divmod(total + added, len(replicas))
    heaviest_first = sorted((loads.get(replica, 0) for replica in replicas), reverse=True)
    return total - sum(min(load, share + (rank < extra)) for rank, load in enumerate(heaviest_first))


def find_gaps(runs: Iterable[Run]) -> Iterator[tuple[Run, float]]:
    """Yield each run but a shard's first, and how long the shard was unowned before it. An overlap is negative."""
    free_since: dict[int, float] = defaultdict(lambda: -math.inf)
    for run in sorted(runs, key=attrgetter("began")):
        if run.shard in free_since:
            yield run, run.began - free_since[run.shard]
        free_since[run.shard] = max(free_since[run.shard], run.ended)
