"""Prepares a downloaded snapshot in slices, so that the learner keeps responding while it installs a large state.

The snapshot is decoded, checked and indexed, and its records are written to the lease tables. None of that takes effect
until the learner writes `ReplaceState`, so a crash leaves the old state or the new one. The old state must not change
in the meantime, because the lease tables cannot save it.
"""

from collections.abc import Callable, Generator
from typing import Any, Final

from .. import limits
from ..effects import Effects
from ..errors import Malformed
from ..state.containers.steps import Steps
from ..state.machine import StateMachine
from ..state.persistence.snapshot_reader import read_snapshot
from ..state.quotas.size import record_bytes
from ..wire.messages import BeginInstall, DropRecords, StageRecords

type _Slices[T] = Generator[None, None, T]

PASS_BYTES: Final = 32
"""What one pass over a record in memory counts as, in a slice of `INSTALL_SLICE_BYTES`."""

PASSES: Final = 5
"""Roughly how often checking and indexing pass over a record. Only the reported percentage depends on it."""

DECODED_PERCENT, BUILT_PERCENT, WRITTEN_PERCENT = 30, 55, 99
"""The percentage at the end of each stage, by their typical durations. The rest is the commit."""


class Installation:
    """The way from the bytes of a snapshot to a state that `ReplaceState` can commit quickly."""

    def __init__(
        self, source: int, slot: int, data: bytearray, old: StateMachine, is_old_saved: Callable[[], bool]
    ) -> None:
        self.source = source
        self.slot = slot
        self.slices = 0
        self.percent = 0
        self._writes: list[Any] = []
        self._steps = self._prepare(data, old, is_old_saved)

    def run_slice(self, effects: Effects) -> StateMachine | None:
        """Return the new state once it is ready. Raises the same errors as `StateMachine.restore`."""
        self.slices += 1
        try:
            next(self._steps)
        except StopIteration as end:
            state: StateMachine = end.value
            return state
        while self._writes:
            effects.write(self._writes.pop(0))
        return None

    def _prepare(self, data: bytearray, old: StateMachine, is_old_saved: Callable[[], bool]) -> _Slices[StateMachine]:
        parts = yield from self._track(read_snapshot(data), len(data), DECODED_PERCENT)
        del data
        count = sum(map(len, parts[1]))
        state = yield from self._track(StateMachine.build(*parts), PASSES * count, BUILT_PERCENT, PASS_BYTES)
        if state.applied_upto != self.slot:
            raise Malformed(f"it ends at slot {state.applied_upto}")
        size = old.context.size.total_bytes + state.context.size.total_bytes
        if size > limits.INSTALL_SLICE_BYTES:
            while not is_old_saved():  # a later save would commit half of the new records
                yield
            yield from self._track(self._write(old, state), size, WRITTEN_PERCENT)
            yield  # the commit gets a turn of its own
        return state

    def _track[T](self, steps: Steps[T], total: int, end_percent: int, weight: int = 1) -> _Slices[T]:
        """Group a stage's steps into slices. They add up to about `total` units, of `weight` bytes each."""
        start_percent, done = self.percent, 0
        while True:
            before = done
            try:
                while (done - before) * weight < limits.INSTALL_SLICE_BYTES:
                    done += next(steps)
            except StopIteration as end:
                self.percent = end_percent
                result: T = end.value
                return result
            self.percent = start_percent + (end_percent - start_percent) * done // max(done, total)
            yield

    def _write(self, old: StateMachine, state: StateMachine) -> Steps[None]:
        self._writes.append(BeginInstall(state.header.version))
        old_count = sum(map(len, old.saved_tables.values()))
        slices = 1 + old.context.size.total_bytes // limits.INSTALL_SLICE_BYTES
        for _ in range(slices):
            self._writes.append(DropRecords(1 + old_count // slices))
            yield limits.INSTALL_SLICE_BYTES
        for name, table in state.tables.items():
            records, size = [], 0
            for number in table.numbers_after(0):
                records.append(record := table.record(number))
                size += record_bytes(record) + (table[number].cached_bytes if name == "sessions" else 0)
                if size >= limits.INSTALL_SLICE_BYTES:
                    self._writes.append(StageRecords(name, tuple(records)))
                    yield size
                    records, size = [], 0
            if records:
                self._writes.append(StageRecords(name, tuple(records)))
                yield size
