"""Requests for semaphores, pins, namespaces and registers, each paired with a parser for its result.

There is no I/O here, so the blocking and the asyncio client share this module.
"""

from collections.abc import Callable, Generator, Sequence
from typing import Final, Generic, TypeAlias, TypeVar, cast

from ..core import limits
from ..core.errors import BadRequest
from ..core.value import frozen
from ..core.wire import results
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
    DescribeNamespace,
    DropNamespace,
    EraseRegister,
    GetRegister,
    HeldBy,
    ListRecords,
    NamespaceConfig,
    Operation,
    Pin,
    PurgeRegisters,
    PutRegister,
    ReadEvents,
    RegisterIs,
    Release,
    Renew,
    ResizeSemaphore,
    Step,
    TokenHeld,
    Transact,
    Unheld,
    Unpin,
    UpdateSemaphore,
)
from ..core.wire.events import Event
from ..core.wire.results import (
    ClaimStatus,
    Done,
    EventPage,
    NamespaceInfo,
    PinInfo,
    Purged,
    RecordPage,
    RegisterInfo,
    Result,
    SemaphoreInfo,
    SessionInfo,
)
from ..core.wire.validation import check, check_flag, check_part
from .durations import Duration, milliseconds, ttl_milliseconds
from .errors import check_result, expect
from .plain import plain
from .resources import Name, path_of

T = TypeVar("T")
InfoT = TypeVar("InfoT")

Steps: TypeAlias = Generator[Operation, Result, T]
"""A call that takes several requests: it yields each operation, is sent its result, and returns the outcome."""

LAST: Final = KEEP - 1
"""A revision that is never reached: the answer holds no events, and says which revision is the latest."""


@frozen
class PreparedRequest(Generic[T]):
    """An operation, and the function that parses its result or raises if it was refused."""

    operation: Operation
    parse: Callable[[Result], T]

    def __post_init__(self) -> None:
        object.__setattr__(self, "operation", plain(self.operation))


@frozen
class Semaphore:
    """A semaphore that was created, with the number of its units and of those that are held."""

    name: str
    path: tuple[str, ...]
    namespace: str
    limit: int
    units: int
    waiting: int
    data: bytes


@frozen
class Namespace:
    """A namespace: its settings (durations in seconds, 0 for no such rule), and how much is in it.

    `created` False: it is used but was never created, and has default settings.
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
    """A client's session, as operators see it; times in seconds."""

    number: int
    namespace: str
    description: str
    timeout: float
    attach: int
    held: int
    waiting: int


@frozen
class Register:
    """What a fenced register holds; `token` is that of the lease under which it was written. `version` 0: nothing."""

    version: int
    token: int
    data: bytes

    def __bool__(self) -> bool:
        """Return whether anything was ever written, and not erased since."""
        return self.version > 0


@frozen
class Pinned:
    """A name that is pinned, and by whom."""

    name: str
    path: tuple[str, ...]
    namespace: str
    entities: tuple[str, ...]


@frozen
class RegisterView:
    """A register without its data, as it is listed; `token` is that of the lease under which it was written."""

    name: str
    path: tuple[str, ...]
    namespace: str
    version: int
    token: int


@frozen
class Events:
    """Events in order. They are complete up to `revision`, except that events up to `missed` may be missing."""

    events: tuple[Event, ...]
    revision: int
    missed: int


# --- semaphores ------------------------------------------------------------------------------------------------------


def create_semaphore(namespace: str, name: Name, limit: int, data: bytes) -> PreparedRequest[None]:
    return PreparedRequest(CreateSemaphore(namespace, path_of(name), limit, data), parse=check_result)


def update_semaphore(namespace: str, name: Name, data: bytes) -> PreparedRequest[bool]:
    return PreparedRequest(UpdateSemaphore(namespace, path_of(name), data), parse=parse_changed)


def resize_semaphore(namespace: str, name: Name, limit: int) -> PreparedRequest[bool]:
    return PreparedRequest(ResizeSemaphore(namespace, path_of(name), limit), parse=parse_changed)


def delete_semaphore(namespace: str, name: Name, *, force: bool) -> PreparedRequest[None]:
    check_flag("force", force)
    return PreparedRequest(DeleteSemaphore(namespace, path_of(name), force), parse=check_result)


def semaphore(info: SemaphoreInfo) -> Semaphore:
    """Return a semaphore as users see it."""
    return Semaphore("/".join(info.path), info.path, info.namespace, info.limit, info.units, info.waiting, info.data)


