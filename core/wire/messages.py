"""The messages between roles: Multi-Paxos, elections, catch-up, and those within one node."""

from typing import Annotated

from .. import limits
from ..ballot import NO_BALLOT, Ballot
from ..effects import Role
from ..value import value
from . import versions
from .codec import MaxBytes, MaxItems, wire
from .entries import Members, Voter

EntryBytes = Annotated[bytes, MaxBytes(limits.PACKET_BYTES_MAX)]
"""A log entry as its leader encoded it. Only the learner decodes it."""


# --- phase 1 and phase 2 (Paxos Made Simple, §2.2; over many slots as in §3) -----------------------------------------


@wire(1)
@value
class Prepare:
    """Phase 1a, for every slot from `from_slot` on. Sent again with a later `from_slot` to fetch the next page."""

    ballot: Ballot
    from_slot: int


@wire(2)
@value
class Vote:
    """What an acceptor has accepted last in a slot."""

    slot: int
    ballot: Ballot
    entry: EntryBytes


@wire(3)
@value
class Promise:
    """Phase 1b: `node` will accept nothing below `ballot`, and has accepted these votes from `from_slot` on.

    `next_page` is the slot at which the next page starts, 0 after the last one. Slots up to `truncated_upto` are chosen
    and no longer in the journal: a candidate that has not applied them must not lead.
    """

    ballot: Ballot
    node: int
    from_slot: int
    votes: Annotated[tuple[Vote, ...], MaxItems(limits.PAGE_SLOTS)]
    next_page: int
    truncated_upto: int


@wire(4)
@value
class Accept:
    """Phase 2a: accept `entry` in `slot` under `ballot`. Every slot up to `chosen_upto` is chosen."""

    ballot: Ballot
    slot: int
    entry: EntryBytes
    chosen_upto: int


@wire(5)
@value
class Accepted:
    """Phase 2b, to the learner of the ballot's node: `node` has durably accepted in `slot` under `ballot`."""

    ballot: Ballot
    node: int
    slot: int


@wire(6)
@value
class Refuse:
    """The answer to a Prepare, Accept or Heartbeat of an outdated ballot: `node` has promised `promised`."""

    ballot: Ballot
    node: int
    promised: Ballot


# --- elections -------------------------------------------------------------------------------------------------------


@wire(7)
@value
class PreVote:
    """Asks whether `node` may start an election under `ballot`, before any promise is made (Ongaro's thesis, §9.6)."""

    ballot: Ballot
    node: int


@wire(8)
@value
class PreVoteAnswer:
    """`granted`: `node` hears no leader either. `highest` is the highest ballot that it has seen."""

    ballot: Ballot
    node: int
    granted: bool
    highest: Ballot


@wire(9, added=2)
@value
class Heartbeat:
    """The leader of `ballot` is alive, and every slot up to `chosen_upto` is chosen.

    With `steps_down` it is the last heartbeat, and another node should start an election at once: the `successor`, or
    any if that is 0. Nodes of 0.1.0 cannot read that one; they wait for their election timeout.
    """

    ballot: Ballot
    chosen_upto: int
    steps_down: bool = False
    successor: int = 0


@wire(10)
@value
class HeartbeatAnswer:
    """`node` follows the leader of `ballot` and has applied every slot up to `applied_upto`."""

    ballot: Ballot
    node: int
    applied_upto: int


@wire(16)
@value
class KnownVersion:
    """To a leader: `node` knows the rules of the replicated state up to this version, so the leader may raise it."""

    node: int
    version: int


@wire(24)
@value
class VersionQuery:
    """From the leader of `ballot`, before it raises the version: which release do you run now?"""

    ballot: Ballot
    sent_ms: int


@wire(25)
@value
class VersionReport:
    """The response to a `VersionQuery`: `node` runs on the directory `incarnation`, and knows `version`."""

    ballot: Ballot
    node: int
    sent_ms: int
    version: int
    incarnation: int


# --- catch-up --------------------------------------------------------------------------------------------------------


@wire(11)
@value
class Fetch:
    """To an acceptor: send `node` the chosen values from `from_slot` on."""

    node: int
    from_slot: int


@wire(12)
@value
class Fetched:
    """To the acceptor that sent `Fetch`: chosen values in slot order, without a gap.

    No votes, and `truncated_upto` at or above the requested slot: only a snapshot of `node` can help.
    """

    node: int
    votes: Annotated[tuple[Vote, ...], MaxItems(limits.PAGE_SLOTS)]
    truncated_upto: int


