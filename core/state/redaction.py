"""Removes from a response what the client's key may not see.

This is done on the way out, and the state keeps the whole response for retries. So it is the same under every state
version, and a retry is judged by the rights of the moment. What can no longer be looked up by then is left out.
Queries need none of this: they skip what the key may not see.
"""

from dataclasses import replace
from itertools import islice
from typing import Final

from .. import limits
from ..permissions import needs
from ..wire import causes
from ..wire.access import EVERYWHERE
from ..wire.commands import Claim
from ..wire.results import (
    NOT_ALLOWED,
    ChainLink,
    ClaimPhase,
    ClaimStatus,
    DeadlockDetected,
    Denied,
    Failed,
    Pong,
    Result,
)
from .access import Sight, refusal_name
from .claims import Claims
from .records import ClaimRecord, LapsedRecord
from .tombstones import EndedLeases

HIDDEN_BLOCKER: Final = Denied("", 0, 0, "it is blocked by a claim that the key of this client may not see")


class Redaction:
    """Looks up the claims that responses mention."""

    def __init__(self, claims: Claims, ended_leases: EndedLeases) -> None:
        """Read from these parts of the state."""
        self._claims = claims
        self._ended_leases = ended_leases

    def redact(self, result: Result, operation: object, sees: Sight) -> Result:
        """Return as much of the result of an operation as a client may see."""
        match result:
            case Denied():
                return result if self._shows_blocker(result, operation, sees) else HIDDEN_BLOCKER
            case DeadlockDetected(circle, left_out):
                visible = tuple([link for link in circle if self._shows_link(link, sees)])
                return DeadlockDetected(visible, left_out + len(circle) - len(visible))
            case Pong(_, claims):
                return replace(result, claims=tuple([self._status(status, sees) for status in claims]))
            case Failed(code, _, (facts,)) if code == NOT_ALLOWED:
                # The refusal of a token or a number names the path behind it, which the client did not send.
                sent = any(refusal_name(need) == facts.name for need in needs(operation))
                return result if sent or sees(facts.name[0], facts.name[1:]) else Failed(code, "")
            case _:
                return result

    def _shows_blocker(self, denied: Denied, operation: object, sees: Sight) -> bool:
        if denied.paths:
            # after a restore a whole namespace is closed, by no lease
            restored = any(lapsed.cause == causes.RESTORED and not lapsed.token for lapsed in denied.lapsed)
            return restored or any(sees(denied.namespace, path) for path in denied.paths)
        if not isinstance(operation, Claim):  # the number of a claim was used again
            return False
        # The operation says nothing about a kept response: a client may repeat a request number with another claim.
        if sees(EVERYWHERE, ()):
            return True
        if denied.token:
            return _shows(self._claims.granted(denied.token), sees)
        queues = self._claims.queues.get(operation.namespace)
        if queues is None:
            return False
        numbers = (number for resource in operation.resources for number in queues.overlapping(resource.path))
        others = map(self._claims.all.get, islice(numbers, limits.LIST_PAGE_MAX))
        return any(other is not None and other.holder == denied.holder and _shows(other, sees) for other in others)

    def _shows_link(self, link: ChainLink, sees: Sight) -> bool:
        return sees(link.namespace, link.path) or _shows(self._claims.granted(link.token), sees)

    def _status(self, status: ClaimStatus, sees: Sight) -> ClaimStatus:
        """A ping may name any claim. It learns the state only of its session's, but how any has ended."""
        if status.phase != ClaimPhase.GONE or _shows(self._ended_leases.of(status.claim), sees):
            return status
        return ClaimStatus(status.claim, ClaimPhase.GONE, 0, 0, 0)


def _shows(claim: ClaimRecord | LapsedRecord | None, sees: Sight) -> bool:
    """A claim on several paths is shown as a whole to whoever may see one of them."""
    return claim is not None and any(sees(claim.namespace, resource.path) for resource in claim.resources)
