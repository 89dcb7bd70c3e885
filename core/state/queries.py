"""Queries, which do not change the lease state: descriptions, listings and recent events."""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, NamedTuple

from .. import limits
from ..wire.access import RULES
from ..wire.commands import (
    Describe,
    DescribeNamespace,
    GetRegister,
    ListClaims,
    ListRecords,
    Query,
    ReadEvents,
    Validate,
)
from ..wire.resources import ALL_UNITS, Mode
from ..wire.results import (
    About,
    ClaimInfo,
    ClaimPage,
    ClaimPhase,
    NamespaceInfo,
    NotHeld,
    PinInfo,
    RecordPage,
    RegisterInfo,
    Result,
    SemaphoreInfo,
    SessionInfo,
    SessionOpened,
    Valid,
)
from .access import Sight, all_visible
from .claims import Claims
from .context import Context
from .history import History
from .namespaces import Namespaces
from .paging import claim_page, numbers_after, page_of
from .pins import Pins
from .records import ClaimRecord, PinRecord, RegisterRecord, SemaphoreRecord, SessionRecord
from .registers import Registers
from .semaphores import Semaphores
from .sessions import Sessions
from .tombstones import EndedLeases


class _ListedNamespace(NamedTuple):
    """A namespace in a listing, whether created or only used."""

    number: int
    namespace: str


