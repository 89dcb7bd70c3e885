"""Drops a namespace, which affects every table. Creating or altering one is a method of its own table."""

from dataclasses import dataclass

from ...wire import causes, versions
from ...wire.commands import DropNamespace
from ...wire.results import NAMESPACE_IN_USE, NO_SUCH_NAMESPACE, Done, Result
from ..context import Context, failed
from ..tables.marks.table import Marks
from ..tables.namespaces import Namespaces
from ..tables.pins import Pins
from ..tables.registers import Registers
from ..tables.sessions import Session, Sessions
from .backlog import Backlog
from .semaphores import Semaphores


@dataclass(eq=False, repr=False)
class NamespaceCommands:
    _context: Context
    _namespaces: Namespaces
    _sessions: Sessions
    _marks: Marks
    _pins: Pins
    _registers: Registers
    _semaphores: Semaphores
    _backlog: Backlog

    def drop(self, operation: DropNamespace, session: Session) -> Result:
        """Remove a namespace and, with `force`, its contents. Sessions survive and see an empty namespace."""
        name = operation.name
        tables = (self._semaphores.table, self._pins.table, self._registers.table)
        claim_count = self._namespaces.claim_counts.get(name, 0)
        record_count = sum(record.namespace == name for table in tables for record in table.records())
        has_contents = claim_count or record_count
        exists_implicitly = has_contents and self._context.header.version >= versions.SPACE_RECLAMATION
        if not exists_implicitly and not self._namespaces.is_created(name):
            return failed(NO_SUCH_NAMESPACE, "namespace_not_created", name=(name,))
        session_count = sum(
            other.record.namespace == name and other is not session for other in self._sessions.in_order()
        )
        if (has_contents or session_count) and not operation.force:
            return failed(NAMESPACE_IN_USE, "namespace_used", claim_count, record_count, session_count, name=(name,))
        self._clear(name)
        self._namespaces.drop(name)
        return Done(changed=True)

    def _clear(self, name: str) -> None:
        for pin in self._pins.table.records():
            if pin.namespace == name:
                self._pins.table.drop((name, pin.path))
                self._marks.on_unpinned(name, pin.path)
        self._backlog.break_claims(causes.NAMESPACE_DROPPED, name)
        for semaphore in self._semaphores.table.records():
            if semaphore.namespace == name:
                self._semaphores.drop((name, semaphore.path))
        for register in self._registers.table.records():
            if register.namespace == name:
                self._registers.table.drop((name, register.path))
