"""Codes for why a claim ended.

The replicated state stores these codes, clients act on them, and `reasons` formats them as text.
"""

from typing import Annotated, Final

from .codec import MaxBytes

Cause = Annotated[str, MaxBytes(32)]

# --- why a lease ended ---
RELEASED: Final = "released"
"""A client released it by its token."""
EXPIRED: Final = "expired"
"""Its TTL elapsed."""
HELD_TOO_LONG: Final = "held_too_long"
"""It reached its maximum hold time."""
NO_PROGRESS: Final = "no_progress"
"""Its client stopped renewing it, because its work made no progress."""
UNPINNED: Final = "unpinned"
"""Its last pin was removed after its deadline had passed."""
SESSION_EXPIRED: Final = "session_expired"
"""It had no TTL, and its session expired."""
SESSION_ENDED: Final = "session_ended"
"""An operator ended its session."""
HOLDER_DIED: Final = "holder_died"
"""The kernel reported that its holder's process had died. Only a local directory can know that."""
BROKEN: Final = "broken"
"""An operator broke it. The operator's reason accompanies this code."""
TAKEN_OVER: Final = "taken_over"
"""Another session adopted it and still holds it."""
RESTORED: Final = "restored"
"""The cluster was restored from a backup. The name stays blocked until the former holder is certain to have stopped."""

REPORTABLE: Final = (EXPIRED, HELD_TOO_LONG, NO_PROGRESS)
"""The losses that a holder can notice before the service does, since its own deadline is earlier."""

# --- why a mark ended, unless it was released, broken, cancelled or dropped with its namespace ---
ELAPSED: Final = "elapsed"
MERGED: Final = "merged"
"""Another permit of its quota's period has taken over its units."""

# --- why a permit is reported as marked again ---
ADJUSTED: Final = "adjusted"

# --- why a lease or a wait ended ---
NAMESPACE_DROPPED: Final = "namespace_dropped"
SEMAPHORE_DELETED: Final = "semaphore_deleted"

# --- why a wait ended ---
CANCELLED: Final = "cancelled"
TIMED_OUT: Final = "timed_out"
RIGHT_REVOKED: Final = "right_revoked"
"""Its key lost the right to hold one of its paths."""
MARKED: Final = "marked"
"""The claim has set its mark."""
ALREADY_MARKED: Final = "already_marked"
"""A `once` claim found its name marked."""
FREE: Final = "free"
"""An observing claim found the path free."""
HELD: Final = "held"
"""A non-waiting observing claim found the path held."""
