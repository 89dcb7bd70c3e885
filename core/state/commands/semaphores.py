"""Persistent semaphores, which are created and deleted explicitly, as in YDB.

Ephemeral semaphores have no record: they exist only in the queues, for as long as they have claims.

Labels such as P4 refer to docs/reference/guarantees.md.
"""

from ... import limits
from ...wire.causes import SEMAPHORE_DELETED
from ...wire.commands import CreateSemaphore, DeleteSemaphore, ResizeSemaphore, UpdateSemaphore
from ...wire.events import EventKind
from ...wire.resources import Mode, Resource
from ...wire.results import (
    NO_SUCH_NAMESPACE,
    NO_SUCH_SEMAPHORE,
    SEMAPHORE_EXISTS,
    SEMAPHORE_IN_USE,
    TOO_MANY,
    Done,
    Failed,
    Result,
)
from ..context import Context, Key, failed
from ..records import SemaphoreRecord
from ..tables.claims import Claims
from ..tables.namespaces import Namespaces
from ..tables.table import Table
from ..waiters.scheduler import Scheduler
from .backlog import Backlog


class Semaphores:
    def __init__(
        self, context: Context, claims: Claims, scheduler: Scheduler, namespaces: Namespaces, backlog: Backlog
    ) -> None:
        self.table: Table[SemaphoreRecord] = Table(context.size)
        self._context = context
        self._claims = claims
        self._scheduler = scheduler
        self._namespaces = namespaces
        self._backlog = backlog

    def create(self, operation: CreateSemaphore, *, strict: bool) -> Result:
        """Create a semaphore, unless the path already has a semaphore or any claims."""
        namespace, path = operation.namespace, operation.path
        if strict and not self._namespaces.is_created(namespace):
            return failed(NO_SUCH_NAMESPACE, "no_namespace", name=(namespace,))
        if self.table.lookup((namespace, path)) is not None:
            return failed(SEMAPHORE_EXISTS, "semaphore_exists", name=path)
        if len(self.table) >= limits.SEMAPHORES_MAX:
            return failed(TOO_MANY, "semaphores", limits.SEMAPHORES_MAX)
        queues = self._claims.queues.get(namespace)
        if queues is not None and queues.is_claimed(path):
            return failed(SEMAPHORE_IN_USE, "claimed", name=path)
        record = SemaphoreRecord(self._context.next_record_number(), namespace, path, operation.limit, operation.data)
        record.owner = self._context.data_owner
        self.insert(record)
        self._emit("semaphore_created", record)
        return Done(changed=True)

    def insert(self, record: SemaphoreRecord) -> None:
        self.table.put((record.namespace, record.path), record)
        self._claims.ensure_queues(record.namespace).limits[record.path] = record.limit

    def check_exists(self, namespace: str, path: tuple[str, ...]) -> Failed | None:
        """Return a refusal if the semaphore does not exist."""
        if self.table.lookup((namespace, path)) is None:
            return failed(NO_SUCH_SEMAPHORE, "no_semaphore", name=path)
        return None

    def update(self, operation: UpdateSemaphore) -> Result:
        """Replace a semaphore's data."""
        key: Key = (operation.namespace, operation.path)
        record = self.table.lookup(key)
        if record is None:
            return failed(NO_SUCH_SEMAPHORE, "no_semaphore", name=operation.path)
        if record.data == operation.data:
            return Done(changed=False)
        record.data, record.owner = operation.data, self._context.data_owner
        self.table.put(key, record)
        self._emit("semaphore_updated", record)
        return Done(changed=True)

    def resize(self, operation: ResizeSemaphore) -> Result:
        """Change a semaphore's limit and grant the claims that now fit. Current holders keep their units (P4).

        The new limit is refused if a waiter needs more units than that, since the waiter would block the queue forever.
        """
        namespace, path, limit = operation.namespace, operation.path, operation.limit
        record = self.table.lookup((namespace, path))
        if record is None:
            return failed(NO_SUCH_SEMAPHORE, "no_semaphore", name=path)
        if record.limit == limit:
            return Done(changed=False)
        queues = self._claims.ensure_queues(namespace)
        largest_request = queues.max_units_requested(path)
        if largest_request > limit:
            return failed(SEMAPHORE_IN_USE, "waited_for", largest_request, name=path)
        record.limit = queues.limits[path] = limit
        self.table.put((namespace, path), record)
        self._emit("semaphore_updated", record)
        self._scheduler.grant_ready(namespace, (Resource(path, Mode.COUNT, 1),))
        return Done(changed=True)

    def delete(self, operation: DeleteSemaphore) -> Result:
        """Delete a semaphore. With `force`, also end all claims on it and notify their sessions."""
        namespace, path = operation.namespace, operation.path
        refusal = self.check_exists(namespace, path)
        if refusal is not None:
            return refusal
        queues = self._claims.ensure_queues(namespace)
        if queues.is_claimed(path):
            if not operation.force:
                return failed(SEMAPHORE_IN_USE, "semaphore_used", name=path)
            self._backlog.break_claims(SEMAPHORE_DELETED, namespace, path)
        self._emit("semaphore_deleted", self.drop((namespace, path)))
        return Done(changed=True)

    def drop(self, key: Key) -> SemaphoreRecord:
        """Remove a semaphore. The caller must have started a sweep of its claims."""
        namespace, path = key
        self._claims.ensure_queues(namespace).limits.pop(path)
        self._claims.drop_queues_if_empty(namespace)
        return self.table.drop(key)

    def _emit(self, kind: EventKind, record: SemaphoreRecord) -> None:
        self._context.emit(kind, namespace=record.namespace, path=record.path)
