"""The client's side of the protocol without any I/O: sessions, claims, leases and their deadlines.

It is told what happened and what time it is, and says what to send and when to wake it. Laws it keeps:
- a claim that nobody waits for any longer is withdrawn, and released if it was granted meanwhile;
- an acquire that failed is called definite only if no claim of it can still be granted (P9).
"""

from collections.abc import Callable
from typing import Any, Final

from ...core.errors import LessorError
from ...core.wire.commands import (
    DEFAULT_NAMESPACE,
    SESSIONLESS,
    Adopt,
    Cancel,
    Claim,
    CloseSession,
    OpenSession,
    Operation,
    Ping,
    Release,
    Renew,
)
from ...core.wire.requests import Notice
from ...core.wire.results import Cancelled, ClaimPhase, NotHeld, Pong, SessionOpened
from ...transport.security.keys import Credentials
from ..clock import Anchor
from ..errors import ClientClosed, ServiceBusy, SessionStolen, Unavailable
from ..states import Loss
from .acquire import CLOSED, WITHDRAW_GRACE_MS, Acquires
from .acquire import Hooks as AcquireHooks
from .cluster import Verdict
from .ending import Ends
from .held_leases import NOT_HELD, Leases
from .records import Acquire, LeaseRecord, LeaseState, Terms
from .replaced_cluster import is_asked_again, outcome
from .requests import Call, Calls, Hooks, Packet
from .session import Attaching, Heritage, Pings, Recovery, Session, SessionTicket, parted

__all__ = ["NOT_HELD", "WITHDRAW_GRACE_MS", "Acquire", "LeaseRecord", "LeaseState", "Protocol", "Terms"]

_RETRIED: Final = (ServiceBusy, Unavailable)


