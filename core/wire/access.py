"""Access control: the rights of each key, and the commands that change them.

Access rules are stored as registers in the namespace "", which clients cannot address. That puts them in every snapshot
and backup, in a format that any release can read.
"""

import enum
from typing import Annotated, Final

from .. import limits
from ..value import value
from .codec import INT_MAX, MaxBytes, MaxItems, wire
from .resources import Path

KeyName = Annotated[str, MaxBytes(limits.KEY_NAME_BYTES_MAX)]
PeerAddress = Annotated[str, MaxBytes(limits.PEER_ADDRESS_BYTES_MAX)]
PublicKey = Annotated[bytes, MaxBytes(limits.PUBLIC_KEY_BYTES)]
Namespace = Annotated[str, MaxBytes(limits.NAMESPACE_BYTES_MAX)]

RULES_NAMESPACE: Final = ""
"""The namespace of the registers that store the access rules."""

ALL_NAMESPACES: Final = ""
"""A wildcard that makes a grant apply to every namespace."""


class Right(enum.IntEnum):
    """What a client may do. Each right includes the ones before it."""

    SEE = 1
    """Read leases, waiting claims, registers and events."""
    HOLD = 2
    """Acquire, renew and release leases, and write registers."""
    MANAGE = 3
    """Break leases, end sessions, erase registers without a lease, and change semaphores, pins and namespaces."""
    OPERATE = 4
    """Manage keys, transfer leadership, and perform all other cluster-wide operations."""


@wire(190)
@value
class Grant:
    """A right on a path in a namespace, and on everything below that path."""

    right: int
    namespace: Namespace
    path: Path


Grants = Annotated[tuple[Grant, ...], MaxItems(limits.GRANTS_PER_KEY_MAX)]


@wire(197)
@value
class Quota:
    """Limits shared by all clients of one key name: open sessions, claims, and requests per second. 0 means unlimited.

    A session or claim counts against the key name that created it until it ends.
    """

    sessions: int = 0
    claims: int = 0
    requests: int = 0


NO_QUOTA: Final = Quota()

UNCHANGED: Final = INT_MAX
"""A sentinel that tells `Allow` to leave a quota field unchanged."""

UNCHANGED_QUOTA: Final = Quota(UNCHANGED, UNCHANGED, UNCHANGED)


@wire(191, added=2)
@value
class AccessRule:
    """The public keys registered under a name, and their rights.

    `bytes_max` limits how much they may store. If it is 0, a name that has any other quota is limited to a fixed share
    of the state, and a name that has none is unlimited.
    """

    keys: Annotated[tuple[PublicKey, ...], MaxItems(limits.KEYS_PER_NAME_MAX)]
    grants: Grants
    quota: Quota = NO_QUOTA
    bytes_max: int = 0


@wire(192, added=2)
@value
class Allow:
    """Add a public key (unless empty) and grants to a name, and update its quota."""

    name: KeyName
    key: PublicKey
    grants: Grants
    quota: Quota = UNCHANGED_QUOTA
    bytes_max: int = UNCHANGED


@wire(193)
@value
class Revoke:
    """Remove a public key and grants from a name. If neither is given, delete the name's entire rule."""

    name: KeyName
    key: PublicKey
    grants: Grants


@wire(194)
@value
class ListKeys:
    """Return a page of the access rules whose number is above `after`."""

    after: int
    limit: int


@wire(195, added=6)
@value
class KeyInfo:
    """A name's access rule, its effective byte quota (0 means unlimited), and its current usage."""

    number: int
    name: KeyName
    rule: AccessRule
    bytes_max: int = 0
    bytes_used: int = 0
    claims_used: int = 0  # including marks
    permits: int = 0  # including the claims that wait for one
    other_marks: int = 0
    mark_bytes: int = 0  # of both


@wire(196)
@value
class KeyPage:
    """A page of access rules, sorted by number. If `cursor` is nonzero, pass it as `after` for the next page."""

    keys: Annotated[tuple[KeyInfo, ...], MaxItems(limits.LIST_PAGE_MAX)]
    cursor: int
