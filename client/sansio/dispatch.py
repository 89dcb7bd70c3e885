"""Sends user requests, and updates the client's own leases when a request may end or renew them.

Invariant: a lease stops counting as held as soon as a request that may end it is sent. It counts as held again only
once it is certain that the request did not end it (P3). The service does not notify a session of its own releases, and
any notice may arrive late.

A renewal by token also extends this client's deadline if it holds that lease, so it is sent in the holder's name. If
that reveals a takeover, the lease is lost, and the request is sent again with the token alone.
"""

from dataclasses import replace

from ...core.errors import LessorError
from ...core.wire.causes import TAKEN_OVER
from ...core.wire.commands import (
    Break,
    DeleteSemaphore,
    DropNamespace,
    HolderOperation,
    Operation,
    Release,
    Renew,
    TokenHeld,
    Transact,
    Validate,
)
from ...core.wire.results import ClaimStatus, Declined, Done, NotHeld, Released, Transacted
from ..errors import Unavailable
from ..states import Loss
from .calls import ResultCallback, ResultOrError
from .held_leases import HeldLeases
from .records import LeaseRecord
from .requests import RequestTable
from .session import SessionManager


class Dispatcher:
    def __init__(self, requests: RequestTable, session: SessionManager, leases: HeldLeases) -> None:
        self._requests = requests
        self._session = session
        self._leases = leases

    def dispatch(self, operation: Operation, *, on_done: ResultCallback, deadline_ms: int | None) -> None:
        match operation:
            case Release() | Renew() | Validate():
                self._send_by_token(operation, on_done=on_done, deadline_ms=deadline_ms)
                return
            case Transact():
                self._send_transaction(operation, on_done=on_done, deadline_ms=deadline_ms)
                return
            case Break(token, reason):
                tokens = [token]
            case DeleteSemaphore(namespace, path, force=True):
                tokens, reason = self._leases.list_tokens(namespace, path), "the semaphore was deleted"
            case DropNamespace(namespace, force=True):
                tokens, reason = self._leases.list_tokens(namespace), "its namespace was dropped"
            case _:
                self._session.call(operation, on_done=on_done, deadline_ms=deadline_ms)
                return
        self._send_destructive(operation, tokens, reason, on_done=on_done, deadline_ms=deadline_ms)

    def call_as_holder(
        self, lease: LeaseRecord, operation: HolderOperation, *, on_done: ResultCallback, deadline_ms: int | None
    ) -> None:
        def done(result: ResultOrError) -> None:
            if isinstance(result, ClaimStatus) and result.cause == TAKEN_OVER:
                self._leases.on_taken_over(lease, result.taken_over_by)
                result = NotHeld()
            on_done(result)

        # The service cannot always tell: this session may have resumed the lease again, and a replacement cluster
        # reuses the numbers.
        if lease.loss in (Loss.TAKEN_OVER, Loss.REPLACED):
            on_done(NotHeld())
        else:
            operation = replace(operation, session=lease.session, attach=lease.attach)
            self._session.call(operation, on_done=done, deadline_ms=deadline_ms)

    def _send_by_token(
        self, operation: Release | Renew | Validate, *, on_done: ResultCallback, deadline_ms: int | None
    ) -> None:
        """Send a request that refers to a single token, which may belong to one of this client's leases."""

        def done(result: ResultOrError) -> None:
            if isinstance(result, ClaimStatus):  # taken over
                self._send_by_token(operation, on_done=on_done, deadline_ms=deadline_ms)
            else:
                on_done(result)

        lease = self._leases.find(operation.token)
        if (
            lease is None
            and not isinstance(operation, Validate)
            and (conflict := self._requests.probes.find_conflict())
        ):
            on_done(Unavailable(conflict, indefinite=False))  # the token may be from either cluster
        elif lease is not None and isinstance(operation, Release):
            self._leases.release(lease, on_done=on_done, deadline_ms=deadline_ms, by_token=True)
        elif isinstance(operation, Release) and self._leases.is_releasing(operation.token):
            self._send_destructive(operation, [operation.token], "", on_done=on_done, deadline_ms=deadline_ms)
        elif lease is not None and isinstance(operation, Renew):
            self._leases.renew(lease, operation.ttl_ms, on_done=done, deadline_ms=deadline_ms)
        else:
            self._session.call(operation, on_done=on_done, deadline_ms=deadline_ms).uses_external_token = lease is None

    def _send_transaction(self, operation: Transact, *, on_done: ResultCallback, deadline_ms: int | None) -> None:
        def done(result: ResultOrError) -> None:
            match result:
                case Transacted(results):
                    for index, lease in renewed.items():
                        self._leases.on_renew_result(lease, results[index])
                case Declined(_, index, _, (details,)) if details.kind == TAKEN_OVER and index in renewed:
                    self._leases.on_taken_over(renewed[index], details.numbers[0])
                    self._send_transaction(operation, on_done=on_done, deadline_ms=deadline_ms)
                    return
            on_done(result)

        steps, renewed = list(operation.steps), {}
        for index, step in enumerate(operation.steps):
            if isinstance(step, Renew) and (lease := self._leases.find(step.token)) is not None:
                steps[index], renewed[index] = lease.make_renewal(step.ttl_ms), lease
        released = [step.token for step in steps if isinstance(step, Release)]
        self._send_destructive(
            Transact(operation.checks, tuple(steps)), released, "", on_done=done, deadline_ms=deadline_ms
        )

    def _send_destructive(
        self, operation: Operation, tokens: list[int], reason: str, *, on_done: ResultCallback, deadline_ms: int | None
    ) -> None:
        """Send a request that may end these leases. They count as held again only if it definitely had no effect."""

        def done(result: ResultOrError) -> None:
            no_effect = isinstance(result, Declined | NotHeld)
            no_effect = no_effect or (isinstance(result, LessorError) and not result.indefinite)
            if no_effect:
                for pending in overtaken:
                    pending.rivals -= 1
            missing_token = _find_missing_token(operation, result)
            self._leases.resolve_doubt(leases, released=not no_effect, missing_token=missing_token, break_reason=reason)
            if not no_effect and not isinstance(result, Transacted | Released | Done):
                for lease in leases:
                    if lease.loss is not Loss.REPLACED:
                        self._session.release_in_background(Release(lease.token))
            on_done(result)

        leases, overtaken = self._leases.mark_in_doubt(tokens), self._leases.add_rival(tokens)
        self._session.call(operation, on_done=done, deadline_ms=deadline_ms)


def _find_missing_token(operation: Operation, result: ResultOrError) -> int:
    """Return the token that the result reports as not held, or 0."""
    if isinstance(operation, Transact) and isinstance(result, Declined):
        items = operation.checks if result.part == "check" else operation.steps
        item = items[result.index] if result.index < len(items) else None
        return item.token if isinstance(item, TokenHeld | Release) else 0
    return operation.token if isinstance(operation, Break) and isinstance(result, NotHeld) else 0
