"""The pings of one client's session, without any I/O. They also ask about its claims, since a push may be lost.

Laws it keeps:
- every ping asks about waiting claims. On a new connection or with a new leader, all of them are asked about at once;
- if the user pings by hand, none is sent by itself, except while a claim waits;
- every `LOOK_PINGS`-th ping, and one on a new connection or to a new leader, also asks about leases that are held. So a
  client learns of a broken or taken over lease even if the push was lost.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from ...core import limits
from ...core.value import value
from ...core.wire.causes import TAKEN_OVER
from ...core.wire.commands import AttachSession, ListClaims, Operation, Ping, Validate
from ...core.wire.results import ClaimInfo, ClaimPage, ClaimPhase, ClaimStatus, Pong, SessionOpened, Valid
from ..errors import BadRequest
from ..ticket import pack, unpack
from .held_leases import Leases
from .records import Acquire, LeaseRecord
from .requests import Call, Calls

# Hands a session or lease to another client.

SESSION_VERSION = 129
"""Distinguishes the tickets of sessions from those of leases."""


@value
class SessionTicket:
    """What another client needs to take over a session. The key is a secret."""

    session: int
    key: bytes
    attach: int
    namespace: str
    timeout_ms: int

    def __str__(self) -> str:
        """Return the ticket as text that may stand in an environment variable or a file."""
        return pack(SESSION_VERSION, [self.session, self.key, self.attach, self.namespace, self.timeout_ms])


@dataclass(slots=True)
class Recovery:
    """The leases of a session that was taken over, as they were returned to one call of `recover`."""

    leases: list[LeaseRecord] = field(default_factory=list)
    abandoned: bool = False


def read_session(text: Any) -> SessionTicket:
    """Return what stands in a ticket of a session.

    Raises:
        BadRequest: it is none, or was damaged on its way.
    """
    ticket = SessionTicket(*unpack(SESSION_VERSION, text, (int, bytes, int, str, int), "client.session_ticket()"))
    if not (ticket.session > 0 and 0 <= ticket.attach < limits.ATTACHES_MAX):
        raise BadRequest(f"invalid session ticket: {text[:40]!r}")
    return ticket


def record_of(info: ClaimInfo, session: int) -> LeaseRecord:
    """Return the record of a lease that somebody else was granted."""
    return LeaseRecord(
        namespace=info.namespace,
        path=info.resources[0].path if info.resources else info.path,
        resources=info.resources,
        holder=info.holder,
        data=info.data,
        claim=info.claim,
        token=info.token,
        ttl_ms=info.ttl_ms,
        bound_ms=info.hold_until_ms,
        expires_at_ms=info.expires_at_ms,
        auto_renew=True,
        detached=info.detached,
        session=session,
    )


@value
class Heritage:
    """A session that was attached, and the claims that it had then."""

    opened: SessionOpened
    claims: tuple[ClaimInfo, ...]


class Attaching:
    """Takes over a session, and reads what it holds before sending other requests in it.

    Once it is attached, requests of its former owner have no effect any more. So the answer, with the listing that
    follows it, is complete.
    """

    def __init__(
        self, calls: Calls, ticket: SessionTicket, key: bytes, description: str, on_done: Callable[[Any], None]
    ) -> None:
        """Begin; `on_done` gets a Heritage, or an error.

        Args:
            calls: send what is asked.
            ticket: of the session.
            key: the new one, so that a second client with the same ticket is refused.
            description: of the session, for operators.
            on_done: is told of the outcome.
        """
        self.ticket = ticket
        self.call: Call
        self._calls = calls
        self._key = key
        self._on_done = on_done
        self._found: list[ClaimInfo] = []
        self._ask(
            AttachSession(ticket.session, ticket.key, ticket.attach + 1, ticket.timeout_ms, description, key),
            self._attached,
        )

    def _ask(self, operation: Operation, then: Callable[[Any], None]) -> None:
        self.call = Call(operation, then, None)
        self._calls.begin(self.call)

    def _attached(self, result: Any) -> None:
        if not isinstance(result, SessionOpened):
            self._on_done(result)
            return
        old = self.ticket
        self.ticket = SessionTicket(old.session, self._key, result.attach, old.namespace, old.timeout_ms)
        self._opened = result
        self._found += result.claims
        self._go_on(result.upto)

    def _go_on(self, upto: int) -> None:
        """Ask for what did not fit on the page; the numbers of a session's claims are in no order of namespaces."""
        if upto:
            self._ask(ListClaims("", upto, limits.LIST_PAGE_MAX), self._listed)
        else:
            self._on_done(Heritage(self._opened, tuple(self._found)))

    def _listed(self, result: Any) -> None:
        if not isinstance(result, ClaimPage):
            self._on_done(result)
            return
        self._found += [info for info in result.claims if info.session == self.ticket.session]
        self._go_on(result.upto)


def parted(heritage: Heritage) -> tuple[list[LeaseRecord], list[int]]:
    """Return the leases of a session that was attached, and the claims of it that still wait."""
    session = heritage.opened.session
    held = [record_of(info, session) for info in heritage.claims if info.phase == ClaimPhase.HELD]
    return held, [info.claim for info in heritage.claims if info.phase == ClaimPhase.WAITING]


