"""The parts of the replicated state, and how they are connected. Each part uses only those created before it."""

from typing import Any

from .commands.access import AccessControl
from .commands.backlog import Backlog
from .commands.endings import Endings
from .commands.semaphores import Semaphores
from .containers.deadlines import Deadlines
from .context import Context
from .records import StateHeader
from .tables.claims import Claims
from .tables.marks.table import Marks
from .tables.namespaces import Namespaces
from .tables.pins import Pins
from .tables.pools import Pools
from .tables.registers import Registers
from .tables.sessions import Sessions
from .tables.tombstones import Tombstones
from .waiters.absences import Absences
from .waiters.scheduler import Scheduler


class Components:
    """An empty state. `StateMachine` applies entries to it, `saving` reads it and `loading` fills it."""

    def __init__(self, header: StateHeader) -> None:
        self.header = header
        self.context = context = Context(header)
        self.deadlines = deadlines = Deadlines()
        self.namespaces = namespaces = Namespaces(context)
        self.tombstones = tombstones = Tombstones(context)
        self.pins = pins = Pins(context)
        self.open_sessions = sessions = Sessions(context, deadlines)
        self.pools = pools = Pools(context)
        self.marks = marks = Marks(context, namespaces, pins)
        self.claims = claims = Claims(context, deadlines, sessions, namespaces, tombstones, pins, pools, marks)
        self.waiters = waiters = Scheduler(context, claims, sessions, deadlines, tombstones)
        self.endings = Endings(context, claims, waiters, deadlines, sessions, namespaces, tombstones, pins)
        self.absences = Absences(context, claims, waiters, sessions)
        self.backlog = Backlog(context, claims, waiters, self.endings, sessions, namespaces)
        self.semaphores = Semaphores(context, claims, waiters, namespaces, self.backlog)
        self.registers = Registers(context, claims)
        self.access = AccessControl(context, self.registers, claims, sessions, self.backlog)

    @property
    def tables(self) -> dict[str, Any]:
        """The components that store records, keyed by table name as in `RECORD_KINDS`.

        Each provides `record(number)`, `records()` and `changed`.
        """
        return {
            "sessions": self.open_sessions,
            "claims": self.claims,
            "lapses": self.tombstones,
            "semaphores": self.semaphores.table,
            "pins": self.pins.table,
            "registers": self.registers.table,
            "namespaces": self.namespaces.table,
            "marks": self.marks,
            "pools": self.pools.table,
        }

    @property
    def saved_tables(self) -> dict[str, Any]:
        """`tables`, and the renewals that bring the saved claims up to date."""
        return self.tables | {"renewals": self.claims.renewals}
