"""Log entries: the values that are chosen in slots (docs/internals/decisions/0002-terms-in-the-log.md)."""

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
    """Commands proposed by the leader of `term`, stamped with the monotonic time elapsed since it became leader.

    A batch takes effect only if `term` matches the latest `Lead` before it in the log. Otherwise a later leader found
    it partially accepted and re-proposed it: it was not chosen in its own term, and its timestamp is not comparable
    with later ones.

    `wall_ms` is the leader's wall clock in milliseconds since the Unix epoch. It is for display, and for raising
    tokens (see `Context.next_token`). No deadline depends on it.
    """

    term: Ballot
    elapsed_ms: int
    commands: Annotated[tuple[CommandBytes, ...], MaxItems(limits.BATCH_COMMANDS_MAX)]
    wall_ms: int = 0


@wire(31)
@value
class Lead:
    """Starts a term: the leader of `ballot` has re-proposed everything found in phase 1, and its own batches follow."""

    ballot: Ballot


@wire(32)
@value
class NoOp:
    """Fills a gap: a slot that phase 1 found empty, even though it found a value in a later slot."""


@wire(172)
@value
class Voter:
    """A cluster member.

    `endpoint` is its client endpoint. It is empty in epoch 0, where `--cluster` supplies it. `incarnation` identifies
    its data directory; before state version 4 it is 0 for an initial member. `since` is the epoch in which this
    incarnation became a member.
    """

    node: int
    endpoint: Endpoint
    incarnation: int = 0
    since: int = 0


@wire(173, added=2)
@value
class Members:
    """A membership change. It is the last entry that the old members decide; `voters` take over from the next slot.

    `epoch` counts the changes. In epoch 0, the members are those that the nodes were started with. `key_name` and
    `address` identify the client that requested the change.
    """

    epoch: int = 0
    voters: Annotated[tuple[Voter, ...], MaxItems(limits.NODES_MAX)] = ()
    key_name: KeyName = ""
    address: PeerAddress = ""


INITIAL_MEMBERS: Final = Members()
"""The membership before the first change."""

_MEMBERS_CODE: Final = encode(INITIAL_MEMBERS)[1:3]


def is_membership_change(entry: bytes) -> bool:
    """Return whether an encoded entry is a `Members`, without decoding it."""
    return entry[1:3] == _MEMBERS_CODE


Entry = Batch | Lead | NoOp | Members
