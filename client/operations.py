"""Requests for semaphores, pins, namespaces, registers and listings, each paired with a parser for its result.

This module does no I/O, so the blocking and asyncio clients share it.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Final, Protocol, cast

from ..core import limits
from ..core.errors import BadRequest
from ..core.text import format_name
from ..core.value import frozen
from ..core.wire import results
from ..core.wire.access import KeyPage
from ..core.wire.commands import (
    ANY_VERSION,
    KEEP,
    AlterNamespace,
    Amend,
    Break,
    Check,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    Describe,
    DescribeNamespace,
    DropNamespace,
    EraseRegister,
    GetRegister,
    HeldBy,
    ListClaims,
    ListOverlapping,
    ListRecords,
    NamespaceConfig,
    Operation,
    PathIsFree,
    Pin,
    PurgeRegisters,
    PutRegister,
    ReadClaims,
    ReadEvents,
    ReadRegisters,
    RegisterHasVersion,
    Release,
    Renew,
    ResizeSemaphore,
    Step,
    TokenHeld,
    Transact,
    Unpin,
    UpdateSemaphore,
)
from ..core.wire.events import Event
from ..core.wire.inspection import Search
from ..core.wire.labels import split_label
from ..core.wire.results import (
    ClaimNumbers,
    ClaimPage,
    ClaimStatus,
    Done,
    EventPage,
    NamespaceInfo,
    PinInfo,
    Purged,
    RecordInfo,
    RecordPage,
    RegisterInfo,
    Result,
    SearchPage,
    SemaphoreInfo,
    SessionInfo,
)
from ..core.wire.validation import check_flag, check_operation, check_transaction_part
from .clock import Anchor
from .durations import Duration, to_milliseconds, ttl_to_milliseconds
from .errors import ServiceBusy, check_result, expect, recommend_call
from .normalization import normalize
from .resources import Name, to_path
from .views import Description, Excerpt, LeaseView, build_description, select_overlapping, to_lease_view

type Steps[T] = Generator[Operation, Result, T]
"""A call made of several requests: it yields each operation, receives its result, and returns the outcome."""

_READ_ATTEMPTS_MAX: Final = 6
"""How often a listing that spans several responses is fetched before giving up on two equal results in a row."""

UNREACHABLE_REVISION: Final = KEEP - 1
"""Reading the events after it returns only the latest revision, or a refusal."""
"""A revision that is never reached. Reading from it returns the latest revision and no events."""


class ClusterView(Protocol):
    """What the latest response has said about the cluster."""

    @property
    def anchor(self) -> Anchor: ...


@frozen
class PreparedRequest[T]:
    """An operation, and the function that parses its result or raises if it was refused."""

    operation: Operation
    parse: Callable[[Result], T]

    def __post_init__(self) -> None:
        object.__setattr__(self, "operation", normalize(self.operation))


@frozen
class Semaphore:
    """The state of an explicitly created semaphore. To take its units, call `lessor.semaphore`.

    `limit` is its total number of units, of which `units` are held.
    """

    name: str
    path: tuple[str, ...]
    namespace: str
    limit: int
    units: int
    waiting: int
    data: bytes

    @recommend_call("lessor.semaphore(name, limit), or in asyncio, lessor.aio.semaphore(name, limit)")
    def __init__(
        self, name: str, path: tuple[str, ...], namespace: str, limit: int, units: int, waiting: int, data: bytes
    ) -> None:
        items = name, path, namespace, limit, units, waiting, data
        for field, item in zip(Semaphore.__match_args__, items, strict=True):
            object.__setattr__(self, field, item)


@frozen
class Namespace:
    """The settings and usage of a namespace. Durations are in seconds, and 0 disables a setting.

    `created` is False for a namespace that is in use but was never explicitly created, and so has default settings.
    """

    name: str
    created: bool
    default_ttl: float
    ttl_max: float
    session_grace: float
    lock_delay: float
    claims_max: int
    claims: int
    sessions: int


@frozen
class Session:
    """A client session. `timeout` is in seconds, and `held` and `waiting` are counts of its claims.

    `holder` is the client's default holder name, and `host` is the machine that it runs on.
    """

    number: int
    namespace: str
    description: str
    timeout: float
    attach: int
    held: int
    waiting: int
    holder: str = ""
    host: str = ""


@frozen
class Register:
    """The contents of a fenced register.

    `token` is the fencing token of the lease that wrote it. `version` is 0 if the register does not exist.
    """

    version: int
    token: int
    data: bytes

    def __bool__(self) -> bool:
        """Return whether the register exists."""
        return self.version > 0


@frozen
class Pinned:
    """A pinned name, and the entities that pin it."""

    name: str
    path: tuple[str, ...]
    namespace: str
    entities: tuple[str, ...]


@frozen
class RegisterView:
    """A register in a listing.

    `token` is the fencing token of the lease that wrote it. `data` is None unless the listing asked for it.
    """

    name: str
    path: tuple[str, ...]
    namespace: str
    version: int
    token: int
    data: bytes | None = None


@frozen
class Events:
    """A page of events, oldest first.

    Attributes:
        revision: the revision that this page reaches. Pass it as `since` to get the next page.
        missed: 0 if no events were lost. The nodes retain only recent events, so if `since` is too old, this is the
            last revision that they have discarded, and any events up to it are missing from the page.
        start: the revision that the cluster began with, which is 0 unless it was restored from a backup or began as a
            single server. A lower `since` belongs to an earlier cluster, so read the state again. `missed` is then at
            least `start`, although only the revisions above `start` ever had events.
    """

    events: tuple[Event, ...]
    revision: int
    missed: int
    start: int = 0


# --- semaphores ------------------------------------------------------------------------------------------------------


def create_semaphore(namespace: str, name: Name, limit: int, data: bytes) -> PreparedRequest[None]:
    return PreparedRequest(CreateSemaphore(namespace, to_path(name), limit, data), parse=check_result)


def update_semaphore(namespace: str, name: Name, data: bytes) -> PreparedRequest[bool]:
    return PreparedRequest(UpdateSemaphore(namespace, to_path(name), data), parse=parse_changed)


def resize_semaphore(namespace: str, name: Name, limit: int) -> PreparedRequest[bool]:
    return PreparedRequest(ResizeSemaphore(namespace, to_path(name), limit), parse=parse_changed)


def delete_semaphore(namespace: str, name: Name, *, force: bool) -> PreparedRequest[None]:
    check_flag("force", force)
    return PreparedRequest(DeleteSemaphore(namespace, to_path(name), force), parse=check_result)


def to_semaphore(info: SemaphoreInfo) -> Semaphore:
    return Semaphore("/".join(info.path), info.path, info.namespace, info.limit, info.units, info.waiting, info.data)


def shrink(claim: int, count: int) -> PreparedRequest[ClaimStatus]:
    """Reduce the number of units that a claim holds."""
    operation = Amend(claim, normalize(count), to_read=False, wait_ms=KEEP, replace_data=False, data=b"")
    check_operation(operation)  # fail before the lease lowers its local count
    return PreparedRequest(operation, parse=_parse_claim_status)


def share(claim: int) -> PreparedRequest[ClaimStatus]:
    """Downgrade a claim from write mode to read mode."""
    return PreparedRequest(
        Amend(claim, KEEP, to_read=True, wait_ms=KEEP, replace_data=False, data=b""), parse=_parse_claim_status
    )


def update(claim: int, data: bytes) -> PreparedRequest[ClaimStatus]:
    return PreparedRequest(
        Amend(claim, KEEP, to_read=False, wait_ms=KEEP, replace_data=True, data=data), parse=_parse_claim_status
    )


# --- pins ------------------------------------------------------------------------------------------------------------


def pin(namespace: str, name: Name, entity: str) -> PreparedRequest[bool]:
    return PreparedRequest(Pin(namespace, to_path(name), entity), parse=parse_changed)


def unpin(namespace: str, name: Name, entity: str) -> PreparedRequest[bool]:
    return PreparedRequest(Unpin(namespace, to_path(name), entity), parse=parse_changed)


def to_pinned(info: PinInfo) -> Pinned:
    return Pinned("/".join(info.path), info.path, info.namespace, info.entities)


# --- namespaces ------------------------------------------------------------------------------------------------------


def create_namespace(name: str, config: NamespaceConfig) -> PreparedRequest[None]:
    return PreparedRequest(CreateNamespace(name, config), parse=check_result)


def alter_namespace(name: str, config: NamespaceConfig) -> PreparedRequest[bool]:
    return PreparedRequest(AlterNamespace(name, config), parse=parse_changed)


def drop_namespace(name: str, *, force: bool) -> PreparedRequest[None]:
    check_flag("force", force)
    return PreparedRequest(DropNamespace(name, force), parse=check_result)


def describe_namespace(name: str) -> PreparedRequest[Namespace]:
    return PreparedRequest(DescribeNamespace(name), parse=lambda result: to_namespace(expect(result, NamespaceInfo)))


def to_namespace(info: NamespaceInfo) -> Namespace:
    config = info.config
    return Namespace(
        name=info.name,
        created=info.created,
        default_ttl=config.default_ttl_ms / 1000,
        ttl_max=config.ttl_max_ms / 1000,
        session_grace=config.session_grace_ms / 1000,
        lock_delay=config.lock_delay_ms / 1000,
        claims_max=config.claims_max,
        claims=info.claims,
        sessions=info.sessions,
    )


def build_namespace_config(
    *,
    unset: int,
    default_ttl: Duration | None,
    ttl_max: Duration | None,
    session_grace: Duration | None,
    lock_delay: Duration | None,
    claims_max: int | None,
) -> NamespaceConfig:
    """Convert settings to their wire form, replacing None with `unset`."""

    def to_ms(duration: Duration | None, name: str) -> int:
        return unset if duration is None else to_milliseconds(duration, name)

    return NamespaceConfig(
        default_ttl_ms=to_ms(default_ttl, "default_ttl"),
        ttl_max_ms=to_ms(ttl_max, "ttl_max"),
        session_grace_ms=to_ms(session_grace, "session_grace"),
        lock_delay_ms=to_ms(lock_delay, "lock_delay"),
        claims_max=unset if claims_max is None else claims_max,
    )


def to_session(info: SessionInfo) -> Session:
    description, holder, host = split_label(info.description)
    return Session(
        info.number,
        info.namespace,
        description,
        info.timeout_ms / 1000,
        info.attach,
        info.held,
        info.waiting,
        holder,
        host,
    )


# --- registers and transactions --------------------------------------------------------------------------------------


def read_register(namespace: str, name: Name) -> PreparedRequest[Register]:
    return PreparedRequest(GetRegister(namespace, to_path(name)), parse=_parse_register)


def write_register(
    namespace: str, name: Name, token: int, data: bytes, version: int | None
) -> PreparedRequest[Register]:
    expected = ANY_VERSION if version is None else version
    operation = PutRegister(namespace, to_path(name), token, expected, data)
    return PreparedRequest(
        operation, parse=lambda result: Register(_parse_register(result).version, normalize(token), normalize(data))
    )


def erase_register(namespace: str, name: Name, token: int, version: int | None) -> PreparedRequest[bool]:
    expected = ANY_VERSION if version is None else version
    return PreparedRequest(EraseRegister(namespace, to_path(name), token, expected), parse=parse_changed)


def purge_registers(namespace: str, path: tuple[str, ...], *, below: bool, version: int | None) -> Steps[int]:
    """Erase a register without holding a lease, recursively if `below` is set. Return the number erased."""
    expected = ANY_VERSION if version is None else version
    pages = yield from read_pages(Purged, partial(PurgeRegisters, namespace, path, below, expected))
    return sum([page.count for page in pages])


def list_registers(namespace: str, name: Name | None, *, data: bool) -> Steps[list[RegisterView]]:
    def to_view(info: RegisterInfo) -> RegisterView:
        contents = info.data if data else None
        return RegisterView("/".join(info.path), info.path, info.namespace, info.version, info.token, contents)

    check_flag("data", data)
    if name is None and not data:  # unlike a consistent read, this tolerates concurrent writes
        return (yield from list_records("registers", namespace, RegisterInfo, view=to_view))
    records = yield from _read_registers(namespace, () if name is None else to_path(name), data=data)
    return [to_view(expect(record, RegisterInfo)) for record in records]


def _read_registers(namespace: str, path: tuple[str, ...], *, data: bool) -> Steps[tuple[RecordInfo, ...]]:
    """Read the registers at or below a path as they were at one instant, although each request scans only a slice.

    A new register is numbered after all others, so a scan has seen every register that exists when it reaches the end.
    It remains to confirm that those on earlier pages had not changed by then.
    """
    previous: tuple[RecordInfo, ...] = ()
    for _ in range(_READ_ATTEMPTS_MAX):
        earlier: tuple[RecordInfo, ...] = ()
        cursor = 0
        while (page := expect((yield ReadRegisters(namespace, path, data, cursor)), RecordPage)).cursor:
            earlier, cursor = earlier + page.records, page.cursor
        records = earlier + page.records
        if not earlier or records == previous:  # versions never repeat, so nothing changed between two equal scans
            return records
        if len(records) <= limits.LIST_PAGE_MAX:
            numbers = tuple([record.number for record in earlier])
            page = expect((yield ReadRegisters(namespace, path, data, cursor, numbers)), RecordPage)
            if not page.cursor:
                return page.records
        previous = records
    raise ServiceBusy(
        f"the registers under {format_name(path)} do not fit in one response, and change too often to be read "
        "consistently; list a longer path, or try again"
    )


def namespace_filter(namespace: str, *, all_namespaces: bool) -> str:
    """Return the namespace filter for a listing, where "" matches all namespaces."""
    check_flag("all_namespaces", all_namespaces)
    return "" if all_namespaces else namespace


def transact(transaction: object) -> PreparedRequest[None]:
    if not isinstance(transaction, Transaction):
        raise BadRequest(f"expected a transaction from client.transaction(), got {transaction!r:.80}")
    return transaction.ask()


class Transaction:
    """A set of checks and steps that are applied atomically. See `Client.transaction`."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._checks: list[Check] = []
        self._steps: list[Step] = []

    def if_held(self, token: int) -> Transaction:
        """Require that the lease with this token is held."""
        return self._add_check(TokenHeld(token))

    def if_holder(self, name: Name, holder: str) -> Transaction:
        """Require that `holder` holds the name. Unlike `if_held`, this does not need the lease's token."""
        return self._add_check(HeldBy(self._namespace, to_path(name), holder))

    def if_free(self, name: Name) -> Transaction:
        """Require that nobody holds the name, or any path above or below it."""
        return self._add_check(PathIsFree(self._namespace, to_path(name)))

    def if_version(self, name: Name, version: int) -> Transaction:
        """Require that the register is at this version. Pass 0 to require that it does not exist."""
        return self._add_check(RegisterHasVersion(self._namespace, to_path(name), version))

    def write(self, name: Name, data: bytes, token: int, version: int | None = None) -> Transaction:
        """Write a register, using the token of a lease that covers it."""
        return self._add_step(write_register(self._namespace, name, token, data, version).operation)

    def erase(self, name: Name, token: int, version: int | None = None) -> Transaction:
        """Erase a register, using the token of a lease that covers it."""
        return self._add_step(erase_register(self._namespace, name, token, version).operation)

    def release(self, token: int) -> Transaction:
        """Release the lease with this token, after all other steps."""
        return self._add_step(Release(token))

    def renew(self, token: int, ttl: Duration | None = None) -> Transaction:
        """Renew the lease with this token, but not beyond its `max_hold`."""
        return self._add_step(Renew(token, 0 if ttl is None else ttl_to_milliseconds(ttl)))

    def pin(self, name: Name, entity: str) -> Transaction:
        """Pin a name on behalf of an entity."""
        return self._add_step(pin(self._namespace, name, entity).operation)

    def unpin(self, name: Name, entity: str) -> Transaction:
        """Remove an entity's pin."""
        return self._add_step(unpin(self._namespace, name, entity).operation)

    def update_semaphore(self, name: Name, data: bytes) -> Transaction:
        """Replace a semaphore's data."""
        return self._add_step(update_semaphore(self._namespace, name, data).operation)

    def ask(self) -> PreparedRequest[None]:
        """Build the request for this transaction."""
        return PreparedRequest(Transact(tuple(self._checks), tuple(self._steps)), parse=check_result)

    def _add_check(self, check: Check) -> Transaction:
        check = normalize(check)
        check_transaction_part(check, Check)
        self._checks.append(check)
        return self

    def _add_step(self, step: Operation) -> Transaction:
        step = normalize(step)
        check_transaction_part(step, Step)
        self._steps.append(cast(Step, step))
        return self


