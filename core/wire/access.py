"""What clients may do: the rights of each key, and the commands that change them.

The rules are stored as registers of the namespace "", which no client can name. So they are in every snapshot and
backup, in a form that any release reads.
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

RULES: Final = ""
"""The namespace of the registers with the rules."""

EVERYWHERE: Final = ""
"""As the namespace of a grant: all."""


class Right(enum.IntEnum):
    """What a client may do. Each right includes those before it."""

    SEE = 1
    """Read leases, waiting claims, registers and events."""
    HOLD = 2
    """Acquire, renew and release leases, and write registers."""
    MANAGE = 3
    """Break leases, end sessions, erase registers without a lease, and change semaphores, pins and namespaces."""
    OPERATE = 4
    """Change keys, hand over the leadership, and everything else that concerns the whole cluster."""


@wire(190)
@value
class Grant:
    """A right in a namespace, on a path and everything below it."""

    right: int
    namespace: Namespace
    path: Path


Grants = Annotated[tuple[Grant, ...], MaxItems(limits.GRANTS_PER_KEY_MAX)]


@wire(197)
@value
class Quota:
    """How much the clients of one name may have together: open sessions, claims, and requests a second. 0: any number.

    A session or claim counts for the name whose key opened or made it, until it ends.
    """

    sessions: int = 0
    claims: int = 0
    requests: int = 0


NO_QUOTA: Final = Quota()

AS_BEFORE: Final = INT_MAX
"""As a number in the quota of `Allow`: leave it unchanged."""

SAME_QUOTA: Final = Quota(AS_BEFORE, AS_BEFORE, AS_BEFORE)


@wire(191, added=2)
@value
class AccessRule:
    """The contents of a rule: the public keys that are valid under its name, and what they may do.

    `bytes_max` is how much they may store. 0: a share of the state if they have any other quota, otherwise no limit.
    """

    keys: Annotated[tuple[PublicKey, ...], MaxItems(limits.KEYS_PER_NAME_MAX)]
    grants: Grants
    quota: Quota = NO_QUOTA
    bytes_max: int = 0


@wire(192, added=2)
@value
class Allow:
    """Add a public key (empty: none) and rights to those of a name, and change its quota."""

    name: KeyName
    key: PublicKey
    grants: Grants
    quota: Quota = SAME_QUOTA
    bytes_max: int = AS_BEFORE


@wire(193)
@value
class Revoke:
    """Remove a public key and rights from those of a name. With neither, remove the name with everything."""

    name: KeyName
    key: PublicKey
    grants: Grants


@wire(194)
@value
class ListKeys:
    """Return a page of the rules, by number, after number `after`."""

    after: int
    limit: int


@wire(195, added=2)
@value
class KeyInfo:
    """The rule of one name, the byte quota that follows from it (0: none), and how much the name has stored."""

    number: int
    name: KeyName
    rule: AccessRule
    bytes_max: int = 0
    bytes_used: int = 0


@wire(196)
@value
class KeyPage:
    """Rules by number. If `upto` is not 0, more may follow after number `upto`."""

    keys: Annotated[tuple[KeyInfo, ...], MaxItems(limits.LIST_PAGE_MAX)]
    upto: int


ACCESS_COMMANDS: Final = (Allow, Revoke, ListKeys)
"""Commands that older releases do not know."""
