"""The parts of the replicated state, and how they are connected.

Every part is built here, and uses only those built before it. A part builds nothing but its own indexes and helpers.
"""

from typing import Any

from .commands.access import AccessControl
from .commands.backlog import Backlog
from .commands.claim_checks import ClaimChecks
from .commands.claims import ClaimCommands
from .commands.deaths import Deaths
from .commands.endings import Endings
from .commands.keyed_claims import KeyedClaims
from .commands.mark_results import MarkResults
from .commands.marks import MarkCommands
from .commands.namespaces import NamespaceCommands
from .commands.pools import PoolClaims
from .commands.releases import Releases
from .commands.semaphores import Semaphores
from .commands.space import SpaceChecker
from .commands.transactions import Transactions
from .containers.deadlines import Deadlines
from .context import Context
from .history.events import History
from .queries.evaluation import Queries
from .queries.redaction import Redactor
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
from .waiters.elapsed_marks import ElapsedMarks
from .waiters.scheduler import Scheduler


class Components:
    """An empty state. `StateMachine` applies entries to it, `saving` reads it and `loading` fills it."""

    def __init__(self, header: StateHeader) -> None:
        self.header = header
        self.context = context = Context(header)
        self.deadlines = deadlines = Deadlines()
        self.history = History()
        self.intervals = context.intervals

        # tables
        self.namespaces = namespaces = Namespaces(context)
        self.tombstones = tombstones = Tombstones(context)
        self.pins = pins = Pins(context)
        self.open_sessions = sessions = Sessions(context, deadlines)
        self.pools = pools = Pools(context)
        self.marks = marks = Marks(context, namespaces, pins)
        self.claims = claims = Claims(context, deadlines, sessions, namespaces, tombstones, pins, pools, marks)
        self.registers = registers = Registers(context, claims)

        # waiters
        self.waiters = waiters = Scheduler(context, claims, sessions, deadlines, tombstones)
        self.absences = Absences(context, claims, waiters, sessions)
        self._elapsed_marks = ElapsedMarks(context, marks, waiters)
        sessions.on_return = self.absences.on_return  # the only connection to a later part

        # commands
        self.endings = endings = Endings(context, claims, waiters, deadlines, sessions, namespaces, tombstones, pins)
        self.backlog = backlog = Backlog(context, claims, waiters, endings, sessions, namespaces)
        self.semaphores = semaphores = Semaphores(context, claims, waiters, namespaces, backlog)
        self.access = access = AccessControl(context, registers, claims, sessions, backlog)
        checks = ClaimChecks(context, claims, namespaces, tombstones)
        self._claim_commands = ClaimCommands(context, claims, checks, waiters, endings, namespaces, tombstones)
        self._keyed = keyed = KeyedClaims(
            context, claims, registers.keys, waiters, endings, access, self._claim_commands
        )
        self._space = SpaceChecker(
            context, claims, waiters.permits, pins, registers, semaphores, access, tombstones, keyed
        )
        self._mark_commands = MarkCommands(
            context, claims, checks, self._claim_commands, waiters, namespaces, tombstones
        )
        self._pool_claims = PoolClaims(context, claims, checks, self._claim_commands, waiters, namespaces)
        results = MarkResults(context, marks, tombstones, self._elapsed_marks)
        self._releases = Releases(context, claims, waiters, endings, self._mark_commands, results)
        self._namespace_commands = NamespaceCommands(
            context, namespaces, sessions, marks, pins, registers, semaphores, backlog
        )
        self._transactions = Transactions(claims, checks, pins, registers, semaphores)
        self._deaths = Deaths(context, claims, sessions, pins, endings, backlog)

        # queries
        self._redactor = Redactor(claims, tombstones)
        self.queries = Queries(
            context,
            self.history,
            sessions,
            claims,
            waiters.permits,
            tombstones,
            pins,
            semaphores,
            registers,
            namespaces,
        )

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
            "idempotency_keys": self.claims.keys.table,
        }

    @property
    def saved_tables(self) -> dict[str, Any]:
        """`tables`, and the renewals that bring the saved claims up to date."""
        return self.tables | {"renewals": self.claims.renewals}
