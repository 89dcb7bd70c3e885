"""Follows each release of a held lease from the client's side: what was sent for it, and what the client read."""

from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from lessor.client.sansio.calls import Call, ResultCallback
from lessor.client.sansio.records import LeaseRecord
from lessor.core.errors import LessorError, Malformed
from lessor.core.wire.commands import Break, Complete, DeleteSemaphore, DropNamespace, Operation, Release, Transact
from lessor.core.wire.requests import Notice, Request, Response
from lessor.core.wire.results import ClaimPhase, Declined, NotHeld
from lessor.transport.packets import decode_packet

if TYPE_CHECKING:
    from .client import SimClient

Attachment = tuple[int, int]
"""A session and its attachment number, which together identify one client process."""


@dataclass(slots=True, eq=False)
class ReleaseHistory:
    """The release of a lease that had not ended, as far as its holder knew."""

    record: LeaseRecord
    holder: Attachment
    start_us: int
    expires_at_ms: int  # on the lease clock, as far as the holder knew
    was_in_doubt: bool
    sessions: dict[int, None] = field(default_factory=dict)  # those in which a copy was sent, in order
    call: Call | None = None  # the client may send other releases of the same token, which are its rivals
    notices: list[str] = field(default_factory=list)  # the causes in the notices of its end that the client has read

    @property
    def number(self) -> int:
        """The number of the latest copy, or 0."""
        return self.call.number if self.call else 0


class Releases:
    """Observes one client process. Cached locks and abandoned acquires release without a call by the application."""

    def __init__(self, client: "SimClient") -> None:
        self._client = client
        self._pending: dict[int, ReleaseHistory] = {}
        self._last_used_us: dict[Attachment, int] = {}
        self._rivals: Counter[int] = Counter()  # by token
        self._dispatch = client.protocol.dispatch
        vars(client.protocol)["dispatch"] = self._observe_request
        self._leases = client.protocol._leases
        self._release = self._leases.release
        vars(self._leases)["release"] = self._observe_release
        self._call = client.protocol._session.call
        vars(client.protocol._session)["call"] = self._observe_call
        self._last_call: Call | None = None

    def is_own(self, attachment: Attachment | None) -> bool:
        """Return whether this process has sent requests under an attachment. A new cluster reuses the numbers."""
        since_us = self._client.world.replacement.since_us
        return attachment is not None and self._last_used_us.get(attachment, -1) >= since_us

    def has_rival(self, token: int) -> bool:
        """Return whether a request of this process other than the lease's release may have ended a grant."""
        return self._rivals[token] > 0

    def on_sent(self, frame: bytes) -> None:
        requests = self._client.protocol._requests
        self._last_used_us[requests.session, requests.attach] = self._client.world.now_us
        for message in self._decode_if_pending(frame):
            is_release = isinstance(message, Request) and isinstance(message.operation, Release | Complete)
            release = self._pending.get(message.operation.token) if is_release else None
            if release and release.number == message.number:
                release.sessions[message.session] = None

    def on_received(self, frame: bytes) -> None:
        cluster = self._client.protocol._requests.tracker.cluster
        answered = []  # a notice that follows the response comes too late, even in the same packet
        for message in self._decode_if_pending(frame):
            if isinstance(message, Response):
                answered.append(message.number)
            # A notice from a cluster that the client has not identified could be about another grant with this token.
            elif isinstance(message, Notice) and message.cluster == cluster:
                release = self._pending.get(message.status.token)
                if release and message.status.phase == ClaimPhase.GONE and release.number not in answered:
                    release.notices.append(message.status.cause)

    def _decode_if_pending(self, frame: bytes) -> list[Any]:
        try:
            return decode_packet(frame) if self._pending else []
        except Malformed:
            return []

    def _observe_call(self, operation: Operation, **options: Any) -> Call:
        self._last_call = self._call(operation, **options)
        return self._last_call

    def _observe_request(self, operation: Operation, *, on_done: ResultCallback, **options: Any) -> None:
        def done(outcome: Any) -> None:
            if isinstance(outcome, Declined | NotHeld) or (isinstance(outcome, LessorError) and not outcome.indefinite):
                self._rivals.subtract(tokens)
            on_done(outcome)

        tokens = self._list_threatened(operation)
        self._rivals.update(tokens)
        self._dispatch(operation, on_done=done, **options)

    def _list_threatened(self, operation: Operation) -> list[int]:
        match operation:
            case Release(token):
                return [] if self._leases.find(token) else [token]  # for a held lease, this is its release
            case Break(token):
                return [token]
            case Transact(_, steps):
                return [step.token for step in steps if isinstance(step, Release)]
            case DeleteSemaphore(namespace, path, force=True):
                return self._leases.list_tokens(namespace, path)
            case DropNamespace(namespace, force=True):
                return self._leases.list_tokens(namespace)
            case _:
                return []

    def _observe_release(self, record: LeaseRecord, *, on_done: ResultCallback, **options: Any) -> None:
        client = self._client
        if record.has_ended or client.protocol.now_ms >= client.protocol.safe_until_ms(record):
            self._release(record, on_done=on_done, **options)
            return
        holder, expires_at_ms = (record.session, record.attach), self._leases.expires_at_ms(record)
        release = ReleaseHistory(record, holder, client.world.now_us, expires_at_ms, was_in_doubt=record.in_doubt > 0)
        self._pending[record.token] = release

        def done(outcome: Any) -> None:
            self._pending.pop(record.token, None)
            for checker in client.world.hooks.release_ended:
                checker.release_ended(client, release, outcome)
            on_done(outcome)

        self._release(record, on_done=done, **options)
        release.call = self._last_call
