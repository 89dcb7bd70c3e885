"""Removes the elapsed marks that are in a command's way, ahead of their turn (P14 in docs/reference/guarantees.md).

After a downtime, a million marks can be due at once, and an entry removes only `ENTRY_WORK_MAX` of them. No outcome may
depend on how far that has got. Queries skip such marks, and `resume_grants` finds the claims that wait for them.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from ...wire import causes
from ...wire import commands as c
from ...wire.resources import Resource
from ...wire.results import Details, Failed
from ..context import Context
from ..tables.marks.table import Marks
from .scheduler import Scheduler


class ElapsedMarks:
    def __init__(self, context: Context, marks: Marks, scheduler: Scheduler) -> None:
        self._context = context
        self._scheduler = scheduler
        self._marks = marks

    def clear_way(self, operation: object) -> None:
        """Remove the elapsed marks that an operation names."""
        if self._marks.find_elapsed() is not None:
            with self._on_behalf_of_nobody():
                self._clear_names(operation)

    def _clear_names(self, operation: object) -> None:
        match operation:
            case c.Claim() | c.ClaimAny() | c.ClaimPermits():
                self._scheduler.end_elapsed_marks(operation.namespace, operation.resources, self._context.clock_ms)
            case c.ClaimWithKey(_, _, claim):
                self._clear_names(claim)
            case c.PathIsFree(namespace, path) | c.Pin(namespace, path) | c.CompleteLate(namespace, path):
                self._scheduler.end_elapsed_marks(namespace, (Resource(path),), self._context.clock_ms)
            case c.Release(token) | c.Break(token):
                if (mark := self._marks.record(token)) is not None and self._marks.has_elapsed(mark):
                    self._scheduler.end_mark(mark, causes.ELAPSED)
            case c.Transact(checks, steps):
                for part in (*checks, *steps):
                    self._clear_names(part)

    def make_room(self, refusal: Failed) -> bool:
        """Remove an elapsed mark that counts against the limit in a refusal. Return whether to try again."""
        match refusal.details:
            case (Details("marks_of_key" | "bytes_of_key", (owner,)),):
                scope = self._marks.usage.of_key(owner)
            case (Details("marks_in_namespace", (namespace,)),):
                scope = self._marks.usage.in_namespace(namespace)
            case (Details("marks" | "state_full"),):
                scope = self._marks.usage.cluster
            case _:
                return False
        if self._context.budget <= 0 or (mark := self._marks.find_elapsed(scope)) is None:
            return False
        with self._on_behalf_of_nobody():
            self._scheduler.end_mark(mark, causes.ELAPSED)
        return True

    @contextmanager
    def _on_behalf_of_nobody(self) -> Iterator[None]:
        """Time has ended these marks, so their events must not name the client whose command met them."""
        context = self._context
        client = context.key_name, context.address
        context.key_name = context.address = ""
        yield
        context.key_name, context.address = client
