"""The leases that one client holds, without any I/O: deadlines, renewals, jeopardy and losses.

Laws it keeps:
- a lease is lost no later than its deadline on this client's own clock, whatever the network does (P8);
- each loss has a reason, and is reported first after a suspend or a stall that outlasted the deadline;
- a lease that a request of this client may have ended, such as a transaction, is not held until the answer comes; its
  deadline and its loss still count.
"""

from collections.abc import Callable, Iterable
from typing import Final

from ...core.wire import causes
from ...core.wire.commands import Cancel, Release, Renew
from ...core.wire.events import KINDS
from ...core.wire.reasons import in_words
from ...core.wire.results import HELD_LONG, OVERDUE, TAKEN_OVER, Cancelled, ClaimPhase, ClaimStatus, NotHeld, Renewed
from ..states import LeaseState, Loss
from .records import LeaseRecord
from .requests import RequestTable, ResultCallback, ResultOrError, ignore_result
from .session import RETRYABLE, SessionManager

NOT_HELD = "the service says that it is not held any more"

LOSSES: Final = {
    causes.EXPIRED: Loss.EXPIRED,
    causes.HELD_TOO_LONG: Loss.MAX_HOLD,
    causes.UNPINNED: Loss.EXPIRED,
    causes.SESSION_EXPIRED: Loss.EXPIRED,
    causes.SESSION_ENDED: Loss.BROKEN,
    causes.BROKEN: Loss.BROKEN,
    causes.TAKEN_OVER: Loss.TAKEN_OVER,
    causes.NAMESPACE_DROPPED: Loss.BROKEN,
    causes.SEMAPHORE_DELETED: Loss.BROKEN,
}
"""The kind of loss for each cause; any other cause is ENDED, such as a release by somebody with the token."""

STALL_MS = 500
"""If a turn comes this much later than it was due, the process was paused."""

RETRY_SHARE = 20
"""A renewal that the service was too busy for is sent again after the ttl divided by this."""

RENEWAL_STEPS = 100
"""Renewals begin at multiples of the ttl divided by this, so that many leases share packets and log entries."""


def why_gone(told: ClaimStatus | NotHeld) -> tuple[Loss, str]:
    """Return why the service ended a grant."""
    if not isinstance(told, ClaimStatus):
        return Loss.ENDED, NOT_HELD
    if not told.cause:
        return _why_gone_in_words(told.why)
    if told.cause not in LOSSES:
        return Loss.ENDED, NOT_HELD
    unsaid = {causes.EXPIRED: "it expired", causes.BROKEN: told.why or "no reason was given"}
    return LOSSES[told.cause], unsaid.get(told.cause) or in_words(told)


def _why_gone_in_words(why: str) -> tuple[Loss, str]:
    """Return the same for a node of the first release, which sends texts instead of codes."""
    if not why or why in KINDS:
        return (Loss.EXPIRED, "it expired") if why == "expired" else (Loss.ENDED, NOT_HELD)
    if why in (HELD_LONG, OVERDUE):
        return (Loss.MAX_HOLD if why == HELD_LONG else Loss.EXPIRED), why
    return (Loss.TAKEN_OVER if why.startswith(TAKEN_OVER) else Loss.BROKEN), why