@wire(13)
@value
class FetchSnapshot:
    """To a learner: send `node` the chunk at `offset` of the snapshot at `slot`.

    With `slot` 0: the first chunk of any snapshot after slot `offset`, up to which `node` has applied everything.
    """

    node: int
    slot: int
    offset: int


@wire(14)
@value
class SnapshotChunk:
    """A chunk of the state after `slot`, which has `total` bytes."""

    node: int
    slot: int
    offset: int
    total: int
    data: Annotated[bytes, MaxBytes(limits.SNAPSHOT_CHUNK_BYTES)]


# --- identity --------------------------------------------------------------------------------------------------------


@wire(15)
@value
class LostJournal:
    """To a node that is known here with another incarnation: it has lost its journal and must not come back as `node`.

    Releases before version 4 of the state read no `Greeting`, and stop on this.
    """

    node: int
    incarnation: int


@wire(20)
@value
class Greeting:
    """Sent to each peer every second, in a frame that older releases skip. It is read even if the sender is foreign.

    `to_incarnation` is the directory that the sender has on record for node `to_node`, 0 if it has none. `age_ms` is
    as in `Admission.age_ms`.

    A node that waits for `lessor init` also sends its `incarnation`, its `settings`, and the `obstacle` that it sees.
    """

    cluster_name: Annotated[str, MaxBytes(limits.CLUSTER_NAME_BYTES_MAX)]
    to_node: int
    to_incarnation: int = 0
    age_ms: int = 0
    incarnation: int = 0
    settings: Annotated[str, MaxBytes(limits.SETTINGS_BYTES_MAX)] = ""
    obstacle: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)] = ""


# --- checks before a change of members (`reconfiguration.py`) --------------------------------------------------------


@wire(21)
@value
class ChangeCheck:
    """From the leader `node` to all nodes concerned: it plans these `members`, in which node `subject` changes.

    A new node should copy the log up to `applied_upto`. `attempt` tells this plan from earlier ones.
    """

    node: int
    attempt: int
    members: Members
    subject: int
    applied_upto: int


@wire(23)
@value
class Probe:
    """From `node` to the port of `role`, at the very address that the change would store."""

    node: int
    attempt: int
    role: int


@wire(22)
@value
class ChangeReport:
    """The response to a `ChangeCheck`: who the sender is, how far it is, and which probes have reached it."""

    node: int
    attempt: int
    incarnation: int
    joined: bool
    cluster_name: Annotated[str, MaxBytes(limits.CLUSTER_NAME_BYTES_MAX)]
    epoch: int
    applied_upto: int
    probes: Annotated[tuple[Probe, ...], MaxItems(limits.NODES_MAX * limits.PORTS_PER_NODE)]
    configured: bool = True  # whether its --cluster has one of the other planned members at the planned address


# --- whether a journal was rolled back (`journal_marks.py`) ----------------------------------------------------------


@wire(17)
@value
class JournalMark:
    """The position of a journal: its node had made `position` commits, the last one in this `life` of the node."""

    life: int
    position: int


@wire(18)
@value
class Compare:
    """To an acceptor: `node` has begun this `life`. What do you know of the position of its journal?"""

    node: int
    life: int


@wire(19)
@value
class Remembered:
    """The answer to `Compare`: what `node` has heard of the journal of the asking node, which is in this `life`."""

    node: int
    life: int
    marks: Annotated[tuple[JournalMark, ...], MaxItems(limits.JOURNAL_MARKS_KEPT)]


# --- local: between the roles of one node, never on the wire ---------------------------------------------------------


@value
class Tick:
    """The end of every batch of messages, and the wake-up of an idle role. `now_ms` is the node's monotonic clock.

    Everything before it in the batch arrived before `now_ms`. `random` is a random number in [0, 1), since a core has
    no randomness of its own. `wall_ms` is the wall clock, only for people.
    """

    now_ms: int
    random: float = 0.5
    wall_ms: int = 0


@value
class PeerLost:
    """The connection to `node` broke. Only a hint: a killed process closes its sockets at once."""

    node: int


@value
class Submit:
    """From the gateway to the proposer: encoded commands to propose, if `ballot` still leads."""

    ballot: Ballot
    commands: tuple[bytes, ...]


@value
class Comparison:
    """A `Compare` as the acceptor gets it: with the incarnation of its sender, from the packet."""

    node: int
    incarnation: int
    life: int


