"""Pending acquires that other threads or tasks can cancel."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, Self

from ...core.wire.commands import Claim, ClaimAny, ClaimRequest
from ...core.wire.inspection import ListBlockers
from ...core.wire.results import Blockers
from ..clock import now_ms
from ..errors import AcquireCancelled, AcquireTimeout, LessorError, LockMisused, Unavailable
from ..resources import format_claim
from ..runtime.task_ids import refer_to_thread
from ..sansio.acquire import WITHDRAW_GRACE_MS
from ..sansio.calls import ResultOrError, ignore_result
from ..sansio.protocol import Protocol
from ..sansio.records import Acquire, AcquireCallback, AcquireResult, LeaseRecord, LeaseTerms
from ..states import LeaseState
from .task_leases import EnclosingLeases

PROMPT_DELIVERY_MS: Final = 10
"""A grant that reaches its caller within this time is not checked again, which spares the path of every lock."""


class GrantLapsed(Exception):
    """A lease has ended before its caller could receive it. This never reaches the program."""


def has_lapsed(protocol: Protocol, record: LeaseRecord) -> bool:
    """Return whether a grant has ended while it waited for its caller, as when another task blocked the event loop."""
    if record.state is LeaseState.LOST:
        return True
    now = now_ms()
    return now - record.renewed_ms > PROMPT_DELIVERY_MS and now >= protocol.safe_until_ms(record)


class Wait:
    """A single acquire.

    Create it in the caller's thread. Call its methods only where the protocol runs: on the client's thread or in the
    event loop.
    """

    __slots__ = (
        "_acquire",
        "_acquirer",
        "_deadlock",
        "_on_done",
        "_protocol",
        "cancelled",
        "deadline_ms",
        "done",
        "enclosing",
        "on_queued",
        "run_soon",
    )

    def __init__(self, deadline_ms: int | None = None, *, enclosing: EnclosingLeases | None = None) -> None:
        self.enclosing = enclosing
        self._acquirer = refer_to_thread()
        self._deadlock: LockMisused | None = None
        self.deadline_ms = deadline_ms  # for the response to a claim that does not wait
        self._protocol: Protocol | None = None
        self._acquire: Acquire | None = None
        self._on_done: AcquireCallback | None = None
        self.cancelled = False
        self.done = False
        self.on_queued: Callable[[], object] | None = None  # called if the service makes the claim wait
        self.run_soon: Callable[[Callable[[], object]], None] | None = None  # runs a step where the protocol runs

    def begin(
        self,
        protocol: Protocol,
        claim: ClaimRequest,
        terms: LeaseTerms,
        *,
        on_done: AcquireCallback,
        deadline_ms: int | None,
    ) -> None:
        self._protocol, self._on_done, self.done = protocol, on_done, False
        self._acquire = protocol.acquire(claim, terms, on_done=self._complete, deadline_ms=deadline_ms)
        if self.cancelled:
            self._withdraw()
        elif self.enclosing is not None or self.on_queued is not None:
            self._acquire.on_queued = partial(self._handle_queued, protocol, self._acquire)

    def prepare_repeat(self, claim: Claim | ClaimAny) -> Claim | ClaimAny:
        """Return the claim to send again after `GrantLapsed`, which waits only for what is left of its timeout."""
        self.deadline_ms = None
        if not claim.wait_ms or self._acquire is None or self._acquire.deadline_ms is None:
            return claim
        return replace(claim, wait_ms=max(0, self._acquire.deadline_ms - now_ms()))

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

    def _handle_queued(self, protocol: Protocol, acquire: Acquire) -> None:
        if self.on_queued is not None:
            self.on_queued()
        if self.enclosing is not None:
            self._check_blockers(protocol, acquire, self.enclosing)

    def _check_blockers(self, protocol: Protocol, acquire: Acquire, enclosing: EnclosingLeases) -> None:
        """Ask what the claim is waiting for, and withdraw it if that is its own caller."""

        def on_blockers(result: ResultOrError) -> None:
            if isinstance(result, Blockers) and not self.done and not self.cancelled:
                self._deadlock = enclosing.find_deadlock(protocol, acquire.operation, result)
                if self._deadlock is not None:
                    self.cancel()

        protocol.call(ListBlockers(acquire.claim), on_done=on_blockers)

    def _withdraw(self) -> None:
        protocol, acquire = self._protocol, self._acquire
        if protocol is None or acquire is None or self._is_finished() or acquire.withdrawing:
            return
        protocol.now_ms = now_ms()
        protocol.abandon(acquire)
        if self._is_finished():  # the request was never sent
            self._complete(AcquireTimeout("", indefinite=False))
        else:
            acquire.on_done = self._complete
            protocol.set_deadline(acquire, protocol.now_ms + WITHDRAW_GRACE_MS)

    def _is_finished(self) -> bool:
        return self._acquire is not None and self._acquire.finished

    def _complete(self, result: AcquireResult | LessorError) -> None:
        self.done = True
        if isinstance(result, LeaseRecord):
            result.acquirer = self._acquirer
        elif self.cancelled and isinstance(result, AcquireTimeout | Unavailable) and self._acquire is not None:
            name = format_claim(self._acquire.operation)
            result = self._deadlock or AcquireCancelled(
                f"the wait for {name} was cancelled", indefinite=result.indefinite
            )
        self._deadlock = None  # its traceback will refer to this object
        on_done, self._on_done = self._on_done, None  # so that this object does not keep the caller alive
        if self._acquire is not None:
            self._acquire.on_done = ignore_result
        if on_done is not None:
            on_done(result)


class ClaimGroup:
    """Several claims that do not wait, sent together. As with `Wait`, call its methods only where the protocol runs."""

    def __init__(self, claims: Sequence[Claim], terms: LeaseTerms) -> None:
        self._claims = claims
        self._terms = terms
        self._waits = [Wait() for _ in claims]

    def begin(
        self, protocol: Protocol, *, on_done: Callable[[list[AcquireResult | LessorError]], None], deadline_ms: int
    ) -> Self:
        """Send the claims. When all have been answered, `on_done` gets their results in the same order."""
        results: dict[int, AcquireResult | LessorError] = {}
        count = len(self._claims)

        def collect(index: int, result: AcquireResult | LessorError) -> None:
            results[index] = result
            if len(results) == count:
                on_done([results[position] for position in range(count)])

        try:
            for index, (wait, claim) in enumerate(zip(self._waits, self._claims, strict=True)):
                wait.begin(protocol, claim, self._terms, on_done=partial(collect, index), deadline_ms=deadline_ms)
        except BaseException:
            self.abandon()
            raise
        return self

    def abandon(self) -> None:
        for wait in self._waits:
            wait.abandon()
