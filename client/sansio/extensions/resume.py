"""Resumes a lease from its ticket.

The client validates the token to learn the lease's details, then adopts the lease into its own session, and the service
notifies the previous owner. If the caller stops waiting, no further request is sent and an adopted lease is released.
"""

from ....core.text import format_name
from ....core.wire.commands import Adopt, Validate
from ....core.wire.results import ClaimPhase, ClaimStatus, NotHeld, Valid
from ...errors import LeaseLost, to_error
from ...ticket import Ticket
from ..calls import Callback, ResultOrError
from ..protocol import Protocol
from ..records import LeaseRecord, LeaseTerms, record_from_claim


class LeaseResumer:
    """Drives one attempt to resume a lease."""

    def __init__(
        self,
        protocol: Protocol,
        ticket: Ticket,
        terms: LeaseTerms,
        *,
        on_done: Callback[LeaseRecord],
        deadline_ms: int,
        adopt: bool = True,
    ) -> None:
        """Send the first request. With `adopt=False`, the lease stays in its current session."""
        self._protocol = protocol
        self._ticket = ticket
        self._terms = terms
        self._on_done = on_done
        self._deadline_ms = deadline_ms
        self._adopt = adopt
        self._abandoned = False
        self._lease: LeaseRecord | None = None
        protocol.call(
            Validate(ticket.token), on_done=self._on_validated, deadline_ms=deadline_ms
        ).uses_external_token = True

    def abandon(self) -> None:
        """Stop because the caller is no longer waiting, and release the lease if it was already adopted."""
        self._abandoned = True
        if self._lease is not None and self._adopt:
            self._protocol.release(self._lease)

    def _on_validated(self, result: ResultOrError) -> None:
        if self._abandoned:
            return
        if not isinstance(result, Valid):
            self._fail(result)
        elif self._adopt:
            self._info = result.claim
            self._send_adopt()
        else:
            self._hold(record_from_claim(result.claim, 0, 0))

    def _send_adopt(self) -> None:
        call = self._protocol.call(Adopt(self._ticket.token), on_done=self._on_adopted, deadline_ms=self._deadline_ms)
        call.uses_external_token = True

    def _on_adopted(self, result: ResultOrError) -> None:
        if not isinstance(result, ClaimStatus) or result.phase != ClaimPhase.HELD:
            self._fail(result)
            return
        lease = record_from_claim(self._info, self._protocol.session_number, self._protocol.attach_number)
        lease.expires_at_ms, lease.pinned = result.expires_at_ms, result.pinned
        protocol = self._protocol
        looks_expired = protocol.now_ms >= protocol.safe_until_ms(lease)
        if looks_expired and lease.ttl_ms and lease.expires_at_ms > protocol.anchor.clock_ms and not self._abandoned:
            # The lease may only look expired because the request was first sent long ago. A fresh request gives a more
            # accurate mapping from the lease clock to local time.
            self._send_adopt()
        else:
            self._hold(lease)

    def _hold(self, lease: LeaseRecord) -> None:
        self._lease = lease
        self._protocol.hold(lease, self._terms)
        if self._abandoned:
            self.abandon()
        else:
            self._on_done(lease)

    def _fail(self, result: ResultOrError) -> None:
        if isinstance(result, NotHeld | ClaimStatus):
            ticket = self._ticket
            hint = "" if ticket.detached else "; to outlive its client, a lease must be acquired with detached=True"
            result = LeaseLost(
                f"{format_name(ticket.path)} is no longer held (the ticket is for token {ticket.token}): it has been "
                f"released or broken, or has expired{hint}"
            )
        self._on_done(to_error(result))