# --- administration --------------------------------------------------------------------------------------------------


def break_lease(token: int, reason: str) -> PreparedRequest[None]:
    """Forcibly end a lease. `reason` is passed on to its holder."""
    return PreparedRequest(Break(token, reason), parse=check_result)


# --- listings and events ---------------------------------------------------------------------------------------------


def read_pages[P: (ClaimNumbers, KeyPage, Purged, RecordPage)](
    page_type: type[P], query: Callable[[int], Operation]
) -> Steps[list[P]]:
    """Send `query(cursor)` with the cursor of each page, starting with 0, until a page has none."""
    pages = [expect((yield query(0)), page_type)]
    while pages[-1].cursor:
        pages.append(expect((yield query(pages[-1].cursor)), page_type))
    return pages


def list_records[InfoT, T](
    kind: str, namespace: str, info_type: type[InfoT], *, view: Callable[[InfoT], T]
) -> Steps[list[T]]:
    """Fetch every page of a listing, and convert each record with `view`."""
    pages = yield from read_pages(RecordPage, lambda cursor: ListRecords(kind, namespace, cursor, limits.LIST_PAGE_MAX))
    return [view(expect(record, info_type)) for page in pages for record in page.records]


def list_claims(namespace: str, cluster: ClusterView) -> Steps[list[LeaseView]]:
    """Fetch all holders and waiters. Each page is converted with the clock anchor that is current when it arrives."""
    views: list[LeaseView] = []
    cursor = 0
    while True:
        page = expect((yield ListClaims(namespace, cursor, limits.LIST_PAGE_MAX)), ClaimPage)
        views += _to_lease_views(page, cluster.anchor)
        cursor = page.cursor
        if not cursor:
            return views


