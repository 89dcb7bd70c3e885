"""A pending acquire that other threads or tasks can cancel."""

from collections.abc import Callable

from ...core.wire.commands import Claim
from ..clock import now_ms
from ..errors import AcquireCancelled, AcquireTimeout, LessorError, Unavailable
from ..resources import format_resources
from ..sansio.acquire import WITHDRAW_GRACE_MS
from ..sansio.protocol import Protocol
from ..sansio.records import Acquire, AcquireCallback, AcquireResult, LeaseTerms
from ..sansio.requests import ignore_result


class Wait:
    """A single acquire. Call its methods only where the protocol runs: on the client's thread or in the event loop."""

    __slots__ = ("_acquire", "_on_done", "_protocol", "cancelled", "deadline_ms", "done", "run_soon")

    def __init__(self, deadline_ms: int | None = None) -> None:
        self.deadline_ms = deadline_ms  # for the response to a claim that does not wait
        self._protocol: Protocol | None = None
        self._acquire: Acquire | None = None
        self._on_done: AcquireCallback | None = None
        self.cancelled = False
        self.done = False
        self.run_soon: Callable[[Callable[[], object]], None] | None = None  # runs a step where the protocol runs

    def begin(
        self, protocol: Protocol, claim: Claim, terms: LeaseTerms, *, on_done: AcquireCallback, deadline_ms: int | None
    ) -> None:
        self._protocol, self._on_done = protocol, on_done
        self._acquire = protocol.acquire(claim, terms, on_done=self._complete, deadline_ms=deadline_ms)
        if self.cancelled:
            self._withdraw()

    def cancel(self) -> None:
        """Fail the wait with AcquireCancelled as soon as it is certain that nothing will be granted."""
        if not self.cancelled:
            self.cancelled = True
            self._withdraw()

    def abandon(self) -> None:
        """Withdraw the claim because the caller has stopped waiting, and release anything granted in the meantime."""
        self.done = True
        if self._protocol is not None and self._acquire is not None:
            self._protocol.abandon(self._acquire)

    def _withdraw(self) -> None:
        protocol, acquire = self._protocol, self._acquire
        if protocol is None or acquire is None or self._is_finished() or acquire.withdrawing:
            return
        now = protocol.now_ms = now_ms()
        protocol.abandon(acquire)
        if self._is_finished():  # the request was never sent
            self._complete(AcquireTimeout("", indefinite=False))
        else:
            acquire.on_done, acquire.deadline_ms = self._complete, now + WITHDRAW_GRACE_MS
            protocol.tick(now)  # recomputes the next wake-up time

    def _is_finished(self) -> bool:
        return self._acquire is not None and self._acquire.finished

    def _complete(self, result: AcquireResult | LessorError) -> None:
        self.done = True
        if self.cancelled and isinstance(result, AcquireTimeout | Unavailable) and self._acquire is not None:
            name = format_resources(self._acquire.operation.resources)
            result = AcquireCancelled(f"the wait for {name} was cancelled", indefinite=result.indefinite)
        on_done, self._on_done = self._on_done, None  # so that this object does not keep the caller alive
        if self._acquire is not None:
            self._acquire.on_done = ignore_result
        if on_done is not None:
            on_done(result)
