"""Tells storage which records have changed, and lists all of them for a snapshot."""

from itertools import islice
from typing import Any

from ...wire.codec import to_list
from ..components import Components
from ..records import count_snapshot_tables


def count_changes(state: Components) -> int:
    """Return an upper bound on the number of records that the next save must write or delete."""
    return sum(len(table.changed) for table in state.saved_tables.values()) + len(state.claims.renewals.orphans)


def take_changes(state: Components, count: int) -> dict[str, list[int]]:
    """Mark up to `count` changed records as clean, and return their numbers by table."""
    changes = {}
    state.claims.collect_orphans()
    for name, table in state.saved_tables.items():
        changes[name] = numbers = list(islice(table.changed, count))
        count -= len(numbers)
        for number in numbers:
            del table.changed[number]
    return changes


def put_back_changes(state: Components, changes: dict[str, list[int]]) -> None:
    """Undo `take_changes`, because those records were not written after all."""
    for name, numbers in changes.items():
        state.saved_tables[name].changed.update(dict.fromkeys(numbers))


def clear_changes(state: Components) -> None:
    """Mark all records as clean."""
    state.claims.renewals.orphans.clear()
    for table in state.saved_tables.values():
        table.changed.clear()


def to_primitives(state: Components) -> list[Any]:
    """Return the contents of a snapshot as nested lists of numbers, strings and bytes."""
    rows = [list(map(to_list, table.records())) for table in state.tables.values()]
    return [to_list(state.header), *rows[: count_snapshot_tables(state.header.version)]]