def list_claims_on(namespace: str, path: tuple[str, ...], cluster: ClusterView) -> Steps[list[LeaseView]]:
    """Fetch the holders and waiters of a path, and of the paths that overlap it."""
    page = expect((yield Describe(namespace, path)), ClaimPage)
    return (yield from _complete_page(page, namespace, path, cluster))


def list_first_holders(namespace: str, path: tuple[str, ...], cluster: ClusterView) -> Steps[list[LeaseView]]:
    """Fetch some of the holders in `list_claims_on`. An exclusive holder of the path is always among them.

    This avoids `Describe`, whose page of waiters would make each member of a crowd pay for the others.
    """
    if not (first := expect((yield ListOverlapping(namespace, path, 0, 1)), ClaimNumbers).holders):
        return []
    page = expect((yield ReadClaims(namespace, path, first)), ClaimPage)
    if not page.claims:  # it has just ended, and may have a successor
        page = expect((yield Describe(namespace, path)), ClaimPage)
    return [view for view in _to_lease_views(page, cluster.anchor) if view.token]


def describe_path(namespace: str, path: tuple[str, ...], cluster: ClusterView) -> Steps[Description]:
    """Fetch the same claims as `list_claims_on`, along with everything else that the service knows about the path."""
    page = expect((yield Describe(namespace, path)), ClaimPage)
    return (yield from _complete_description(page, namespace, path, cluster))