class Leases:
    """What a client holds, by token."""

    def __init__(self, requests: RequestTable, session: SessionManager, *, random: Callable[[], float]) -> None:
        self.held: dict[int, LeaseRecord] = {}
        self._requests = requests
        self._session = session
        self._random = random
        self._laid_down: dict[int, LeaseRecord] = {}
        self._suspended_at_ms = -1

    def every(self) -> list[LeaseRecord]:
        """Return all leases, also those that do not count as held while a request may end them."""
        return [*self.held.values(), *self._laid_down.values()]

    def find(self, token: int) -> LeaseRecord | None:
        """Return the lease of a token, also while a request may end it."""
        return self.held.get(token) or self._laid_down.get(token)

    def on(self, namespace: str, path: tuple[str, ...] | None = None) -> list[int]:
        """Return the tokens of the leases in a namespace, or of those on one path of it."""
        return [
            lease.token
            for lease in self.every()
            if lease.namespace == namespace and (path is None or any(each.path == path for each in lease.resources))
        ]

    def add(self, lease: LeaseRecord, max_hold_ms: int, progress_ms: int) -> None:
        """Begin to hold a lease."""
        now_ms = self._requests.now_ms
        lease.renewed_ms = lease.progress_at_ms = now_ms
        lease.hold_until_ms = now_ms + max_hold_ms if max_hold_ms else 0
        lease.progress_ms = progress_ms
        self.held[lease.token] = lease
        self._schedule(lease)
        self.wake_for(lease)

    # --- deadlines ---------------------------------------------------------------------------------------------------

    def safe_until_ms(self, lease: LeaseRecord) -> int:
        """Return the deadline of a lease on this client's clock."""
        return _safe_until_ms(lease, self._granted_until_ms(lease))

    def _granted_until_ms(self, lease: LeaseRecord) -> int:
        until_ms = self._requests.anchor.safe_until_ms(self.expires_at_ms(lease))
        return until_ms if lease.kept_until is None else lease.kept_until(until_ms)

    def expires_at_ms(self, lease: LeaseRecord) -> int:
        """Return when it ends on the lease clock if it is not renewed."""
        expires_at_ms = lease.expires_at_ms
        if not lease.ttl_ms:
            expires_at_ms = max(expires_at_ms, self._session.expires_at_ms(lease.session))
        return min(expires_at_ms, lease.bound_ms) if lease.bound_ms else expires_at_ms

    def _jeopardy_from_ms(self, lease: LeaseRecord, until_ms: int) -> int:
        """Return from when on a lease that is kept alive is in jeopardy; its deadline, if nobody keeps it alive.

        It is renewed when a third of its ttl has passed. When it is late by half of what was left, a third is left.
        """
        if lease.hold_until_ms and until_ms >= lease.hold_until_ms:
            return lease.hold_until_ms
        if not lease.kept_alive and lease.ttl_ms:
            return until_ms
        return until_ms - (lease.ttl_ms or self._session.timeout_ms) // 3

    def wake_for(self, lease: LeaseRecord) -> None:
        """Have the client wake in time for the next change of a lease."""
        # the deadline is read only once, since this runs for each lease in each tick
        granted_ms = self._granted_until_ms(lease)
        first_ms = _safe_until_ms(lease, granted_ms)
        if lease.laid_down:
            self._requests.wake_by(first_ms)
            return
        if lease.state is LeaseState.HELD:
            first_ms = min(first_ms, self._jeopardy_from_ms(lease, granted_ms))
        if lease.renew_at_ms < first_ms and self._is_to_be_renewed(lease, granted_ms):
            first_ms = lease.renew_at_ms
        self._requests.wake_by(first_ms)

    # --- what happens ------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Let time pass."""
        for lease in self.every():
            granted_ms = self._granted_until_ms(lease)
            if self._requests.now_ms >= _safe_until_ms(lease, granted_ms):
                self._lose(lease)
            elif not lease.laid_down:
                self._settle(lease, granted_ms)

    def suspended(self) -> None:
        """Take note that the machine was asleep until now: leases that are still held are renewed at once."""
        self._suspended_at_ms = self._requests.now_ms
        for lease in self.held.values():
            lease.renew_at_ms = min(lease.renew_at_ms, self._requests.now_ms)
        self._requests.wake_by(self._requests.now_ms)

    def progress(self, lease: LeaseRecord) -> None:
        """Take note that the work makes progress."""
        lease.progress_at_ms = self._requests.now_ms
        if not lease.over:
            self.wake_for(lease)

    def gone(self, status: ClaimStatus) -> None:
        """Take note that the service has ended a grant."""
        lease = self.find(status.token)
        if lease is not None:
            self._gone(lease, status)

    def claims_told(self, asked: Iterable[LeaseRecord], told: Iterable[ClaimStatus]) -> None:
        """Take the states of the leases that a ping asked about; some may no longer belong to this session."""
        by_claim = {status.claim: status for status in told}
        for lease in asked:
            status = by_claim.get(lease.claim)
            if status is None or lease.over:
                continue
            if status.phase == ClaimPhase.GONE:
                self._gone(lease, status)
            elif status.phase == ClaimPhase.HELD:
                self.stands(status)

    def stands(self, status: ClaimStatus) -> None:
        """Take the new state of a grant that somebody has renewed, pinned or unpinned."""
        lease = self.find(status.token)
        if lease is None:
            return
        if status.pinned and not lease.kept_alive:
            lease.renew_at_ms = self._requests.now_ms  # from now on it is renewed, and not late with it
        lease.pinned = status.pinned
        self._prolong(lease, status.expires_at_ms)
        self.wake_for(lease)

    def _gone(self, lease: LeaseRecord, told: ClaimStatus | NotHeld) -> None:
        if lease.laid_down and not (isinstance(told, ClaimStatus) and in_words(told)):
            lease.vanished = True  # by the transaction, or before it: its answer will say
            return
        # after its deadline it is no news that the service has ended it
        over = self._requests.now_ms >= self.safe_until_ms(lease)
        loss, reason = self.why_over(lease, self._requests.now_ms) if over else why_gone(told)
        self.end(lease, LeaseState.LOST, reason, loss)

    def end(self, lease: LeaseRecord, state: LeaseState, reason: str, loss: Loss | None = None) -> None:
        """End a lease, and report it; a lease ends only once."""
        if lease.over:
            return
        lease.reason, lease.loss = reason, loss
        for where in (self.held, self._laid_down):
            if where.get(lease.token) is lease:
                del where[lease.token]
        _move(lease, state)

    def let_go(self, lease: LeaseRecord, reason: str) -> None:
        """Count a lease as released, unless its deadline has passed and the loss has not been reported yet."""
        if self._requests.now_ms < self.safe_until_ms(lease):
            self.end(lease, LeaseState.RELEASED, reason)
        else:
            loss, why = self.why_over(lease, self._requests.now_ms)
            self.end(lease, LeaseState.LOST, why, loss)

    def lay_down(self, tokens: Iterable[int]) -> list[LeaseRecord]:
        """Stop counting these leases as held until it is known whether a request has ended them; return them."""
        laid_down: list[LeaseRecord] = []
        for token in dict.fromkeys(tokens):
            lease = self.held.pop(token, None) or self._laid_down.get(token)
            if lease is not None:
                lease.laid_down += 1
                self._laid_down[token] = lease
                laid_down.append(lease)
                self.wake_for(lease)
        return laid_down

    def take_up(self, laid_down: Iterable[LeaseRecord], *, released: bool, vanished: int = 0, broken: str = "") -> None:
        """Take the outcome of the request for which leases were laid down.

        Args:
            laid_down: by one call of `lay_down`.
            released: whether all of them have ended.
            vanished: the token of one that was not held.
            broken: why they have ended, if not by a release.
        """
        for lease in laid_down:
            lease.laid_down -= 1
            lease.vanished = lease.vanished or lease.token == vanished
            if released and broken:
                self.end(lease, LeaseState.LOST, broken, Loss.BROKEN)
            elif released:
                self.end(lease, LeaseState.RELEASED, "released")
            elif not lease.over and not lease.laid_down:  # by another request that is under way
                del self._laid_down[lease.token]
                self.held[lease.token] = lease
                if lease.vanished:
                    self._gone(lease, NotHeld())
                else:
                    self.wake_for(lease)
        self.tick()

    def _lose(self, lease: LeaseRecord) -> None:
        loss, reason = self.why_over(lease, self._requests.now_ms)
        self.end(lease, LeaseState.LOST, reason, loss)
        if lease.pinned and lease.ttl_ms:
            return  # the pin keeps its name for it, and it ends by itself when that is removed
        if not lease.detached or loss is Loss.MAX_HOLD:
            # the lease clock may have stood still: to the service it is held on, without a ttl for ever
            self._give_up(lease)

    def why_over(self, lease: LeaseRecord, now_ms: int) -> tuple[Loss, str]:
        """Return why a lease was not renewed in time, whose deadline has passed at that moment."""
        bounded = lease.bound_ms and now_ms >= self._requests.anchor.safe_until_ms(lease.bound_ms)
        if bounded or (lease.hold_until_ms and now_ms >= lease.hold_until_ms):
            return Loss.MAX_HOLD, "it was held for as long as it may be held (max_hold)"
        if self._suspended_at_ms >= lease.renewed_ms:
            return Loss.SUSPENDED, "it expired while the machine was suspended"
        wake_ms = self._requests.wake_ms  # a user's thread looks without the lock
        if wake_ms is not None and now_ms - wake_ms >= STALL_MS:
            return Loss.EXPIRED, "it expired while this process stood still"
        if not lease.kept_alive:
            return Loss.EXPIRED, "it expired"
        if not _works(lease, now_ms):
            return Loss.NO_PROGRESS, "it expired, since its work made no progress (progress_timeout)"
        return Loss.UNREACHABLE, "it expired before it could be renewed"

    def _settle(self, lease: LeaseRecord, granted_ms: int) -> None:
        """Change whether a lease is in jeopardy."""
        late = self._requests.now_ms >= self._jeopardy_from_ms(lease, granted_ms)
        _move(lease, LeaseState.JEOPARDY if late else LeaseState.HELD)

    # --- release -----------------------------------------------------------------------------------------------------

    def release(self, lease: LeaseRecord, *, on_done: ResultCallback, deadline_ms: int | None) -> None:
        """Release a lease. It counts as released at once; a failed request is retried in the background."""
        if lease.over:
            self._release_ended(lease, on_done=on_done, deadline_ms=deadline_ms)
            return

        def done(result: ResultOrError) -> None:
            if isinstance(result, RETRYABLE):
                result.indefinite = True  # because of the retry
                self._session.give_back(lease.token)
            else:
                self._session.confirm_release(lease.token)
            on_done(result)

        if lease.detached:
            self._session.expect_release(lease.token)
        self.let_go(lease, "released")
        self._session.call(Release(lease.token), on_done=done, deadline_ms=deadline_ms)

    def _release_ended(self, lease: LeaseRecord, *, on_done: ResultCallback, deadline_ms: int | None) -> None:
        """Cancel the claim instead of releasing the token, which another client may have resumed from a ticket."""

        def done(result: ResultOrError) -> None:
            on_done(NotHeld() if isinstance(result, Cancelled) else result)

        if self._session.owns(lease):
            self._session.call(Cancel(lease.claim), on_done=done, deadline_ms=deadline_ms)
        else:
            on_done(NotHeld())

    def _give_up(self, lease: LeaseRecord) -> None:
        """Release a lease that was lost locally, unless another client has taken it over."""
        if self._session.owns(lease):
            self._session.cancel_claim(lease.claim)
        elif lease.loss is Loss.MAX_HOLD:
            self._session.give_back(lease.token)

    def close(self, deadline_ms: int) -> None:
        """Release all but the detached leases. Only those from an earlier session need a request of their own."""
        for lease in self.every():
            if not lease.detached:
                self.let_go(lease, "the client was closed")
                if not self._session.owns(lease):
                    self._session.call(Release(lease.token), on_done=ignore_result, deadline_ms=deadline_ms)

    # --- renewal -----------------------------------------------------------------------------------------------------

    def renewed(self, lease: LeaseRecord, result: ResultOrError) -> None:
        """Take the answer to a renewal."""
        if isinstance(result, Renewed):
            self._prolong(lease, result.expires_at_ms)
        elif isinstance(result, NotHeld):
            self._gone(lease, result)

    def _prolong(self, lease: LeaseRecord, expires_at_ms: int) -> None:
        lease.expires_at_ms = max(lease.expires_at_ms, expires_at_ms)
        lease.renewed_ms = self._requests.now_ms
        if not lease.over and not lease.laid_down and self._requests.now_ms < self.safe_until_ms(lease):
            self._settle(lease, self._granted_until_ms(lease))

    def renew_what_is_due(self) -> None:
        """Begin the renewals that are due."""
        for lease in list(self.held.values()):
            due = self._requests.now_ms >= lease.renew_at_ms
            if due and self._is_to_be_renewed(lease, self._granted_until_ms(lease)):
                self._renew(lease)

    def _is_to_be_renewed(self, lease: LeaseRecord, granted_ms: int) -> bool:
        if self._session.closed or not lease.kept_alive or not lease.ttl_ms or lease.renewing:
            return False
        if not _works(lease, self._requests.now_ms):
            return False
        return not lease.hold_until_ms or granted_ms < lease.hold_until_ms

    def _renew(self, lease: LeaseRecord) -> None:
        def done(result: ResultOrError) -> None:
            lease.renewing = False
            self._schedule(lease)
            if not isinstance(result, Renewed):
                soon_ms = self._requests.now_ms + max(1, lease.ttl_ms // RETRY_SHARE)
                lease.renew_at_ms = min(lease.renew_at_ms, soon_ms)
            self.renewed(lease, result)
            if not lease.over:
                self.wake_for(lease)

        lease.renewing = True
        lease.lateness_ms = self._requests.now_ms - lease.renew_at_ms
        self._session.call(Renew(lease.token, 0), on_done=done, deadline_ms=self.safe_until_ms(lease))

    def _schedule(self, lease: LeaseRecord) -> None:
        # after a third of the ttl there is time for two more tries; the jitter spreads the renewals of many leases
        due_ms = self._requests.now_ms + int(lease.ttl_ms / 3 * (0.93 + 0.07 * self._random()))
        lease.renew_at_ms = due_ms - due_ms % (lease.ttl_ms // RENEWAL_STEPS or 1)


def _safe_until_ms(lease: LeaseRecord, granted_ms: int) -> int:
    return min(granted_ms, lease.hold_until_ms) if lease.hold_until_ms else granted_ms


def _move(lease: LeaseRecord, state: LeaseState) -> None:
    if lease.state is not state:
        lease.state = state
        if lease.on_change is not None:
            lease.on_change(lease)


def _works(lease: LeaseRecord, now_ms: int) -> bool:
    return not lease.progress_ms or now_ms < lease.progress_at_ms + lease.progress_ms