@value
class RaiseVersion:
    """From the gateway to the proposer: let the members change without waiting for `without`, which is to leave."""

    without: int


@value
class Found:
    """From the gateway to the learner: if the state is still empty, make it the first one of this new cluster."""

    cluster: int
    members: Members
    tokens_above: int


@value
class LivenessCheck:
    """From a leading proposer to another role of its node: answer after the messages before this one."""


@value
class Alive:
    """The answer of `role`.

    Its shell sends it, between two batches, since a core cannot know whether its thread hangs.
    """

    role: Role


@value
class Nudge:
    """From the expiry timer to the proposer: a deadline is due, so propose a batch, even an empty one."""


@value
class HandOver:
    """To the proposer: if this node leads, let another one lead: `successor`, or the most advanced one if that is 0."""

    successor: int = 0


@value
class Leadership:
    """From the proposer to the other roles: this node's role, and who leads under which ballot."""

    role: str  # "leader", "candidate", "follower"
    ballot: Ballot  # that of the leader, NO_BALLOT if none is known
    leader: int  # 0: none is known


@value
class Learn:
    """From the acceptor to its own learner: this node has durably accepted this vote."""

    vote: Vote


@value
class Chosen:
    """From the acceptor to its own learner: this value is chosen and in the journal."""

    vote: Vote


@value
class Watermark:
    """To a learner: under `ballot`, every slot up to `chosen_upto` is chosen."""

    ballot: Ballot
    chosen_upto: int


@value
class CatchUpFrom:
    """From the proposer to its own learner: catch up from `node`, which has all chosen slots up to `chosen_upto`.

    If only a later epoch was seen, `epoch` is that one, and all slots until then are wanted.
    """

    node: int
    chosen_upto: int
    epoch: int = 0


@value
class SnapshotNeeded:
    """From the acceptor to its own learner: `node` no longer has the requested slots."""

    node: int


@value
class Membership:
    """The members according to a node's durable lease state."""

    epoch: int
    nodes: tuple[int, ...]
    votes: bool
    """Whether this node, with this data directory, is one of them."""
    voters: tuple[Voter, ...] = ()
    """The same as the log has them; empty until it has recorded any."""


@value
class Installed:
    """From the learner to the acceptor and the proposer: a snapshot up to `slot` was installed, durably.

    `membership` is as in `Progress`.
    """

    slot: int
    membership: Membership | None = None


@value
class Progress:
    """From the learner: the slots applied so far, and the slots durably saved in the lease tables.

    `membership` is set if these slots have changed the members. It must not travel separately: a proposer that knew the
    slot but not the new epoch would start phase 1 after the change, and go on proposing with the old members.

    `voters` is a hint for a leader: the nodes whose votes have chosen the last slot, the fastest first.
    """

    applied_upto: int
    saved_upto: int
    ballot: Ballot = NO_BALLOT  # the highest ballot of an applied slot
    version: int = versions.FIRST  # of the replicated state
    membership: Membership | None = None
    voters: tuple[int, ...] = ()


@value
class NextDeadline:
    """From the learner to the expiry timer: the lease clock, and the next deadline on it (0: none)."""

    clock_ms: int
    deadline_ms: int


# --- writes that a core requests -------------------------------------------------------------------------------------


@value
class WritePromise:
    """Journal: promise nothing below `ballot`."""

    ballot: Ballot


@value
class WriteVote:
    """Journal: this vote replaces the one before in its slot."""

    vote: Vote


@value
class WriteWatermark:
    """Journal: the votes under `ballot` are chosen up to `chosen_upto` (used after a restart)."""

    ballot: Ballot
    chosen_upto: int


@value
class Truncate:
    """Journal: delete every slot up to and including `upto`."""

    upto: int


@value
class WriteLives:
    """Journal: these are the last lives of this node, each with the position at which it began.

    Count commits from now on.
    """

    lives: tuple[JournalMark, ...]


@value
class WriteHeard:
    """Journal: what this node has heard of the journals of its peers, by node and incarnation."""

    heard: tuple[tuple[tuple[int, int], JournalMark], ...]


@value
class SaveState:
    """Lease state: write what has changed since the last save, with its slot and clock."""


@value
class SaveSome:
    """Lease state: write up to `count` of the changed records. They become valid only with the next `SaveState`."""

    count: int


@value
class ReplaceState:
    """Lease state: replace everything with the state just restored from a snapshot."""