def excerpt_path(namespace: str, path: tuple[str, ...], cluster: ClusterView) -> Steps[Excerpt]:
    """Like `describe_path`, but past a page of holders and a page of waiters, the claims may be only counted."""
    page = expect((yield Describe(namespace, path)), ClaimPage)
    if not page.cursor:
        return Excerpt.of((yield from _complete_description(page, namespace, path, cluster)))
    clock_ms, (path_info,) = cluster.anchor.clock_ms, page.path_info
    views = _to_lease_views(page, cluster.anchor)
    found = expect((yield ListOverlapping(namespace, path, 0, limits.LIST_PAGE_MAX)), ClaimNumbers)
    views += select_overlapping((yield from _read_claims(namespace, path, [found], views, cluster)), path)
    listed = Excerpt.of(build_description(views, path_info, clock_ms))  # some may have ended before they were counted
    return Excerpt(listed.description, max(listed.held, found.held), max(listed.waiting, found.waiting))


def _complete_description(
    page: ClaimPage, namespace: str, path: tuple[str, ...], cluster: ClusterView
) -> Steps[Description]:
    clock_ms, (path_info,) = cluster.anchor.clock_ms, page.path_info
    return build_description((yield from _complete_page(page, namespace, path, cluster)), path_info, clock_ms)


