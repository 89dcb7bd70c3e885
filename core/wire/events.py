"""Events of the lease state, as the event feed publishes them.

Every node has the same events under the same revisions.
"""

from typing import Annotated

from .. import limits
from ..value import value
from .access import KeyName, PeerAddress
from .causes import Cause
from .codec import MaxBytes, MaxItems, wire
from .commands import Holder, Namespace, Reason
from .resources import Path

KINDS = (
    "session_opened",
    "session_closed",
    "session_expired",
    "queued",
    "granted",
    "renewed",
    "released",
    "expired",
    "broken",
    "cancelled",
    "timed_out",
    "amended",
    "adopted",
    "session_attached",
    "semaphore_created",
    "semaphore_updated",
    "semaphore_deleted",
    "pinned",
    "unpinned",
    "written",
    "erased",
    "registers_purged",
    "namespace_created",
    "namespace_altered",
    "namespace_dropped",
    "key_allowed",
    "key_revoked",
    "members_changed",
)
"""Every kind of event. `cancelled` and `timed_out` end a waiting claim; `released`, `expired` and `broken` a grant.
`registers_purged` follows the `erased` events of registers that an operator erased without a lease."""

AUDITED = (
    "broken",
    "semaphore_created",
    "semaphore_updated",
    "semaphore_deleted",
    "pinned",
    "unpinned",
    "registers_purged",
    "namespace_created",
    "namespace_altered",
    "namespace_dropped",
    "key_allowed",
    "key_revoked",
    "members_changed",
)
"""Kinds of what takes the right to manage or to operate. Nodes log them with the name of the key."""

OWNERS_CHANGED = ("granted", "released", "expired", "broken", "amended", "adopted")
"""Kinds that change who holds a path, or the data of its holder."""

DATA_CHANGED = ("semaphore_created", "semaphore_updated", "written")
"""Kinds that change the data stored for a path."""

DELETED = ("semaphore_deleted", "erased", "namespace_dropped")
"""Kinds that delete the data stored for a path."""


@wire(90, added=4)
@value
class Event:
    """One change of the state. Revisions have no gaps: a missing one means that an event was missed.

    `others` are the further paths of a claim on several resources. `wall_ms` is when it happened, by the leader's wall
    clock, in milliseconds since 1970 (0: unknown). `cause` is how a claim ended (see `causes`), or "session_ended" for
    a session that an operator ended. `why` is the reason that a person gave. `who` is the name of the key of the
    client that asked for it; `address` is where that client was, for what takes the right to manage or to operate.
    """

    revision: int
    slot: int
    clock_ms: int
    kind: Annotated[str, MaxBytes(32)]
    namespace: Namespace
    path: Path
    claim: int
    token: int
    session: int
    holder: Holder
    expires_at_ms: int
    others: Annotated[tuple[Path, ...], MaxItems(limits.RESOURCES_PER_CLAIM_MAX)] = ()
    why: Reason = ""
    wall_ms: int = 0
    cause: Cause = ""
    who: KeyName = ""
    address: PeerAddress = ""

    def concerns(self, namespace: str, path: tuple[str, ...], *, below: bool) -> bool:
        """Return whether this event concerns the path, or with `below` also a path under it."""
        if namespace != self.namespace:
            return not namespace
        paths = (self.path, *self.others)
        return path in paths or (below and any(other[: len(path)] == path for other in paths))
