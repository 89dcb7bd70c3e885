"""Context shared by all parts of the lease state: the header, and the results of the log entry being applied."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from .. import limits
from ..wire import versions
from ..wire.access import NO_QUOTA, Quota
from ..wire.compat import as_first_release
from ..wire.events import Event
from ..wire.reasons import in_words
from ..wire.requests import Notice
from ..wire.results import TOO_MANY, ClaimStatus, Facts, Failed, Result
from .records import ClaimRecord, StateHeader
from .size import StateSize
from .statistics import Tally

Key = tuple[str, tuple[str, ...]]
"""Namespace and path of a record."""


@dataclass(slots=True)
class Outcome:
    """What applying one entry produced, besides the new state."""

    answers: list[tuple[int, Result]] = field(default_factory=list)
    notices: list[Notice] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)


class Context:
    """The numbers given so far, the lease clock, events and notices."""

    __slots__ = ("address", "byte_quotas", "header", "outcome", "owner", "quotas", "size", "tally", "wall_ms", "who")

    def __init__(self, header: StateHeader) -> None:
        """Continue with the numbers of this header."""
        self.header = header
        self.outcome = Outcome()
        self.size = StateSize()
        self.tally = Tally()
        self.who = ""  # the name of the key of the command being applied
        self.address = ""  # where the client was, if that is to be in the events
        self.owner = ""  # the same name if a rule limits that key: for whom new sessions and claims count
        self.quotas: dict[str, Quota] = {}  # by name, of those that have one
        self.byte_quotas: dict[str, int] = {}  # in the same way
        self.wall_ms = 0  # wall-clock time of the entry being applied, for people

    @property
    def clock_ms(self) -> int:
        """The lease clock."""
        return self.header.clock_ms

    @property
    def quota(self) -> Quota:
        """How much the client may have whose command is being applied."""
        return self.quotas.get(self.owner, NO_QUOTA)

    def over_quota(self, about: str, most: int, there: Mapping[str, int]) -> Failed | None:
        """Return a refusal if the client already has as many as its quota allows; `there`: how many each name has."""
        if not most or there.get(self.owner, 0) < most:
            return None
        return failed(TOO_MANY, about, most, name=(self.owner,))

    @property
    def sessions_max(self) -> int:
        """How many sessions that client may have, 0 for any number. They run out long before its bytes do."""
        share = limits.SESSIONS_MAX // limits.KEY_SHARE_OF_STATE if self.bytes_max(self.owner) else 0
        return self.quota.sessions or share

    @property
    def data_owner(self) -> str:
        """For whom the registers, semaphores and pins count that are written now."""
        return self.owner if self.header.version >= versions.BYTE_QUOTAS else ""

    def bytes_max(self, owner: str) -> int:
        """Return how many bytes a name may store, 0 if there is no limit."""
        return self.byte_quotas.get(owner, 0) if self.header.version >= versions.BYTE_QUOTAS else 0

    def over_bytes(self, owner: str, added: int, *, reserve: bool) -> Failed | None:
        """Return a refusal if so many more bytes would exceed the quota of a name, with or without its reserve."""
        most, used = self.bytes_max(owner), self.size.of_owner.get(owner, 0)
        if not most or used + added <= most + (limits.KEY_RESERVE_BYTES if reserve else 0):
            return None
        return failed(TOO_MANY, "bytes_of_key", most, used, added, name=(owner,))

    @property
    def codes(self) -> bool:
        """Whether causes and refusals are stored and sent as codes, not as texts of the first release."""
        return self.header.version >= versions.CODES

    @property
    def units_vary(self) -> bool:
        """Whether a claim can ask for all free units."""
        return self.header.version >= versions.UNITS_VARY

    @property
    def holders_are_told(self) -> bool:
        """Whether a holder is notified of what others do with its lease."""
        return self.header.version >= versions.HOLDERS_ARE_TOLD

    def next_item(self) -> int:
        """Return a number for a new record. No number is used twice."""
        self.header.last_item += 1
        return self.header.last_item

    def notify(self, session: int, status: ClaimStatus) -> None:
        """Notify a session about one of its claims."""
        reported = status if self.codes else as_first_release(status)
        self.outcome.notices.append(Notice(session, self.clock_ms, reported))

    def emit(
        self,
        kind: str,
        *,
        session: int = 0,
        namespace: str = "",
        path: tuple[str, ...] = (),
        token: int = 0,
        holder: str = "",
        expires_at_ms: int = 0,
        cause: str = "",
    ) -> None:
        """Publish an event that is not about a claim."""
        self._append(
            Event(
                revision=self.header.revision + 1,
                slot=self.header.applied_upto,
                clock_ms=self.clock_ms,
                kind=kind,
                namespace=namespace,
                path=path,
                claim=0,
                token=token,
                session=session,
                holder=holder,
                expires_at_ms=expires_at_ms,
                wall_ms=self.wall_ms,
                cause=cause,
                who=self.who,
                address=self.address,
            )
        )

    def emit_claim(self, kind: str, claim: ClaimRecord, expires_at_ms: int = 0, cause: str = "", why: str = "") -> None:
        """Publish an event about a claim."""
        header, resources = self.header, claim.resources
        self._append(
            Event(  # by position, which takes half the time
                header.revision + 1,
                header.applied_upto,
                header.clock_ms,
                kind,
                claim.namespace,
                resources[0].path,
                claim.claim,
                claim.token,
                claim.session,
                claim.holder,
                expires_at_ms,
                tuple([other.path for other in resources[1:]]) if len(resources) > 1 else (),
                why,
                self.wall_ms,
                cause,
                self.who,
                self.address,
            )
        )

    def _append(self, event: Event) -> None:
        self.header.revision = event.revision
        self.tally.events[event.kind] += 1
        if event.cause and not self.codes:
            event = replace(event, cause="", why=in_words(event))
        self.outcome.events.append(event)


def failed(code: str, about: str = "", *numbers: int, name: tuple[str, ...] = ()) -> Failed:
    """Return a failure with this code. For `about` and the following arguments see `Facts`."""
    return Failed(code, "", (Facts(about, name, numbers),) if about else ())