T = TypeVar("T")

LOOK_PINGS = 10
"""A ping without questions is batched with those of others, and costs almost nothing; one with questions is not."""


@dataclass(slots=True)
class Session:
    """The session of a client. `expires_at_ms` is on the lease clock."""

    number: int
    expires_at_ms: int
    ticket: SessionTicket


class Pings:
    """When the next ping is due, and what it asks."""

    def __init__(
        self,
        calls: Calls,
        timeout_ms: int,
        waiting: dict[int, Acquire],
        leases: Leases,
        on_pong: Callable[[Pong], None],
        *,
        auto: bool = True,
    ) -> None:
        """Start without a session.

        Args:
            calls: knows the time and the session.
            timeout_ms: of the session.
            waiting: what waits in a queue, by claim.
            leases: what is held.
            on_pong: is told of each answer.
            auto: whether to ping without being asked to.
        """
        self.at_ms = 0
        self.call: Call | None = None
        self._calls = calls
        self._timeout_ms = timeout_ms
        self._waiting = waiting
        self._leases = leases
        self._on_pong = on_pong
        self._auto = auto
        self._count = 0
        self._turns = [0, 0]
        self._look = False
        self._doubted: dict[int, None] = {}  # waiting claims whose grant may have been announced in vain

    def session_begins(self) -> None:
        """Begin to count."""
        self.at_ms = self._calls.now_ms + self._timeout_ms // 3
        self._calls.wake_by(self.at_ms)

    def ask_soon(self) -> None:
        """Ask about the claims on a new connection, since pushes may have been lost with the old one."""
        self._look = True
        self._doubted = dict.fromkeys(self._waiting)
        self._hurry()

    def doubt(self, claim: int) -> None:
        """Ask about a waiting claim soon, since its state may be outdated."""
        self._doubted[claim] = None
        self._hurry()

    def _hurry(self) -> None:
        """Ping now if there is something to ask. A ping in flight was composed too early: another one follows it."""
        if self.call is None and (self._doubted or (self._look and self._held())):
            self.at_ms = self._calls.now_ms
            self._calls.wake_by(self.at_ms)

    def send_if_due(self) -> None:
        """Send a ping, if it is time."""
        if self.call is not None or self._calls.now_ms < self.at_ms:
            return
        doubted, self._doubted = [claim for claim in self._doubted if claim in self._waiting], {}
        if not self._auto and not self._waiting:
            self.session_begins()  # look again later
            return
        self._count += 1
        held: list[LeaseRecord] = []
        if self._count % LOOK_PINGS == 0 and self._calls.origin.cluster:
            self._calls.origin.tell_again(self._calls.target)  # a node remembers only so many clients
        if self._look or self._count % LOOK_PINGS == 0:
            held = self._in_turn(1, self._held(), limits.CLAIMS_PER_PING_MAX // 2)
            self._look = False
            self._look_at_outlived()
        # a session with more waiting claims than fit into a ping asks about them in turns
        room = limits.CLAIMS_PER_PING_MAX - len(held)
        waiting = doubted[:room] or self._in_turn(0, list(self._waiting), room)
        self._doubted = dict.fromkeys(doubted[room:])

        def done(result: Any) -> None:
            self.call = None
            self.session_begins()
            if isinstance(result, Pong):
                self.take(result, held)
                self._hurry()

        self.call = Call(Ping((*waiting, *[lease.claim for lease in held])), done, None)
        self._calls.begin(self.call)

    def held_to_ask_about(self) -> list[LeaseRecord]:
        """Return the leases that a ping by hand asks about: none if others do."""
        by_hand = not self._auto and self._calls.session
        return self._in_turn(1, self._held(), limits.CLAIMS_PER_PING_MAX // 2) if by_hand else []

    def take(self, pong: Pong, held: list[LeaseRecord]) -> None:
        """Take the answer to a ping that asked about these leases."""
        self._on_pong(pong)
        self._leases.claims_told(held, pong.claims)

    def _held(self) -> list[LeaseRecord]:
        return [lease for lease in self._leases.every() if lease.session == self._calls.session]

    def _look_at_outlived(self) -> None:
        """Ask about leases that have outlived their session, since the service sends no push about them."""
        outlived = [lease for lease in self._leases.every() if lease.session not in (0, self._calls.session)]
        for lease in outlived[: limits.CLAIMS_PER_PING_MAX // 2]:
            self._calls.begin(Call(Validate(lease.token), self._looked, None))

    def _looked(self, result: Any) -> None:
        if isinstance(result, Valid) and result.claim.session not in (0, self._calls.session):
            info = result.claim
            gone = ClaimStatus(info.claim, ClaimPhase.GONE, info.token, 0, 0, cause=TAKEN_OVER, by=info.session)
            self._leases.gone(gone)

    def _in_turn(self, which: int, items: Sequence[T], most: int) -> list[T]:
        start = self._turns[which] % len(items) if items else 0
        asked = [*items, *items][start : start + min(len(items), most)]
        self._turns[which] += len(asked)
        return asked