class Protocol:
    """A client of the service, as a function of messages and time."""

    def __init__(
        self,
        endpoints: list[str],
        key_source: Callable[[], bytes],
        session_timeout_ms: int,
        description: str,
        luck: Callable[[], float],
        namespace: str = DEFAULT_NAMESPACE,
        ticket: SessionTicket | None = None,
        *,
        auto_ping: bool = True,
        probe: bool = False,
    ) -> None:
        """Start with no session; one is opened when it is first needed.

        Args:
            endpoints: where the nodes' gateways are.
            key_source: draws the random key of a new session.
            session_timeout_ms: how long the session outlives the last sign of life.
            description: of the session, for operators.
            luck: draws a number in [0, 1), to jitter renewals.
            namespace: of the session: its settings are those of its namespace.
            ticket: of a session to be taken over, instead of opening one.
            auto_ping: whether to keep the session alive without being asked to.
            probe: whether to check that the endpoints belong to one cluster; see `take_unused`.
        """
        self._namespace = namespace
        hooks = Hooks(self._notice, self._session_ended, lambda: self._pings.ask_soon(), self.fail_all, self._replaced)  # noqa: PLW0108 - it is made later
        self._calls = Calls(endpoints, luck, hooks, probe=probe)
        self.closed = False
        self.session: Session | None = None
        self.session_timeout_ms = session_timeout_ms
        self._leases = Leases(
            self._calls,
            self.call,
            self._give_up,
            luck,
            session_timeout_ms,
            self._session_until_ms,
        )
        self._key_source = key_source
        self._description = description
        self._blocked: list[Call] = []  # they wait for the session
        self._opening: Call | None = None
        self._ticket = ticket
        self._attaching: Attaching | None = None
        self._inherited: list[LeaseRecord] = []
        self._closing: Call | None = None
        self._releasing: set[int] = set()  # the tokens of detached leases whose release is not confirmed yet
        self._ends = Ends(self._leases, self.call, self.release, self._give_back)
        acquire_hooks = AcquireHooks(
            self.call,
            self._cancel,
            self._give_back,
            self._forget,
            self._why,
            self._ponged,
            self._close_if_settled,
            lambda claim: self._pings.doubt(claim),  # noqa: PLW0108 - it is made later
        )
        self._acquires = Acquires(self._calls, self._leases, acquire_hooks)
        self._pings = Pings(
            self._calls, session_timeout_ms, self._acquires.waiting, self._leases, self._ponged, auto=auto_ping
        )
        self.untold: list[Callable[[], None]] = []  # no thread could start for these; the engine tries again
        self.on_session_end: list[Callable[[str], None]] = []  # told why, unless the client was closed
        self._failure = ""
        self.credentials: Credentials | None = None  # by which the nodes know this client; for the sockets

    @property
    def now_ms(self) -> int:
        """The latest time on the client's clock that the protocol was given."""
        return self._calls.now_ms

    @now_ms.setter
    def now_ms(self, now_ms: int) -> None:
        self._calls.now_ms = now_ms

    @property
    def anchor(self) -> Anchor:
        """The relation between the lease clock and the client's clock."""
        return self._calls.anchor

    @property
    def leases(self) -> dict[int, LeaseRecord]:
        """What is held, by token."""
        return self._leases.held

    @property
    def session_number(self) -> int:
        """The number of the session, 0 while there is none."""
        session = self.session  # it is read without a lock, while the session may end
        return session.number if session is not None else 0

    @property
    def endpoints(self) -> list[str]:
        """The endpoints of the nodes, as far as they are known."""
        return self._calls.endpoints

    @property
    def target(self) -> str:
        """The endpoint of the node that this client believes to lead."""
        return self._calls.target

    # --- what the user asks ------------------------------------------------------------------------------------------

    def call(self, operation: Operation, on_done: Callable[[Any], None], deadline_ms: int | None) -> Call:
        """Begin a request; `on_done` is called once, from within a later call of this object."""
        call = Call(operation, on_done, deadline_ms)
        self._calls.wake_by(deadline_ms)
        if self.closed:
            on_done(ClientClosed("the client is closed" + (self._failure and f": {self._failure}")))
        else:
            self._begin(call)
        return call

    def _begin(self, call: Call) -> None:
        if self.session is None and not isinstance(call.operation, SESSIONLESS):
            self._blocked.append(call)
            self._open()
        else:
            self._calls.begin(call)

    def ask(self, operation: Operation, on_done: Callable[[Any], None], deadline_ms: int | None) -> None:
        """Send any request of a user. Leases of this client that it may end do not count as held from now on (P3)."""
        by_foreign_token = isinstance(operation, Release | Renew) and self._leases.find(operation.token) is None
        if by_foreign_token and (conflict := self._calls.probes.conflict()):
            on_done(Unavailable(conflict, indefinite=False))  # the token may be of either cluster
        else:
            self._ends.ask(operation, on_done, deadline_ms)

    def acquire(
        self,
        operation: Claim,
        on_done: Callable[[Any], None],
        deadline_ms: int | None,
        terms: Terms = Terms(),  # noqa: B008 - it is frozen
        *,
        auto_renew: bool = True,
    ) -> Acquire:
        """Begin to acquire; `on_done` gets the LeaseRecord, a Denied, or an error."""
        return self._acquires.begin(operation, on_done, deadline_ms, terms, auto_renew=auto_renew)

    def abandon(self, acquire: Acquire) -> None:
        """Withdraw an acquire that nobody waits for any longer, and release it if it was granted meanwhile."""
        if acquire.lease is not None:
            self.release(acquire.lease, _ignore, None)
        else:
            self._acquires.withdraw(acquire)

    def waiting(self, on_done: Callable[[Any], None], deadline_ms: int | None) -> None:
        """Call `on_done` with what waits in queues, in the order of the claims, and with each one's position."""
        self._acquires.ask_for_places(on_done, deadline_ms)

    def release(self, lease: LeaseRecord, on_done: Callable[[Any], None], deadline_ms: int | None) -> None:
        """Release a lease. It counts as released from now on; a request that fails is repeated in the background.

        A lease that has ended here may belong to another client by now, under the same token, if it had the ticket.
        """
        if lease.over:
            if self._is_of_this_session(lease):
                self.call(
                    Cancel(lease.claim),
                    lambda result: on_done(NotHeld() if isinstance(result, Cancelled) else result),
                    deadline_ms,
                )
            else:
                on_done(NotHeld())
            return

        def done(result: Any) -> None:
            if isinstance(result, _RETRIED):
                result.indefinite = True  # it is sent again
                self._give_back(lease.token)
            else:
                self._release_ended(lease.token)
            on_done(result)

        if lease.detached:
            self._releasing.add(lease.token)
        self._leases.let_go(lease, "released")
        self.call(Release(lease.token), done, deadline_ms)

    def _give_back(self, token: int) -> None:
        """Release a grant that nobody wants, and try again whenever the service is too busy."""

        def done(result: Any) -> None:
            if isinstance(result, _RETRIED):
                self._begin_later(Release(token), done)
            else:
                self._release_ended(token)

        self.call(Release(token), done, None)

    def _release_ended(self, token: int) -> None:
        if token in self._releasing:
            self._releasing.remove(token)
            self._close_if_settled()

    def _give_up(self, lease: LeaseRecord) -> None:
        """Release a lease that was lost here, but not one that another client has taken over."""
        if self._is_of_this_session(lease):
            self._cancel(lease.claim, _ignore)
        elif lease.loss is Loss.MAX_HOLD:
            self._give_back(lease.token)

    def _is_of_this_session(self, lease: LeaseRecord) -> bool:
        return self.session is not None and lease.session == self.session.number

    def _cancel(self, claim: int, on_done: Callable[[Any], None]) -> None:
        def done(result: Any) -> None:
            if isinstance(result, _RETRIED):
                self._begin_later(Cancel(claim), done)
            else:
                on_done(result)

        self._begin(Call(Cancel(claim), done, None))

    def _begin_later(self, operation: Operation, on_done: Callable[[Any], None]) -> None:
        if self.session is None:
            self.call(operation, on_done, None)  # it waits until there is a session
        elif not self.closed:
            self._calls.begin_later(Call(operation, on_done, None))

    def renew(self, lease: LeaseRecord, ttl_ms: int, on_done: Callable[[Any], None], deadline_ms: int | None) -> None:
        """Extend a lease to `ttl_ms` from now at least (0: by its own ttl)."""

        def done(result: Any) -> None:
            self._leases.renewed(lease, result)
            on_done(result)

        self.call(Renew(lease.token, ttl_ms), done, deadline_ms)

    def hold(self, lease: LeaseRecord, terms: Terms) -> None:
        """Take over a lease that another client was granted. An object of this client that had it loses it."""
        before = self._leases.find(lease.token)
        if before is not None:
            self._leases.end(before, LeaseState.LOST, "it was resumed by this client itself", Loss.TAKEN_OVER)
        lease.auto_renew = terms.auto_renew
        self._leases.add(lease, terms.max_hold_ms, terms.progress_ms)
        if self.closed:
            self._leases.let_go(lease, CLOSED)

    def recover(self, on_done: Callable[[Any], None], deadline_ms: int | None) -> Recovery:
        """Call `on_done` with the leases that came with the attached session and are still held; only once."""
        recovery = Recovery()

        def done(result: Any) -> None:
            if isinstance(result, Pong) and not recovery.abandoned:
                recovery.leases, self._inherited = self._inherited, []
                result = [lease for lease in recovery.leases if not lease.over]
            on_done(result)

        self.call(Ping(()), done, deadline_ms)
        return recovery

    def abandon_recovery(self, recovery: Recovery) -> None:
        """The caller was interrupted: the next call of `recover` gets the leases."""
        recovery.abandoned = True
        self._inherited += recovery.leases

    def session_ticket(self, on_done: Callable[[Any], None], deadline_ms: int | None) -> None:
        """Have `on_done` get the ticket of the session."""

        def done(result: Any) -> None:
            known = isinstance(result, Pong) and self.session is not None
            on_done(self.session.ticket if known and self.session is not None else result)

        self.call(Ping(()), done, deadline_ms)

    def ping(self, on_done: Callable[[Any], None], deadline_ms: int | None) -> None:
        """Keep the session alive, and open one if there is none."""
        held = self._pings.held_to_ask_about()

        def done(result: Any) -> None:
            if isinstance(result, Pong):
                self._pings.take(result, held)
            on_done(result)

        self.call(Ping(tuple([lease.claim for lease in held])), done, deadline_ms)

    def progress(self, lease: LeaseRecord) -> None:
        """Take note that the work under a lease makes progress, so that it is renewed."""
        self._leases.progress(lease)

    def close(self, on_done: Callable[[Any], None], deadline_ms: int) -> None:
        """End the session, and with it everything held and waited for; nothing new is begun. May be called twice."""
        if self.closed:
            on_done(None)
            return

        def done(result: Any) -> None:
            self.end_calls()
            on_done(result)

        self._acquires.close(deadline_ms)
        for lease in self._leases.every():
            if not lease.detached:
                self._leases.let_go(lease, "the client was closed")
                if self.session is None or lease.session != self.session.number:
                    self.call(Release(lease.token), _ignore, deadline_ms)  # it has outlived its session
        self.closed, self._leases.renewing = True, False
        closing = Call(CloseSession(), done, deadline_ms)
        self._calls.wake_by(deadline_ms)
        unreached = self.session is None and not (self._opening is not None and self._opening.indefinite)
        if unreached and not any(isinstance(call.operation, Release) for call in self._blocked):
            done(None)
        elif self._unsettled():
            self._closing = closing
            self._blocked.append(closing)
        else:
            self._begin(closing)

    def _unsettled(self) -> bool:
        """Whether closing must wait for a detached claim or its release, since the claim would outlive the session."""
        claims = (call.operation for call in self._calls.under_way() if isinstance(call.operation, Claim))
        return bool(self._releasing) or any(claim.detached for claim in claims)

    def _close_if_settled(self) -> None:
        if self._closing is not None and not self._unsettled() and self._forget(self._closing):
            self._begin(self._closing)

    def fail_all(self, error: LessorError) -> None:
        """End everything under way with an error: the client is broken or gone."""
        self._tell_session_end(str(error))
        self.closed, self._leases.renewing = True, False
        self._failure = str(error)
        self.lose_all(str(error), Loss.STOLEN if isinstance(error, SessionStolen) else Loss.FAILED)
        self._acquires.fail(error)
        self.end_calls(error)

    def lose_all(self, reason: str, loss: Loss) -> None:
        """Call every lease lost."""
        for lease in self._leases.every():
            self._leases.end(lease, LeaseState.LOST, reason, loss)

    def end_calls(self, error: LessorError | None = None) -> None:
        """Tell everybody who waits for an answer that none will come."""
        calls, self._blocked = [*self._calls.forget_all(), *self._blocked], []
        for call in calls:
            call.on_done(error or ClientClosed(CLOSED, indefinite=call.indefinite))

    # --- what happens ------------------------------------------------------------------------------------------------

    def receive(self, endpoint: str, frame: bytes, now_ms: int) -> None:
        """Take a packet from a gateway. One that cannot be read is ignored: a retry follows."""
        self.now_ms = now_ms
        self._calls.receive(endpoint, frame)

    def connected(self, endpoint: str, now_ms: int) -> None:
        """Take note of a new connection: requests that could not be sent before are sent now."""
        self.now_ms = now_ms
        self._calls.connected(endpoint)

    def disconnected(self, endpoint: str, now_ms: int, refusal: str = "") -> None:
        """Take note that a connection broke or failed, and why the node refuses it, if known: another may lead now."""
        self.now_ms = now_ms
        self._calls.disconnected(endpoint, refusal)

    def not_sent(self, packet: Packet) -> None:
        """Take note that a packet was not sent, for lack of a connection: its requests certainly had no effect."""
        self._calls.not_sent(packet)

    def suspended(self, now_ms: int) -> None:
        """Take note that the machine was asleep until now."""
        self.now_ms = self._pings.at_ms = now_ms
        self._leases.suspended()

    def tick(self, now_ms: int) -> None:
        """Let time pass: deadlines, renewals, pings, retries."""
        self.now_ms = now_ms
        self._leases.look()
        self._acquires.look()
        for call in [*self._calls.under_way(), *self._blocked]:
            if call.deadline_ms is not None and now_ms >= call.deadline_ms:
                self._call_timed_out(call)
        self._calls.send_what_is_due()
        self._keep_alive()
        self._count_wake()

    def take_output(self) -> list[Packet]:
        """Return the packets to send now; requests of many callers share a packet."""
        if self._blocked and (conflict := self._calls.probes.conflict()):
            for call in [call for call in self._blocked if call.needs_one_cluster]:
                if self._forget(call):
                    call.on_done(Unavailable(conflict, indefinite=call.indefinite))
        return self._calls.take_output()

    def take_unused(self) -> list[str]:
        """Return the endpoints whose connections are to be closed, without a call of `disconnected`."""
        return self._calls.probes.take_unused(self.target)

    def wake_at_ms(self) -> int | None:
        """Return when to call `tick` next; None if only an event matters.

        It may be too early, since its reason may be gone; each tick computes it again.
        """
        return self._calls.wake_ms

    def _count_wake(self) -> None:
        self._calls.count_wake()
        for call in self._blocked:
            self._calls.wake_by(call.deadline_ms)
        self._acquires.count_wake()
        if self.session is not None and self._pings.call is None and not self.closed:
            self._calls.wake_by(self._pings.at_ms)
        for lease in self._leases.every():
            self._leases.wake_for(lease)

    def _notice(self, notice: Notice) -> None:
        self._acquires.told(notice.status)
        if notice.status.phase == ClaimPhase.GONE:
            self._leases.gone(notice.status)
        elif notice.status.phase == ClaimPhase.HELD:
            self._leases.stands(notice.status)

    def safe_until_ms(self, lease: LeaseRecord) -> int:
        """Return the deadline of a lease on this client's clock."""
        return self._leases.safe_until_ms(lease)

    def why_over(self, lease: LeaseRecord, now_ms: int) -> tuple[Loss, str]:
        """Return why a lease was not renewed in time, whose deadline has passed at that moment."""
        return self._leases.why_over(lease, now_ms)

    def _session_until_ms(self, lease: LeaseRecord) -> int:
        session = self.session  # a user's thread reads this without a lock, while the session may end
        return session.expires_at_ms if session is not None and session.number == lease.session else 0

    def _why(self, call: Call) -> str:
        """Return why a request has no answer; if it waits for the session, why that has not opened."""
        return self._opening.why if self._opening is not None and not call.number else call.why

    def _call_timed_out(self, call: Call) -> None:
        if self._forget(call):
            if call is self._opening:
                self._opening = None
            call.on_done(Unavailable(self._why(call), indefinite=call.indefinite))

    def _forget(self, call: Call) -> bool:
        """Forget a request; False if it had ended."""
        if call in self._blocked:
            self._blocked.remove(call)
            return True
        return self._calls.forget(call)

    # --- sessions ----------------------------------------------------------------------------------------------------

    def _open(self) -> None:
        if self._opening is not None or self._attaching is not None:
            return
        key = self._key_source()
        if self._ticket is not None:
            self._attaching = Attaching(self._calls, self._ticket, key, self._description, self._attached)
            return
        operation = OpenSession(key, self.session_timeout_ms, self._description, self._namespace)
        self._opening = Call(operation, lambda result: self._opened(result, key), None)
        self._calls.begin(self._opening)

    def _attached(self, result: Any) -> None:
        assert self._attaching is not None
        self._ticket, self._attaching = self._attaching.ticket, None
        if not isinstance(result, Heritage):
            self._opened(result, self._ticket.key)
            return
        self._inherited, waiting = parted(result)
        if self.closed:  # meanwhile; all that the session holds ends with it, and is not to be believed in (P3)
            self._inherited = []
        for lease in self._inherited:
            self._leases.add(lease, 0, 0)
        for claim in waiting:
            self._blocked.insert(0, Call(Cancel(claim), _ignore, None))  # nobody waits for it any more
        self._opened(result.opened, self._ticket.key)
        self._ticket = None

    def _opened(self, result: Any, key: bytes) -> None:
        self._opening = None
        if not isinstance(result, SessionOpened):
            blocked, self._blocked = self._blocked, []
            for call in blocked:
                call.on_done(Unavailable(str(result), indefinite=True) if call.doubtful else result)
            return
        ticket = SessionTicket(result.session, key, result.attach, self._namespace, self.session_timeout_ms)
        self.session = Session(result.session, result.expires_at_ms, ticket)
        self._calls.enter(result.session, result.attach, key)
        self._pings.session_begins()
        blocked, self._blocked = self._blocked, []
        for call in blocked:
            self._calls.begin(call)

    def _session_ended(self, call: Call) -> None:
        """Start again with a new session. Leases without a ttl are lost; claims that waited enter the queues again.

        No request number is used in two sessions, so that a late answer from the old one matches nothing. The end of
        the session does not tell whether its requests took effect: a copy may have arrived before that end.
        """
        self._tell_session_end("the service ended the session: it heard nothing for too long, or an operator ended it")
        others = [other for other in self._calls.under_way() if not isinstance(other.operation, SESSIONLESS)]
        ended, self.session, self._pings.call = self.session, None, None
        self._calls.session = 0
        for lease in self._leases.every():
            if not lease.ttl_ms and ended is not None and lease.session == ended.number:
                self._leases.end(lease, LeaseState.LOST, "the session ended", Loss.SESSION_ENDED)
        self._acquires.session_ended()
        # the end of a client that is closing ends all its calls: it comes last
        for other in sorted((call, *others), key=lambda other: isinstance(other.operation, CloseSession)):
            self._calls.forget(other)
            self._start_over(other)
        waiting = self._acquires.take_line()
        self._acquires.stand_in_line(waiting)
        if not self.closed and (self._blocked or self.leases):
            self._open()

    def _tell_session_end(self, why: str) -> None:
        for tell in self.on_session_end if self.session is not None and not self.closed else ():
            tell(why)

    def _start_over(self, call: Call) -> None:
        match call.operation:
            case Ping():
                call.on_done(Unavailable("the session ended", indefinite=False))
                return
            case Cancel():
                call.on_done(Cancelled(ClaimPhase.GONE))
                return
            case CloseSession():
                call.on_done(None)
                return
            case Claim() | Renew() | Release() | Adopt():
                call.doubtful = call.indefinite
            case _ if call.indefinite:
                # it may have taken effect, and the answers that the service kept for retries have ended with the
                # session
                call.on_done(Unavailable("the session ended before an answer came", indefinite=True))
                return
            case _:
                pass
        call.start_over()
        self._blocked.append(call)

    def _replaced(self, verdict: Verdict) -> None:
        """Start again in another cluster, or in an earlier state of this one, where this client holds nothing."""
        self._tell_session_end(verdict.value)
        self.session, self._pings.call, self._inherited = None, None, []
        self._calls.session = 0
        calls, self._blocked = [*self._calls.forget_all(), *self._blocked], []
        if self._attaching is not None:
            calls.remove(self._attaching.call)
            self._attaching = None
        waiting = self._acquires.take_line()
        self._acquires.replaced()
        for lease in self._leases.every():
            lease.session = 0  # the new session may have the same number
        self.lose_all(verdict.value, Loss.REPLACED)
        for call in sorted(calls, key=lambda call: isinstance(call.operation, CloseSession)):
            if self.closed or not is_asked_again(call):
                call.on_done(outcome(call, verdict.value))
                continue
            if isinstance(call.operation, Claim):
                call.doubtful = call.indefinite
            call.start_over()
            self._begin(call)
        self._acquires.stand_in_line(waiting)

    def _keep_alive(self) -> None:
        if self.closed:
            return
        if self.session is not None:
            self._pings.send_if_due()
        self._leases.renew_what_is_due()

    def _ponged(self, pong: Pong) -> None:
        if self.session is not None:
            self.session.expires_at_ms = max(self.session.expires_at_ms, pong.expires_at_ms)
            for status in pong.claims:
                self._acquires.told(status)


def give_back(protocol: Protocol, record: LeaseRecord) -> None:
    """Release a lease that nobody needs any longer, unless it has ended."""
    if not record.over:
        protocol.release(record, _ignore, None)


def _ignore(_: Any) -> None:
    """Ignore a result that nobody waits for."""
