"""Checks that no record of the state changes without being saved.

A node writes only the records that their tables list as changed. If one is missing there, the node restarts with
another state than its peers have (P1).
"""

from copy import copy
from typing import Any

from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import clear_changes, count_changes, take_changes
from lessor.core.state.tables.renewals import apply_renewals

KEYS = {"sessions": "session", "claims": "claim", "marks": "token"}
"""The field that identifies a record, in the tables where that is not `number`."""


class SavedRows:
    """The rows that a node would have on disk if it saved after every entry."""

    def __init__(self, state: StateMachine) -> None:
        self.state = state
        self._rows = {name: self._copy_records(name) for name in state.saved_tables}
        clear_changes(state)

    def save_and_check(self) -> None:
        state, tables = self.state, self.state.saved_tables
        for name, numbers in take_changes(state, count_changes(state)).items():
            for number in numbers:
                if (record := tables[name].record(number)) is None:
                    self._rows[name].pop(number, None)
                else:
                    self._rows[name][number] = copy(record)
        loaded = self._rows | {"claims": {number: copy(row) for number, row in self._rows["claims"].items()}}
        apply_renewals(loaded["renewals"].values(), loaded["claims"].values())
        for name in state.tables:
            records = self._copy_records(name)
            for number in records.keys() | loaded[name].keys():
                record, row = records.get(number), loaded[name].get(number)
                assert record == row, f"slot {state.applied_upto} did not save {record} in {name}, which has {row}"

    def _copy_records(self, name: str) -> dict[int, Any]:
        records = self.state.saved_tables[name].records()
        return {getattr(record, KEYS.get(name, "number")): copy(record) for record in records}