def _complete_page(
    page: ClaimPage, namespace: str, path: tuple[str, ...], cluster: ClusterView
) -> Steps[list[LeaseView]]:
    """Return the claims in a response to `Describe`, followed by those that did not fit in it.

    `Describe` does not sort by claim number, so nothing can continue from its cursor.
    """
    views = _to_lease_views(page, cluster.anchor)
    if not page.cursor:
        return views
    found = yield from read_pages(
        ClaimNumbers, lambda at: ListOverlapping(namespace, path, at, limits.CLAIMS_SEARCH_MAX)
    )
    rest = yield from _read_claims(namespace, path, found, views, cluster)
    return views + select_overlapping(rest, path)


def _read_claims(
    namespace: str, path: tuple[str, ...], found: list[ClaimNumbers], known: list[LeaseView], cluster: ClusterView
) -> Steps[list[LeaseView]]:
    """Fetch each of the claims that were found, unless it is known or has ended."""
    wanted = {number for page in found for number in (*page.holders, *page.waiters)}
    numbers = sorted(wanted - {view.claim for view in known})
    views: list[LeaseView] = []
    start = 0
    while batch := tuple(numbers[start : start + limits.LIST_PAGE_MAX]):
        page = expect((yield ReadClaims(namespace, path, batch)), ClaimPage)
        views += _to_lease_views(page, cluster.anchor)
        start += batch.index(page.cursor) + 1 if page.cursor else len(batch)
    return views


