"""An upper bound on the budget that a batch spends on searching pools, which causes no event."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire.events import Event
from lessor.core.wire.resources import Mode

from ...support.model.mark_steps import Name, list_names

if TYPE_CHECKING:
    from .turns import Turns

OPENINGS: Final = ("released", "expired", "broken", "amended", "unmarked", "semaphore_updated")
"""The events that can free a name, apart from those that end a wait."""


class PoolWork:
    """However many waiters a pool has, it is searched once per postponed run and once per change to its names."""

    def __init__(self) -> None:
        self.work = 0
        self.costly: list[int] = []  # the waiters for which a search takes budget
        self._locks: dict[tuple[int, Name], None] = {}
        self._delays: dict[int, list[Name]] = {}

    def record(self, state: StateMachine, events: list[Event], turns: "Turns", *, has_run: bool) -> None:
        """Follow a slot. `has_run` means that earlier slots have left grants to it."""
        locks = {
            (claim.claim, (claim.namespace, resource.path)): None
            for claim in state.claims.by_number.values()
            for resource in claim.resources
            if claim.token and resource.mode == Mode.WRITE
        }
        delays = {record.number: list_names(record) for record in state.tombstones.records() if record.closed_until_ms}
        locked = {name for _, name in locks.keys() & self._locks.keys()}  # throughout the slot, so no search sees them
        reopened = [names for number, names in self._delays.items() if number not in delays]
        self._locks, self._delays = locks, delays
        pools = turns.list_pools()
        costs = {pool: len(set(pool) - locked) // limits.LOOKUPS_PER_WORK for pool in pools.values()}
        self.costly = [claim for claim, pool in pools.items() if costs[pool]]
        changes = [*reopened, *_list_changes(events, turns)] if self.costly else []
        self.work = sum(
            cost * (has_run + sum(_affects(names, pool) for names in changes)) for pool, cost in costs.items()
        )


def _list_changes(events: list[Event], turns: "Turns") -> Iterator[list[Name]]:
    yield from (list_names(waiter.request) for waiter in (*turns.removed, *turns.visited))
    for event in events:
        if event.kind in OPENINGS:
            yield [(event.namespace, path) for path in (event.path, *event.others)]


def _affects(names: list[Name], pool: tuple[Name, ...]) -> bool:
    """The pause after a restore lists no names, and blocks them all."""
    return not names or any(
        namespace in ("", pool_namespace) and path[: len(pool_path)] == pool_path[: len(path)]
        for namespace, path in names
        for pool_namespace, pool_path in pool
    )