class Queries:
    """Answers queries."""

    def __init__(
        self,
        context: Context,
        sessions: Sessions,
        claims: Claims,
        ended_leases: EndedLeases,
        pins: Pins,
        semaphores: Semaphores,
        registers: Registers,
        namespaces: Namespaces,
    ) -> None:
        """Read from these parts of the state."""
        self.history = History()
        self._context = context
        self._sessions = sessions
        self._claims = claims
        self._ended_leases = ended_leases
        self._pins = pins
        self._semaphores = semaphores
        self._registers = registers
        self._namespaces = namespaces
        self._sees: Sight = all_visible

    def answer(self, query: Query, sees: Sight = all_visible) -> Result:
        """Return the result of a query, as far as the client may see it.

        A claim on several paths is shown as a whole to whoever may see one of them.
        """
        self._sees = sees
        match query:
            case Describe(namespace, path):
                return self._describe(namespace, path)
            case ListClaims(namespace, after, limit):
                numbers = numbers_after(self._claims.numbers, after)
                return claim_page(numbers, self._claim, namespace, limit, self.info)
            case Validate(token):
                claim = self._claims.granted(token)
                return Valid(self.info(claim)) if claim is not None and self._shows(claim) else NotHeld()
            case GetRegister(namespace, path):
                return self._registers.get(namespace, path)
            case DescribeNamespace(name):
                return self._namespace_info(name)
            case ListRecords():
                return self._list(query)
            case ReadEvents():
                in_batch = len(self._context.outcome.events)
                return self.history.page(query, self._context.header.revision, in_batch, sees)

    def _shows(self, claim: ClaimRecord) -> bool:
        return any(self._sees(claim.namespace, resource.path) for resource in claim.resources)

    def _claim(self, number: int) -> ClaimRecord | None:
        claim = self._claims.all.get(number)
        return claim if claim is not None and self._shows(claim) else None

    # --- claims ------------------------------------------------------------------------------------------------------

    def _describe(self, namespace: str, path: tuple[str, ...]) -> ClaimPage:
        queues = self._claims.queues.get(namespace)
        overlapping: Iterator[int] = iter(()) if queues is None else _once(queues.overlapping(path))
        page = claim_page(overlapping, self._claim, "", limits.LIST_PAGE_MAX, self.info)
        waiting = 0 if queues is None else queues.waiting_on(path)
        lapsed = self._ended_leases.find(namespace, path)
        semaphore = self._semaphores.table.of((namespace, path))
        limit, created = (0, False) if queues is None else queues.capacity(path)
        counted = semaphore is not None or (queues is not None and limit != ALL_UNITS)
        about = About(
            limit=limit if counted else 0,
            ephemeral=counted and not created,
            units=0 if queues is None else queues.units(path),
            data=semaphore.data if semaphore is not None else b"",
            version=self._registers.version(namespace, path),
            pins=self._pins.of(namespace, path),
            lapsed=(lapsed,) if lapsed is not None else (),
        )
        return ClaimPage(page.claims, waiting, page.upto, self._context.header.revision, (about,))

    def attached(self, opened: SessionOpened) -> SessionOpened:
        """Return the answer for a client that has attached a session: with the first page of its claims."""
        numbers = iter(sorted(self._sessions[opened.session].claims))
        page = claim_page(numbers, self._claims.all.get, "", limits.LIST_PAGE_MAX, self.info)
        return replace(opened, claims=page.claims, upto=page.upto)

    def info(self, claim: ClaimRecord) -> ClaimInfo:
        """Return everything known of a claim, for people and tools."""
        return ClaimInfo(
            claim=claim.claim,
            namespace=claim.namespace,
            path=claim.resources[0].path,
            phase=ClaimPhase.HELD if claim.token else ClaimPhase.WAITING,
            holder=claim.holder,
            session=claim.session,
            token=claim.token,
            ttl_ms=claim.ttl_ms,
            since_ms=claim.since_ms,
            expires_at_ms=self._claims.expires_at_ms(claim),
            detached=claim.detached,
            data=claim.data,
            resources=claim.resources,
            hold_until_ms=claim.hold_until_ms,
        )

    # --- records -----------------------------------------------------------------------------------------------------

    def _list(self, query: ListRecords) -> RecordPage:
        table: Any
        find: Callable[[int], Any]
        inform: Callable[[Any], Any]
        match query.kind:
            case "sessions":
                table, find, inform = self._sessions, self._session, self._session_info
            case "semaphores":
                table, find, inform = self._semaphores.table, self._semaphores.table.record, self._semaphore_info
            case "pins":
                table, find, inform = self._pins.table, self._pins.table.record, _pin_info
            case "registers":
                table, find, inform = self._registers.table, self._registers.table.record, _register_info
            case _:
                return self._list_namespaces(query)

        def visible(number: int) -> Any:
            record = find(number)
            return record if record is not None and self._is_listed(record) else None

        page, upto = page_of(
            table.numbers_after(query.after), visible, query.namespace, query.limit, inform, _bytes_of_row
        )
        return RecordPage(tuple(page), upto)

    def _is_listed(self, record: Any) -> bool:
        """Return whether the client may see a record; a session is one of its whole namespace."""
        return record.namespace != RULES and self._sees(record.namespace, getattr(record, "path", ()))

    def _list_namespaces(self, query: ListRecords) -> RecordPage:
        """List created namespaces by number, and after them those that are only used."""
        created, last = self._namespaces.table, self._context.header.last_item
        used = dict.fromkeys([*self._claims.queues, *self._sessions.in_namespace])
        only_used = sorted(name for name in used if not self._namespaces.created(name) and self._sees(name, ()))

        def find(number: int) -> _ListedNamespace | None:
            if number > last:
                return _ListedNamespace(number, only_used[number - last - 1])
            record = created.record(number)
            return None if record is None or not self._sees(record.name, ()) else _ListedNamespace(number, record.name)

        behind = range(max(query.after, last) + 1, last + 1 + len(only_used))
        numbers = itertools.chain(created.numbers_after(query.after), behind)

        def inform(one: _ListedNamespace) -> NamespaceInfo:
            return self._namespace_info(one.namespace, one.number)

        page, upto = page_of(numbers, find, query.namespace, query.limit, inform, _bytes_of_row)
        return RecordPage(tuple(page), upto)

    def _namespace_info(self, name: str, number: int = 0) -> NamespaceInfo:
        record = self._namespaces.table.of(name)
        return NamespaceInfo(
            number=record.number if record is not None else number,
            name=name,
            created=record is not None,
            config=self._namespaces.config(name),
            claims=self._namespaces.claims.get(name, 0),
            sessions=self._sessions.in_namespace[name],
        )

    def _session(self, number: int) -> SessionRecord | None:
        session = self._sessions.get(number)
        return None if session is None else session.record

    def _session_info(self, record: SessionRecord) -> SessionInfo:
        session = self._sessions[record.session]
        held = sum(self._claims.all[claim].token > 0 for claim in session.claims)
        return SessionInfo(
            number=record.session,
            namespace=record.namespace,
            description=record.description,
            timeout_ms=record.timeout_ms,
            expires_at_ms=record.expires_at_ms,
            attach=record.attach,
            held=held,
            waiting=len(session.claims) - held,
        )

    def _semaphore_info(self, record: SemaphoreRecord) -> SemaphoreInfo:
        queues = self._claims.queues_of(record.namespace)
        return SemaphoreInfo(
            number=record.number,
            namespace=record.namespace,
            path=record.path,
            limit=record.limit,
            units=record.limit if _written(self._claims, record) else queues.units(record.path),
            waiting=queues.waiting_on(record.path),
            data=record.data,
        )


def _written(claims: Claims, record: SemaphoreRecord) -> bool:
    """Return whether the semaphore is held exclusively."""
    for number in itertools.islice(claims.queues_of(record.namespace).claims_on(record.path), 1):
        claim = claims.all.get(number)
        if claim is not None and claim.token:
            return any(each.path == record.path and each.mode == Mode.WRITE for each in claim.resources)
    return False


def _bytes_of_row(row: Any) -> int:
    paths = _bytes_of(getattr(row, "path", ())) + _bytes_of(getattr(row, "entities", ()))
    return len(getattr(row, "data", b"")) + 200 + paths


def _bytes_of(names: tuple[str, ...]) -> int:
    return sum(len(name.encode()) for name in names)


def _once(numbers: Iterator[int]) -> Iterator[int]:
    """Yield each number once."""
    seen: dict[int, None] = {}
    for number in numbers:
        if number not in seen:
            seen[number] = None
            yield number


def _pin_info(record: PinRecord) -> PinInfo:
    return PinInfo(record.number, record.namespace, record.path, record.entities)


def _register_info(record: RegisterRecord) -> RegisterInfo:
    return RegisterInfo(record.number, record.namespace, record.path, record.version, record.token)
