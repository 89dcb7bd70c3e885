"""The entries of the log: the values chosen in slots (docs/decisions/0002-terms-in-the-log.md)."""

from typing import Annotated, Final

from .. import limits
from ..ballot import Ballot
from ..value import value
from .access import KeyName, PeerAddress
from .codec import MaxBytes, MaxItems, encode, wire

Endpoint = Annotated[str, MaxBytes(limits.ENDPOINT_BYTES_MAX)]
CommandBytes = Annotated[bytes, MaxBytes(limits.BATCH_BYTES_MAX)]


@wire(30, added=1)
@value
class Batch:
    """Commands of the leader of `term`, with the milliseconds that it has led, by its monotonic clock.

    A batch takes effect only if `term` is that of the latest `Lead` before it in the log. Otherwise a later leader has
    found it half accepted and proposed it again: it was not chosen in its own term, and its time stamp does not fit the
    later ones.

    `wall_ms` is the leader's wall clock, in milliseconds since 1970, for people. No decision uses it.
    """

    term: Ballot
    elapsed_ms: int
    commands: Annotated[tuple[CommandBytes, ...], MaxItems(limits.BATCH_COMMANDS_MAX)]
    wall_ms: int = 0


@wire(31)
@value
class Lead:
    """The leader of `ballot` has proposed again everything that phase 1 found. Its own batches follow."""

    ballot: Ballot


@wire(32)
@value
class NoOp:
    """Fills a slot in which phase 1 found nothing, before a slot in which it found something."""


@wire(172)
@value
class Voter:
    """A member of the cluster.

    `endpoint` is where clients reach it; in epoch 0 it is empty, and `--cluster` has it. `incarnation` is that of its
    data directory; before version 4 of the state it is 0 for a founder. `since` is the epoch in which it became a
    member, with this incarnation.
    """

    node: int
    endpoint: Endpoint
    incarnation: int = 0
    since: int = 0


@wire(173, added=2)
@value
class Members:
    """The last entry that the former members decide: from the next slot on, these are the members.

    `epoch` counts the changes. In epoch 0 the members are those with which the nodes were started. `who` is the name of
    the key of the client that asked for it, and `address` is where that client was.
    """

    epoch: int = 0
    voters: Annotated[tuple[Voter, ...], MaxItems(limits.NODES_MAX)] = ()
    who: KeyName = ""
    address: PeerAddress = ""


NO_CHANGE: Final = Members()
"""The members before the first change."""

_MEMBERS_CODE: Final = encode(NO_CHANGE)[1:3]


def changes_members(entry: bytes) -> bool:
    """Return whether an encoded entry is a `Members`, without decoding it."""
    return entry[1:3] == _MEMBERS_CODE


Entry = Batch | Lead | NoOp | Members
