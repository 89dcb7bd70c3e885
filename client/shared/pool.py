"""A pool of interchangeable names, and the order in which a worker tries them. There is no I/O here."""

import operator
import random
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import islice, takewhile
from typing import Final

from ...core import limits
from ...core.text import format_name
from ...core.wire.commands import Claim, ClaimAny
from ...core.wire.events import FREEING_KINDS, Event
from ...core.wire.resources import Resource
from ...core.wire.validation import check_path, check_pool_count, fits_in_pool
from ..errors import BadRequest
from ..resources import Name, to_list, to_path
from ..sansio.causes import NESTING_RULE
from ..sansio.pool_requests import draw_stride
from ..sansio.watch import WatchEvent
from .nesting_warnings import warn_about_nesting

Path = tuple[str, ...]

FIRST_BATCHES: Final = (4, 16, limits.RESOURCES_PER_CLAIM_MAX)
"""How many names a worker's first requests offer. Few are usually enough, and each one adds to the log."""


class Pool:
    """Validated names, which never change. All the waiters of a process share them."""

    def __init__(self, names: Iterable[Name]) -> None:
        self.paths = sorted({to_path(name) for name in names})
        if not self.paths:
            raise BadRequest("at least one name is required")
        for path in self.paths:
            check_path(path)
        self.resources = tuple([Resource(path) for path in self.paths])
        self.members = frozenset(self.paths)
        self.ancestors = frozenset([path[:depth] for path in self.paths for depth in range(len(path))])
        if parents := self.members & self.ancestors:
            problem = f"a pool cannot use {format_name(min(parents))} and the names below it at once: {NESTING_RULE}"
            warn_about_nesting("pool", min(parents), problem)
        levels = map(set, zip(*[path[:-1] for path in self.paths], strict=False))
        self.parent = self.paths[0][: len(list(takewhile(lambda segments: len(segments) == 1, levels)))]
        self._valid_count = 1  # any smaller count is valid too
        longest = max([len("".join(path).encode()) for path in self.paths])
        self.batch_max = min(limits.RESOURCES_PER_CLAIM_MAX, limits.CLAIM_PATHS_BYTES_MAX // max(1, longest))

    def check_count(self, count: int) -> None:
        """Raise BadRequest unless one lease can take this many of the names, whichever they are."""
        if count > self._valid_count:
            check_pool_count(self.paths, count)
            if not fits_in_pool(self.paths):
                raise BadRequest(
                    f"with a count above 1, a pool must have at most {limits.POOL_NAMES_MAX} names, with "
                    f"{limits.POOL_SEGMENTS_MAX} segments and {limits.POOL_BYTES_MAX} bytes in total; split the pool"
                )
            self._valid_count = count

    def to_claim(self, plain: Claim, count: int) -> ClaimAny:
        """Return a claim for `count` of the names, on the terms of a plain one."""
        terms = plain.holder, plain.data, plain.ttl_ms, plain.wait_ms, plain.detached, plain.max_hold_ms, plain.chain
        return ClaimAny(plain.namespace, self.resources, *terms, count=count)

    def may_free_name(self, event: Event) -> bool:
        """Return whether an event ends something on, above or below one of the names."""
        paths = (event.path, *event.others)
        return event.kind in FREEING_KINDS and bool(self.list_covering(paths) or self.ancestors.intersection(paths))

    def list_covering(self, paths: Iterable[Path]) -> list[Path]:
        """Return the names that are on or above these paths."""
        return [path[:depth] for path in paths for depth in range(len(path) + 1) if path[:depth] in self.members]


@lru_cache(16)
def _parse_cached(names: tuple[Name, ...], _spelling: str) -> Pool:
    """`_spelling`, the `repr` of the names, separates equal cache keys: ("gpu", 1) and the invalid ("gpu", 1.0)."""
    return Pool(names)


@lru_cache(16)
def _spell(names: tuple[Name, ...]) -> tuple[tuple[Name, ...], str]:
    """Return the first equal names that were seen, and their spelling. Most callers pass the very same objects."""
    return names, repr(names)


def parse_pool(names: Iterable[Name]) -> Pool:
    """Return the pool of these names. Validating a large one again for each caller would cost more than its lock."""
    items = tuple(to_list(names))
    try:
        seen, spelling = _spell(items)
        return _parse_cached(items, spelling if all(map(operator.is_, items, seen, strict=False)) else repr(items))
    except TypeError:  # a path may be a list, which has no hash
        return Pool(items)


class Candidates:
    """The names that may be free: the rest of a sweep over the pool, and then those that were freed since.

    A sweep has a random start and stride, so that callers rarely collide, and nobody pays for a shuffle. A name keeps
    its place in line until it has been granted or refused, so every free name gets its turn.
    """

    def __init__(self, pool: Pool, rng: random.Random | None = None) -> None:
        rng, size = rng or random.SystemRandom(), len(pool.paths)  # forked workers must not share a seed
        self._pool = pool
        self._position = rng.randrange(size)
        self._stride = draw_stride(size, rng.random)
        self._unswept = size
        self._next: OrderedDict[Path, None] = OrderedDict()  # the front of the line, which `peek` has returned
        self._freed: OrderedDict[Path, None] = OrderedDict()
        self._refused: OrderedDict[Path, None] = OrderedDict()  # not candidates; the oldest refusal comes first

    def __bool__(self) -> bool:
        return bool(self._next or self._unswept or self._freed)

    def peek(self, count: int) -> list[Path]:
        """Return the next names to try. They stay candidates until `drop`, in case the request fails."""
        paths = self._pool.paths
        while len(self._next) < count and self._unswept:
            self._next[paths[self._position * self._stride % len(paths)]] = None
            self._position, self._unswept = self._position + 1, self._unswept - 1
        while len(self._next) < count and self._freed:
            self._next[self._freed.popitem(last=False)[0]] = None
        return list(islice(self._next, count))

    def drop(self, offered: Sequence[Path], granted: Path | None = None) -> None:
        """Forget the names that a claim has tried. Those after the granted name were not tried, so they stay."""
        for path in offered:
            for names in (self._next, self._freed, self._refused):
                names.pop(path, None)
            if path == granted:
                break
            self._refused[path] = None

    def give_back(self, path: Path) -> None:
        """Put a name that the caller no longer holds at the end of the line, behind one that was refused earlier.

        A caller that can always take its own names again never waits, so it would not hear that others are free.
        """
        if self._refused:
            self._freed[self._refused.popitem(last=False)[0]] = None
        self._freed[path] = None

    def add_all(self) -> None:
        """Sweep the whole pool, beginning with the names that were tried longest ago."""
        self._unswept = len(self._pool.paths)

    def handle_event(self, event: WatchEvent) -> None:
        if not isinstance(event, Event):
            self.add_all()
            return
        paths = (event.path, *event.others)
        if event.kind == "granted":
            for path in paths:
                self._freed.pop(path, None)
        elif event.kind in FREEING_KINDS:
            self._freed.update(dict.fromkeys(self._pool.list_covering(paths)))
            if self._pool.ancestors.intersection(paths):
                self.add_all()
