"""Why a claim ended, as codes.

The replicated state holds codes, clients act on them, and `wording` turns them into English.
"""

from typing import Annotated, Final

from .codec import MaxBytes

Cause = Annotated[str, MaxBytes(32)]

# --- ends of a lease ---
RELEASED: Final = "released"
"""By a client that had its token."""
EXPIRED: Final = "expired"
"""Its ttl ran out."""
HELD_TOO_LONG: Final = "held_too_long"
"""It reached its maximum hold."""
UNPINNED: Final = "unpinned"
"""It was past its deadline, and its last pin was removed."""
SESSION_EXPIRED: Final = "session_expired"
"""It had no ttl, and its session expired."""
SESSION_ENDED: Final = "session_ended"
"""An operator ended its session."""
BROKEN: Final = "broken"
"""An operator broke it; `why` is the operator's reason."""
TAKEN_OVER: Final = "taken_over"
"""Session `by` has taken it over, and still holds it."""
RESTORED: Final = "restored"
"""Its cluster is gone, and was restored from a backup. The name stays closed until its holder must have stopped."""

# --- ends of a lease or of a wait ---
NAMESPACE_DROPPED: Final = "namespace_dropped"
SEMAPHORE_DELETED: Final = "semaphore_deleted"

# --- ends of a wait ---
CANCELLED: Final = "cancelled"
TIMED_OUT: Final = "timed_out"
FREE: Final = "free"
"""A claim that observes has seen that the path is free."""
HELD: Final = "held"
"""A claim that observes without waiting has seen that the path is held."""