def _to_lease_views(page: ClaimPage, anchor: Anchor) -> list[LeaseView]:
    return [to_lease_view(info, anchor) for info in page.claims]


def search_sessions(namespace: str) -> Steps[list[Session]]:
    """Fetch all sessions with their holders and hosts."""
    sessions: list[Session] = []
    cursor = 0
    while True:
        page = expect((yield Search("sessions", "session", namespace=namespace, cursor=cursor)), SearchPage)
        sessions += [to_session(expect(row, SessionInfo)) for row in page.rows]
        cursor = sessions[-1].number if page.truncated else page.cursor
        if not cursor:
            return sessions


def events_since(
    namespace: str, name: Name | None, revision: int, *, below: bool, limit: int | None = None
) -> PreparedRequest[Events]:
    """Read the events for a name that occurred after `revision`."""
    check_flag("below", below)
    path = () if name is None else to_path(name)
    operation = ReadEvents(namespace, path, below or name is None, revision, limit or limits.EVENT_PAGE_MAX)

    def parse(result: Result) -> Events:
        page = expect(result, EventPage)
        return Events(page.events, page.cursor, page.missed_upto, page.start)

    return PreparedRequest(operation, parse=parse)


def latest_revision(namespace: str = "", name: Name | None = None, *, below: bool = True) -> PreparedRequest[Events]:
    """Read the cluster's latest revision, without any events. It is refused if the key could see none for the name."""
    return events_since(namespace, name, UNREACHABLE_REVISION, below=below)


# --- result parsers --------------------------------------------------------------------------------------------------


def parse_changed(result: Result) -> bool:
    return expect(result, Done).changed


def _parse_claim_status(result: Result) -> ClaimStatus:
    return expect(result, ClaimStatus)


def _parse_register(result: Result) -> Register:
    stored = expect(result, results.Register)
    return Register(stored.version, stored.token, stored.data)
