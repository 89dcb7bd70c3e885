"""How one client acquires, without any I/O: claims that wait, grants, and claims that are withdrawn.

Laws it keeps:
- a claim that nobody waits for any longer is withdrawn, and released if it was granted meanwhile;
- an acquire that failed is called definite only if no claim of it can still be granted (P9);
- a place in the queue is given up only if the grant certainly came too late (P7).
"""

from collections.abc import Callable
from dataclasses import replace

from ...core import limits
from ...core.errors import LessorError
from ...core.wire.commands import FOREVER, Cancel, Claim, Ping
from ...core.wire.reasons import in_words
from ...core.wire.resources import OBSERVE
from ...core.wire.results import FREE, GONE, HELD, Cancelled, ClaimStatus, Pong
from ..errors import AcquireTimeout, ClientClosed, Unavailable, to_error
from ..states import LeaseState, Loss
from .held_leases import Leases
from .records import Acquire, AcquireCallback, AcquireResult, Terms, Waiting, granted
from .requests import Callback, RequestTable, ResultOrError, ignore_result
from .session import CLOSED, SessionManager

WITHDRAW_GRACE_MS = 500
"""How long an acquire waits after its timeout for the answer that its claim is withdrawn, so that its error is
definite."""


class Acquires:
    """Everything that one client tries to acquire now."""

    def __init__(
        self, requests: RequestTable, session: SessionManager, leases: Leases, *, on_doubt: Callable[[int], None]
    ) -> None:
        """`on_doubt` is called with each waiting claim whose state may be stale, and should be polled soon."""
        self.waiting: dict[int, Acquire] = {}  # what waits in a queue, by claim
        self._requests = requests
        self._leases = leases
        self._session = session
        self._on_doubt = on_doubt
        self._under_way: dict[int, Acquire] = {}
        self._unknown = 0  # the highest claim that was reported while it was not known to wait

    def every(self) -> list[Acquire]:
        """Return every acquire that has not ended."""
        return list(self._under_way.values())

    def begin(self, operation: Claim, terms: Terms, *, on_done: AcquireCallback, deadline_ms: int | None) -> Acquire:
        if operation.wait_ms and operation.resources[0].mode == OBSERVE:
            # so that its claim can only end because the name is free
            operation = replace(operation, wait_ms=FOREVER)
        acquire = Acquire(operation, on_done, deadline_ms, terms)
        self._under_way[id(acquire)] = acquire
        self._requests.wake_by(deadline_ms)
        self._enqueue(acquire)
        return acquire

    def withdraw(self, acquire: Acquire) -> None:
        """Withdraw an acquire that nobody waits for any longer."""
        if not acquire.finished:
            acquire.on_done = ignore_result
            self._withdraw(acquire)

    def poll_positions(self, *, on_done: Callback[list[Waiting]], deadline_ms: int | None) -> None:
        """Refresh the queue positions of all waiting claims, and report them in claim order."""

        def poll(claims: list[int]) -> None:
            batch = claims[: limits.CLAIMS_PER_PING_MAX]

            def done(result: ResultOrError) -> None:
                if not isinstance(result, Pong):
                    on_done(to_error(result))
                    return
                self.on_pong(result)
                remaining = [claim for claim in sorted(self.waiting) if batch and claim > batch[-1]]
                if remaining:
                    poll(remaining)
                else:
                    acquires = [self.waiting[claim] for claim in sorted(self.waiting)]
                    on_done([Waiting.of(acquire) for acquire in acquires if not acquire.observes])

            self._session.call(Ping(tuple(batch)), on_done=done, deadline_ms=deadline_ms)

        poll(sorted(self.waiting))

    def on_pong(self, pong: Pong) -> None:
        """Extend the session, and apply the claim states in the response to a ping."""
        if (session := self._session.current) is not None:
            session.expires_at_ms = max(session.expires_at_ms, pong.expires_at_ms)
            for status in pong.claims:
                self.update(status)

    def tick(self) -> None:
        """End each acquire that has reached its deadline."""
        for acquire in self.every():
            if acquire.deadline_ms is not None and self._requests.now_ms >= acquire.deadline_ms:
                self._time_out(acquire)

    def schedule_wake(self) -> None:
        """Have the client wake at the next deadline."""
        for acquire in self._under_way.values():
            self._requests.wake_by(acquire.deadline_ms)

    # --- what happens to the client ----------------------------------------------------------------------------------

    def close(self, deadline_ms: int) -> None:
        """End all waits, since the client is closed. The end of its session will withdraw the claims."""
        for acquire in self.every():
            if acquire.call is not None and not (acquire.call.number and acquire.call.indefinite):
                self._session.forget(acquire.call)
            if acquire.claim and acquire.operation.detached:
                # if it were granted meanwhile, it would outlive the session
                self._session.call(Cancel(acquire.claim), on_done=ignore_result, deadline_ms=deadline_ms)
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
                self._session.give_back(acquire.token)  # it has outlived the session, and would block the next claim
                acquire.token = 0

    def replaced(self) -> None:
        """Take note that another cluster answers, in which this client has no claims."""
        self._unknown = 0
        for acquire in self._under_way.values():
            asked = acquire.call is not None and acquire.call.indefinite
            acquire.ghost = acquire.ghost or bool(acquire.claim) or asked
            acquire.token = 0

    def take_waiting(self) -> list[Acquire]:
        """Return what waited in queues, and forget the places."""
        waiting = list(self.waiting.values())
        self.waiting.clear()
        return waiting

    def requeue(self, acquires: list[Acquire]) -> None:
        """Send the claims again, for new places in the queues."""
        for acquire in acquires:
            self._enqueue(acquire)

    # --- parts -------------------------------------------------------------------------------------------------------

    def _enqueue(self, acquire: Acquire) -> None:
        acquire.claim = 0
        acquire.call = self._session.call(acquire.operation, on_done=lambda result: self._claimed(acquire, result))

    def _claimed(self, acquire: Acquire, result: ResultOrError) -> None:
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
                    self._on_doubt(result.claim)
        elif acquire.ghost:
            self._finish(acquire, Unavailable(f"{_name(acquire)}: the session ended meanwhile", indefinite=True))
        else:
            self._finish(acquire, result)
        self._session.resume_close()

    def update(self, status: ClaimStatus) -> None:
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
            elif acquire.withdrawing or (
                acquire.deadline_ms is not None and self._requests.now_ms >= acquire.deadline_ms
            ):
                self._finish(acquire, _timed_out(acquire, indefinite=False))
            else:
                self._enqueue(acquire)  # it ended too early: somebody removed it
        else:
            acquire.waiters_ahead = status.waiters_ahead

    def _ask_about(self, claim: int) -> None:
        """Ask about one claim, in addition to the pings, which ask about the waiting claims in turns."""

        def done(result: ResultOrError) -> None:
            if isinstance(result, Pong):
                self.on_pong(result)

        self._session.call(Ping((claim,)), on_done=done)

    def _granted(self, acquire: Acquire, status: ClaimStatus) -> None:
        self.waiting.pop(status.claim, None)
        if acquire.finished or acquire.withdrawing:
            self._withdraw_claim(acquire, status.claim)
            return
        lease = granted(acquire, status, self._requests.session)
        if self._requests.now_ms < self._leases.safe_until_ms(lease):
            self._leases.add(lease, acquire.terms.max_hold_ms, acquire.terms.progress_ms)
            acquire.lease = lease
            self._finish(acquire, lease)
        elif self._leases.expires_at_ms(lease) > self._requests.anchor.clock_ms:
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
            self._session.give_back(lease.token)
            self._enqueue(acquire)

    def _time_out(self, acquire: Acquire) -> None:
        if acquire.withdrawing:
            self._finish(acquire, _timed_out(acquire, indefinite=True))
            return
        call = acquire.call
        assert call is not None
        if acquire.claim:
            acquire.deadline_ms = self._requests.now_ms + WITHDRAW_GRACE_MS
            self._requests.wake_by(acquire.deadline_ms)
        else:
            doubt = call.indefinite or acquire.ghost
            self._finish(
                acquire, Unavailable(f"{_name(acquire)}: {self._session.delay_reason(call)}", indefinite=doubt)
            )
        self._withdraw(acquire)

    def _withdraw(self, acquire: Acquire) -> None:
        acquire.withdrawing = True
        if acquire.claim:
            self._withdraw_claim(acquire, acquire.claim)
        elif acquire.call is not None and not acquire.call.indefinite:
            self._session.forget(acquire.call)
            self._finish(acquire, _timed_out(acquire, indefinite=False))
        # otherwise the claim is withdrawn as soon as an answer tells its number

    def _withdraw_claim(self, acquire: Acquire, claim: int) -> None:
        def done(result: ResultOrError) -> None:
            self.waiting.pop(claim, None)
            if isinstance(result, Cancelled):
                self._finish(acquire, _timed_out(acquire, indefinite=False))

        self.waiting.pop(claim, None)
        self._session.cancel_claim(claim, on_done=done)

    def _finish(self, acquire: Acquire, outcome: AcquireResult | LessorError) -> None:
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