def shrink(claim: int, count: int) -> PreparedRequest[ClaimStatus]:
    """Hold fewer units."""
    operation = Amend(claim, plain(count), to_read=False, wait_ms=KEEP, new_data=False, data=b"")
    check(operation)  # before the lease counts less as held
    return PreparedRequest(operation, parse=_parse_claim_status)


def share(claim: int) -> PreparedRequest[ClaimStatus]:
    """Hold only to read what is held to write."""
    return PreparedRequest(
        Amend(claim, KEEP, to_read=True, wait_ms=KEEP, new_data=False, data=b""), parse=_parse_claim_status
    )


def update(claim: int, data: bytes) -> PreparedRequest[ClaimStatus]:
    """Replace the data of a claim."""
    return PreparedRequest(
        Amend(claim, KEEP, to_read=False, wait_ms=KEEP, new_data=True, data=data), parse=_parse_claim_status
    )


# --- pins ------------------------------------------------------------------------------------------------------------


def pin(namespace: str, name: Name, entity: str) -> PreparedRequest[bool]:
    return PreparedRequest(Pin(namespace, path_of(name), entity), parse=parse_changed)


def unpin(namespace: str, name: Name, entity: str) -> PreparedRequest[bool]:
    return PreparedRequest(Unpin(namespace, path_of(name), entity), parse=parse_changed)


def pinned(info: PinInfo) -> Pinned:
    """Return a name that is pinned as users see it."""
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
    return PreparedRequest(DescribeNamespace(name), parse=lambda result: namespace(expect(result, NamespaceInfo)))


def namespace(info: NamespaceInfo) -> Namespace:
    """Return a namespace as users see it."""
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


def namespace_config(
    *,
    unset: int,
    default_ttl: Duration | None,
    ttl_max: Duration | None,
    session_grace: Duration | None,
    lock_delay: Duration | None,
    claims_max: int | None,
) -> NamespaceConfig:
    """Convert settings to their wire form, in which `unset` stands for None."""

    def to_ms(duration: Duration | None, name: str) -> int:
        return unset if duration is None else milliseconds(duration, name)

    return NamespaceConfig(
        default_ttl_ms=to_ms(default_ttl, "default_ttl"),
        ttl_max_ms=to_ms(ttl_max, "ttl_max"),
        session_grace_ms=to_ms(session_grace, "session_grace"),
        lock_delay_ms=to_ms(lock_delay, "lock_delay"),
        claims_max=unset if claims_max is None else claims_max,
    )


def session(info: SessionInfo) -> Session:
    """Return a session as users see it."""
    return Session(
        info.number, info.namespace, info.description, info.timeout_ms / 1000, info.attach, info.held, info.waiting
    )


# --- registers and transactions --------------------------------------------------------------------------------------


def read_register(namespace: str, name: Name) -> PreparedRequest[Register]:
    return PreparedRequest(GetRegister(namespace, path_of(name)), parse=_parse_register)


def write_register(
    namespace: str, name: Name, token: int, data: bytes, version: int | None
) -> PreparedRequest[Register]:
    """Write a register under a token."""
    expected = ANY_VERSION if version is None else version
    operation = PutRegister(namespace, path_of(name), token, expected, data)
    return PreparedRequest(
        operation, parse=lambda result: Register(_parse_register(result).version, plain(token), plain(data))
    )


def erase_register(namespace: str, name: Name, token: int, version: int | None) -> PreparedRequest[bool]:
    """Remove a register under a token."""
    expected = ANY_VERSION if version is None else version
    return PreparedRequest(EraseRegister(namespace, path_of(name), token, expected), parse=parse_changed)


def purge_registers(namespace: str, path: tuple[str, ...], *, below: bool, version: int | None) -> Steps[int]:
    """Erase a register without a lease, and with `below` all under it; return how many were erased."""
    expected = ANY_VERSION if version is None else version
    count = after = 0
    while True:
        page = expect((yield PurgeRegisters(namespace, path, below, expected, after)), Purged)
        count, after = count + page.count, page.upto
        if not after:
            return count


def register(info: RegisterInfo) -> RegisterView:
    """Return a register that was listed as users see it."""
    return RegisterView("/".join(info.path), info.path, info.namespace, info.version, info.token)


def everywhere(namespace: str, *, all_namespaces: bool) -> str:
    """Return where a listing looks: the one namespace, or "" for all of them."""
    check_flag("all_namespaces", all_namespaces)
    return "" if all_namespaces else namespace


def transact(transaction: object) -> PreparedRequest[None]:
    """Return the request for a transaction.

    Raises:
        BadRequest: the argument is not a transaction.
    """
    if not isinstance(transaction, Transaction):
        raise BadRequest(f"a transaction is made by client.transaction(), not {transaction!r:.80}")
    return transaction.ask()


