"""Read-only queries: descriptions, listings and recent events."""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, NamedTuple

from .. import limits
from ..wire.access import RULES_NAMESPACE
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
    ClaimInfo,
    ClaimPage,
    ClaimPhase,
    NamespaceInfo,
    NotHeld,
    PathInfo,
    PinInfo,
    RecordPage,
    RegisterInfo,
    Result,
    SemaphoreInfo,
    SessionInfo,
    SessionOpened,
    Valid,
)
from .access import Visibility, all_visible
from .claims import Claims
from .context import Context
from .history import History
from .namespaces import Namespaces
from .paging import paginate, paginate_claims
from .pins import Pins
from .records import ClaimRecord, PinRecord, RegisterRecord, SemaphoreRecord, SessionRecord
from .registers import Registers
from .semaphores import Semaphores
from .sessions import Sessions
from .tombstones import Tombstones


class _ListedNamespace(NamedTuple):
    """An explicit or implicit namespace in a listing."""

    number: int
    namespace: str


class Queries:
    def __init__(
        self,
        context: Context,
        sessions: Sessions,
        claims: Claims,
        tombstones: Tombstones,
        pins: Pins,
        semaphores: Semaphores,
        registers: Registers,
        namespaces: Namespaces,
    ) -> None:
        self.history = History()
        self._context = context
        self._sessions = sessions
        self._claims = claims
        self._tombstones = tombstones
        self._pins = pins
        self._semaphores = semaphores
        self._registers = registers
        self._namespaces = namespaces
        self._can_see: Visibility = all_visible

    def evaluate(self, query: Query, can_see: Visibility = all_visible) -> Result:
        """Return the result of a query, omitting anything that the client may not see.

        A claim on several paths is fully visible to anyone who may see one of them.
        """
        self._can_see = can_see
        match query:
            case Describe(namespace, path):
                return self._describe(namespace, path)
            case ListClaims(namespace, after, limit):
                numbers = self._claims.numbers_after(after)
                return paginate_claims(numbers, self._find_claim, namespace, limit, self.claim_info)
            case Validate(token):
                claim = self._claims.find_grant(token)
                return (
                    Valid(self.claim_info(claim)) if claim is not None and self._is_claim_visible(claim) else NotHeld()
                )
            case GetRegister(namespace, path):
                return self._registers.get(namespace, path)
            case DescribeNamespace(name):
                return self._namespace_info(name)
            case ListRecords():
                return self._list(query)
            case ReadEvents():
                batch_event_count = len(self._context.outcome.events)
                return self.history.page(query, self._context.header.revision, batch_event_count, can_see)

    def _is_claim_visible(self, claim: ClaimRecord) -> bool:
        return any(self._can_see(claim.namespace, resource.path) for resource in claim.resources)

    def _find_claim(self, number: int) -> ClaimRecord | None:
        claim = self._claims.by_number.get(number)
        return claim if claim is not None and self._is_claim_visible(claim) else None

    # --- claims ------------------------------------------------------------------------------------------------------

    def _describe(self, namespace: str, path: tuple[str, ...]) -> ClaimPage:
        queues = self._claims.queues.get(namespace)
        overlapping: Iterator[int] = iter(()) if queues is None else _unique(queues.overlapping(path))
        page = paginate_claims(overlapping, self._find_claim, "", limits.LIST_PAGE_MAX, self.claim_info)
        waiting = 0 if queues is None else queues.count_waiters(path)
        tombstone = self._tombstones.find(namespace, path)
        semaphore = self._semaphores.table.lookup((namespace, path))
        limit, is_persistent = (0, False) if queues is None else queues.capacity(path)
        is_semaphore = semaphore is not None or (queues is not None and limit != ALL_UNITS)
        path_info = PathInfo(
            limit=limit if is_semaphore else 0,
            ephemeral=is_semaphore and not is_persistent,
            units=0 if queues is None else queues.units_held(path),
            data=semaphore.data if semaphore is not None else b"",
            version=self._registers.version(namespace, path),
            pins=self._pins.get_entities(namespace, path),
            tombstones=(tombstone,) if tombstone is not None else (),
        )
        return ClaimPage(page.claims, waiting, page.cursor, self._context.header.revision, (path_info,))

    def with_claims(self, response: SessionOpened) -> SessionOpened:
        """Add the first page of the session's claims to an attach response."""
        numbers = iter(sorted(self._sessions[response.session].claims))
        page = paginate_claims(numbers, self._claims.by_number.get, "", limits.LIST_PAGE_MAX, self.claim_info)
        return replace(response, claims=page.claims, cursor=page.cursor)

    def claim_info(self, claim: ClaimRecord) -> ClaimInfo:
        """Describe a claim in full, for operators and tools."""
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
        describe: Callable[[Any], Any]
        match query.kind:
            case "sessions":
                table, find, describe = self._sessions, self._find_session, self._session_info
            case "semaphores":
                table, find, describe = self._semaphores.table, self._semaphores.table.record, self._semaphore_info
            case "pins":
                table, find, describe = self._pins.table, self._pins.table.record, _pin_info
            case "registers":
                table, find, describe = self._registers.table, self._registers.table.record, _register_info
            case _:
                return self._list_namespaces(query)

        def find_visible(number: int) -> Any:
            record = find(number)
            return record if record is not None and self._is_record_visible(record) else None

        page, cursor = paginate(
            table.numbers_after(query.after), find_visible, query.namespace, query.limit, describe, _row_bytes
        )
        return RecordPage(tuple(page), cursor)

    def _is_record_visible(self, record: Any) -> bool:
        """Return whether the client may see a record. A session has no path, so the namespace's root is checked."""
        return record.namespace != RULES_NAMESPACE and self._can_see(record.namespace, getattr(record, "path", ()))

    def _list_namespaces(self, query: ListRecords) -> RecordPage:
        """List explicit namespaces by number, then implicit ones by name.

        Implicit namespaces have no record number, so for pagination they are numbered after the last one assigned.
        """
        table, last_number = self._namespaces.table, self._context.header.last_item
        in_use = dict.fromkeys([*self._claims.queues, *self._sessions.count_by_namespace])
        implicit = sorted(name for name in in_use if not self._namespaces.is_created(name) and self._can_see(name, ()))

        def find(number: int) -> _ListedNamespace | None:
            if number > last_number:
                return _ListedNamespace(number, implicit[number - last_number - 1])
            record = table.record(number)
            return (
                None if record is None or not self._can_see(record.name, ()) else _ListedNamespace(number, record.name)
            )

        implicit_numbers = range(max(query.after, last_number) + 1, last_number + 1 + len(implicit))
        numbers = itertools.chain(table.numbers_after(query.after), implicit_numbers)

        def describe(entry: _ListedNamespace) -> NamespaceInfo:
            return self._namespace_info(entry.namespace, entry.number)

        page, cursor = paginate(numbers, find, query.namespace, query.limit, describe, _row_bytes)
        return RecordPage(tuple(page), cursor)

    def _namespace_info(self, name: str, number: int = 0) -> NamespaceInfo:
        record = self._namespaces.table.lookup(name)
        return NamespaceInfo(
            number=record.number if record is not None else number,
            name=name,
            created=record is not None,
            config=self._namespaces.config(name),
            claims=self._namespaces.claim_counts.get(name, 0),
            sessions=self._sessions.count_by_namespace[name],
        )

    def _find_session(self, number: int) -> SessionRecord | None:
        session = self._sessions.get(number)
        return None if session is None else session.record

    def _session_info(self, record: SessionRecord) -> SessionInfo:
        session = self._sessions[record.session]
        held = sum(self._claims.by_number[claim].token > 0 for claim in session.claims)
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
        queues = self._claims.ensure_queues(record.namespace)
        return SemaphoreInfo(
            number=record.number,
            namespace=record.namespace,
            path=record.path,
            limit=record.limit,
            units=record.limit if _has_writer(self._claims, record) else queues.units_held(record.path),
            waiting=queues.count_waiters(record.path),
            data=record.data,
        )


def _has_writer(claims: Claims, record: SemaphoreRecord) -> bool:
    """Return whether the semaphore is held exclusively, which takes all of its units."""
    for number in itertools.islice(claims.ensure_queues(record.namespace).claims_on(record.path), 1):
        claim = claims.by_number.get(number)
        if claim is not None and claim.token:
            return any(r.path == record.path and r.mode == Mode.WRITE for r in claim.resources)
    return False


def _row_bytes(row: Any) -> int:
    """Estimate the encoded size of a row in a listing."""
    names = (*getattr(row, "path", ()), *getattr(row, "entities", ()))
    return len(getattr(row, "data", b"")) + 200 + sum(len(name.encode()) for name in names)


def _unique(numbers: Iterator[int]) -> Iterator[int]:
    """Yield the numbers lazily, skipping duplicates."""
    seen: dict[int, None] = {}
    for number in numbers:
        if number not in seen:
            seen[number] = None
            yield number


def _pin_info(record: PinRecord) -> PinInfo:
    return PinInfo(record.number, record.namespace, record.path, record.entities)


def _register_info(record: RegisterRecord) -> RegisterInfo:
    return RegisterInfo(record.number, record.namespace, record.path, record.version, record.token)
