"""How one client acquires, without any I/O: claims that wait, grants, and claims that are withdrawn.

Laws it keeps:
- a claim that nobody waits for any longer is withdrawn, and released if it was granted meanwhile;
- an acquire that failed is called definite only if no claim of it can still be granted (P9);
- a place in the queue is given up only if the grant certainly came too late (P7).
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from ...core import limits
from ...core.errors import LessorError
from ...core.value import value
from ...core.wire.commands import FOREVER, Cancel, Claim, Operation, Ping
from ...core.wire.reasons import in_words
from ...core.wire.resources import OBSERVE
from ...core.wire.results import FREE, GONE, HELD, Cancelled, ClaimStatus, Pong
from ..errors import AcquireTimeout, ClientClosed, Unavailable
from ..states import Loss
from .held_leases import Leases
from .records import Acquire, LeaseState, Terms, Waiting, granted
from .requests import Call, Calls

WITHDRAW_GRACE_MS = 500
"""How long an acquire waits after its timeout for the answer that its claim is withdrawn, so that its error is
definite."""

CLOSED = "the client was closed while it waited"


@value
class Hooks:
    """What `Acquires` needs from the protocol that owns it."""

    call: Callable[[Operation, Callable[[Any], None], int | None], Call]
    cancel: Callable[[int, Callable[[Any], None]], None]  # withdraws a claim, however busy the service is
    give_back: Callable[[int], None]  # releases a grant that nobody wants, by its token
    forget: Callable[[Call], bool]
    why: Callable[[Call], str]  # says why a request has no result
    on_pong: Callable[[Pong], None]
    on_claim_answered: Callable[[], None]
    doubt: Callable[[int], None]  # has the service asked about a waiting claim soon


class Acquires:
    """Everything that one client tries to acquire now."""

    def __init__(self, calls: Calls, leases: Leases, hooks: Hooks) -> None:
        """Start with no claim.

        Args:
            calls: knows the time and the session, and when to wake.
            leases: takes what is granted.
            hooks: of the protocol.
        """
        self.waiting: dict[int, Acquire] = {}  # what waits in a queue, by claim
        self._calls = calls
        self._leases = leases
        self._hooks = hooks
        self._under_way: dict[int, Acquire] = {}
        self._unknown = 0  # the highest claim that was reported while it was not known to wait

    def every(self) -> list[Acquire]:
        """Return every acquire that has not ended."""
        return list(self._under_way.values())

    def begin(
        self,
        operation: Claim,
        on_done: Callable[[Any], None],
        deadline_ms: int | None,
        terms: Terms = Terms(),  # noqa: B008 - it is frozen
        *,
        auto_renew: bool = True,
    ) -> Acquire:
        """Begin to acquire; `on_done` gets the LeaseRecord, a Denied, or an error."""
        if operation.wait_ms and operation.resources[0].mode == OBSERVE:
            # so that its claim can only end because the name is free
            operation = replace(operation, wait_ms=FOREVER)
        acquire = Acquire(operation, on_done, deadline_ms, terms if auto_renew else replace(terms, auto_renew=False))
        self._under_way[id(acquire)] = acquire
        self._calls.wake_by(deadline_ms)
        self._stand_in_line(acquire)
        return acquire

    def withdraw(self, acquire: Acquire) -> None:
        """Withdraw an acquire that nobody waits for any longer."""
        if not acquire.finished:
            acquire.on_done = _ignore
            self._withdraw(acquire)

    def ask_for_places(self, on_done: Callable[[Any], None], deadline_ms: int | None) -> None:
        """Call `on_done` with what waits in queues, in the order of the claims, and with each one's position."""

        def look(claims: list[int]) -> None:
            asked = claims[: limits.CLAIMS_PER_PING_MAX]

            def done(result: Any) -> None:
                if not isinstance(result, Pong):
                    on_done(result)
                    return
                self._hooks.on_pong(result)
                beyond = [claim for claim in sorted(self.waiting) if asked and claim > asked[-1]]
                if beyond:
                    look(beyond)
                else:
                    lines = [self.waiting[claim] for claim in sorted(self.waiting)]
                    on_done([Waiting.of(acquire) for acquire in lines if not acquire.observes])

            self._hooks.call(Ping(tuple(asked)), done, deadline_ms)

        look(sorted(self.waiting))

    def look(self) -> None:
        """End each acquire that has reached its deadline."""
        for acquire in self.every():
            if acquire.deadline_ms is not None and self._calls.now_ms >= acquire.deadline_ms:
                self._time_out(acquire)

    def count_wake(self) -> None:
        """Have the client wake at the next deadline."""
        for acquire in self._under_way.values():
            self._calls.wake_by(acquire.deadline_ms)

    # --- what happens to the client ----------------------------------------------------------------------------------

    def close(self, deadline_ms: int) -> None:
        """End all waits, since the client is closed. The end of its session will withdraw the claims."""
        for acquire in self.every():
            if acquire.call is not None and not (acquire.call.number and acquire.call.indefinite):
                self._hooks.forget(acquire.call)
            if acquire.claim and acquire.operation.detached:
                # if it were granted meanwhile, it would outlive the session
                self._hooks.call(Cancel(acquire.claim), _ignore, deadline_ms)
            doubt = bool(acquire.claim) or acquire.ghost or (acquire.call is not None and acquire.call.indefinite)
            self._finish(acquire, ClientClosed(CLOSED, indefinite=doubt))

    def fail(self, error: LessorError) -> None:
        """End all waits with an error."""
        for acquire in self.every():
            self._finish(acquire, error)

    def session_ended(self) -> None:
        """Take note that the session has ended, and its claims with it; a grant may outlive it."""
        for acquire in self._under_way.values():
            asked = acquire.call is not None and acquire.call.number and acquire.call.indefinite
            if acquire.claim or asked:
                acquire.ghost = True  # a grant outlives the session by its own ttl, its namespace's, or a pin
            if acquire.token:
                self._hooks.give_back(acquire.token)  # it has outlived the session, and would block the next claim
                acquire.token = 0

    def replaced(self) -> None:
        """Take note that another cluster answers, in which this client has no claims."""
        self._unknown = 0
        for acquire in self._under_way.values():
            asked = acquire.call is not None and acquire.call.indefinite
            acquire.ghost = acquire.ghost or bool(acquire.claim) or asked
            acquire.token = 0

    def take_line(self) -> list[Acquire]:
        """Return what waited in queues, and forget the places."""
        waiting = list(self.waiting.values())
        self.waiting.clear()
        return waiting

    def stand_in_line(self, acquires: list[Acquire]) -> None:
        """Send the claims again, for new places in the queues."""
        for acquire in acquires:
            self._stand_in_line(acquire)

    # --- parts -------------------------------------------------------------------------------------------------------

    def _stand_in_line(self, acquire: Acquire) -> None:
        acquire.claim = 0
        acquire.call = self._hooks.call(acquire.operation, lambda result: self._claimed(acquire, result), None)

    def _claimed(self, acquire: Acquire, result: Any) -> None:
        if isinstance(result, ClaimStatus):
            if result.phase == GONE:
                # for an observer: the name is free, or it may not wait
                self._finish(acquire, replace(result, why=in_words(result)))
            elif acquire.finished or acquire.withdrawing:
                self._withdraw_claim(acquire, result.claim)
            elif result.phase == HELD:
                self._granted(acquire, result)
            else:
                acquire.claim = result.claim
                acquire.waiters_ahead = result.waiters_ahead
                self.waiting[result.claim] = acquire
                if result.claim <= self._unknown or (acquire.call is not None and acquire.call.left > 1):
                    # The claim may have been granted since this response was made: its notice came first, or was lost
                    # with the old leader while a retry got the stored response.
                    self._hooks.doubt(result.claim)
        elif acquire.ghost:
            self._finish(acquire, Unavailable(f"{_name(acquire)}: the session ended meanwhile", indefinite=True))
        else:
            self._finish(acquire, result)
        self._hooks.on_claim_answered()

    def told(self, status: ClaimStatus) -> None:
        """Take the new state of a claim, which may belong to another client."""
        acquire = self.waiting.get(status.claim)
        if acquire is None:
            self._unknown = max(self._unknown, status.claim)
            return
        if status.phase == HELD:
            self._granted(acquire, status)
        elif status.phase == GONE:
            del self.waiting[status.claim]
            if acquire.observes and not acquire.withdrawing:
                # its session is alive and its claim has no timeout, so only a free name ends it; the push that said so
                # may have been lost
                self._finish(acquire, replace(status, why=FREE))
            elif acquire.withdrawing or (acquire.deadline_ms is not None and self._calls.now_ms >= acquire.deadline_ms):
                self._finish(acquire, _timed_out(acquire, indefinite=False))
            else:
                self._stand_in_line(acquire)  # it ended too early: somebody removed it
        else:
            acquire.waiters_ahead = status.waiters_ahead

    def _ask_about(self, claim: int) -> None:
        """Ask about one claim, in addition to the pings, which ask about the waiting claims in turns."""

        def done(result: Any) -> None:
            if isinstance(result, Pong):
                self._hooks.on_pong(result)

        self._hooks.call(Ping((claim,)), done, None)

    def _granted(self, acquire: Acquire, status: ClaimStatus) -> None:
        self.waiting.pop(status.claim, None)
        if acquire.finished or acquire.withdrawing:
            self._withdraw_claim(acquire, status.claim)
            return
        lease = granted(acquire, status, self._calls.session)
        if self._calls.now_ms < self._leases.safe_until_ms(lease):
            self._leases.add(lease, acquire.terms.max_hold_ms, acquire.terms.progress_ms)
            acquire.lease = lease
            self._finish(acquire, lease)
        elif self._leases.expires_at_ms(lease) > self._calls.anchor.clock_ms:
            # The grant seems to have come too late. But the anchor may be older than a pause of the lease clock: a push
            # brings no anchor, and an answer brings that of the first time when its request was sent. A new request may
            # bring a better anchor, so that the place in the queue need not be given up. This ends: either an answer
            # comes within the time that is left, or the lease clock has advanced by that much.
            acquire.claim, acquire.token = status.claim, status.token
            self.waiting[status.claim] = acquire
            self._ask_about(status.claim)
        else:
            # the grant came too late to be used: release it, and wait in the queue again
            self._leases.end(lease, LeaseState.LOST, "it expired before the news of it came", Loss.EXPIRED)
            acquire.ghost = True
            self._hooks.give_back(lease.token)
            self._stand_in_line(acquire)

    def _time_out(self, acquire: Acquire) -> None:
        if acquire.withdrawing:
            self._finish(acquire, _timed_out(acquire, indefinite=True))
            return
        call = acquire.call
        assert call is not None
        if acquire.claim:
            acquire.deadline_ms = self._calls.now_ms + WITHDRAW_GRACE_MS
            self._calls.wake_by(acquire.deadline_ms)
        else:
            doubt = call.indefinite or acquire.ghost
            self._finish(acquire, Unavailable(f"{_name(acquire)}: {self._hooks.why(call)}", indefinite=doubt))
        self._withdraw(acquire)

    def _withdraw(self, acquire: Acquire) -> None:
        acquire.withdrawing = True
        if acquire.claim:
            self._withdraw_claim(acquire, acquire.claim)
        elif acquire.call is not None and not acquire.call.indefinite:
            self._hooks.forget(acquire.call)
            self._finish(acquire, _timed_out(acquire, indefinite=False))
        # otherwise the claim is withdrawn as soon as an answer tells its number

    def _withdraw_claim(self, acquire: Acquire, claim: int) -> None:
        def done(result: Any) -> None:
            self.waiting.pop(claim, None)
            if isinstance(result, Cancelled):
                self._finish(acquire, _timed_out(acquire, indefinite=False))

        self.waiting.pop(claim, None)
        self._hooks.cancel(claim, done)

    def _finish(self, acquire: Acquire, outcome: Any) -> None:
        self._under_way.pop(id(acquire), None)
        if not acquire.finished:
            acquire.finished = True
            acquire.on_done(outcome)


def _timed_out(acquire: Acquire, *, indefinite: bool) -> LessorError:
    if not acquire.operation.wait_ms:
        return Unavailable(f"{_name(acquire)}: the news of the grant did not come in time", indefinite=indefinite)
    return AcquireTimeout(f"{_name(acquire)} was not granted in time", indefinite=indefinite or acquire.ghost)


def _name(acquire: Acquire) -> str:
    return repr("/".join(acquire.operation.resources[0].path))


def _ignore(_: Any) -> None:
    """Ignore a result that nobody waits for."""