class Transaction:
    """Checks and steps that are carried out all together or not at all; see `Client.transaction`."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._checks: list[Check] = []
        self._steps: list[Step] = []

    def if_held(self, token: int) -> "Transaction":
        """Check that the lease of this token is held."""
        return self._check(TokenHeld(token))

    def if_holder(self, name: Name, holder: str) -> "Transaction":
        """Check that this holder holds the name (Juju's trapdoor)."""
        return self._check(HeldBy(self._namespace, path_of(name), holder))

    def if_free(self, name: Name) -> "Transaction":
        """Check that nobody holds the name, a part of it, or what it is a part of."""
        return self._check(Unheld(self._namespace, path_of(name)))

    def if_version(self, name: Name, version: int) -> "Transaction":
        """Check that the register has this version (0: that there is none)."""
        return self._check(RegisterIs(self._namespace, path_of(name), version))

    def write(self, name: Name, data: bytes, token: int, version: int | None = None) -> "Transaction":
        """Write a register under the token of a lease that covers it."""
        return self._step(write_register(self._namespace, name, token, data, version).operation)

    def erase(self, name: Name, token: int, version: int | None = None) -> "Transaction":
        """Remove a register under the token of a lease that covers it."""
        return self._step(erase_register(self._namespace, name, token, version).operation)

    def release(self, token: int) -> "Transaction":
        """Release the lease of this token, after everything else."""
        return self._step(Release(token))

    def renew(self, token: int, ttl: Duration | None = None) -> "Transaction":
        """Renew the lease of this token."""
        return self._step(Renew(token, 0 if ttl is None else ttl_milliseconds(ttl)))

    def pin(self, name: Name, entity: str) -> "Transaction":
        """Pin a name for an entity."""
        return self._step(pin(self._namespace, name, entity).operation)

    def unpin(self, name: Name, entity: str) -> "Transaction":
        """Take an entity's pin away."""
        return self._step(unpin(self._namespace, name, entity).operation)

    def update_semaphore(self, name: Name, data: bytes) -> "Transaction":
        """Replace a semaphore's data."""
        return self._step(update_semaphore(self._namespace, name, data).operation)

    def ask(self) -> PreparedRequest[None]:
        """Return it as what can be asked."""
        return PreparedRequest(Transact(tuple(self._checks), tuple(self._steps)), parse=check_result)

    def _check(self, check: Check) -> "Transaction":
        check = plain(check)
        check_part(check, Check)
        self._checks.append(check)
        return self

    def _step(self, step: Operation) -> "Transaction":
        step = plain(step)
        check_part(step, Step)
        self._steps.append(cast(Step, step))
        return self


# --- the operator ----------------------------------------------------------------------------------------------------


def break_lease(token: int, reason: str) -> PreparedRequest[None]:
    """End a lease, and tell its holder why."""
    return PreparedRequest(Break(token, reason), parse=check_result)


# --- listings and events ---------------------------------------------------------------------------------------------


def list_records(kind: str, namespace: str, info_type: type[InfoT], *, view: Callable[[InfoT], T]) -> Steps[list[T]]:
    """Fetch every page of a listing, and convert each record with `view`."""
    views: list[T] = []
    after = 0
    while True:
        page = expect((yield ListRecords(kind, namespace, after, limits.LIST_PAGE_MAX)), RecordPage)
        views += [view(expect(record, info_type)) for record in page.records]
        after = page.upto
        if not after:
            return views


def events_since(namespace: str, name: Name | None, revision: int, *, below: bool) -> PreparedRequest[Events]:
    """Return what happened to a name after a revision."""
    check_flag("below", below)
    path: Sequence[str] = () if name is None else path_of(name)
    operation = ReadEvents(namespace, tuple(path), below or name is None, revision, limits.EVENT_PAGE_MAX)

    def parse(result: Result) -> Events:
        page = expect(result, EventPage)
        return Events(page.events, page.upto, page.missed_upto)

    return PreparedRequest(operation, parse=parse)


def latest_revision() -> PreparedRequest[Events]:
    """Return no event, and the revision of the last thing that has happened anywhere."""
    return events_since("", None, LAST, below=True)


# --- result parsers --------------------------------------------------------------------------------------------------


def parse_changed(result: Result) -> bool:
    return expect(result, Done).changed


def _parse_claim_status(result: Result) -> ClaimStatus:
    return expect(result, ClaimStatus)


def _parse_register(result: Result) -> Register:
    stored = expect(result, results.Register)
    return Register(stored.version, stored.token, stored.data)
