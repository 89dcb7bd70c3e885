"""Cluster membership, which changes one node at a time through the log.

A change is the last entry that the old members decide, and the new members decide all later slots
(docs/internals/protocol.md, "Members"). Every ballot carries its membership epoch, so votes from one epoch never count
in another.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from .. import endpoints, limits
from ..ballot import NO_BALLOT
from ..errors import BadRequest
from ..wire.codec import encode
from ..wire.entries import Members, NoOp, Voter, is_membership_change
from ..wire.messages import Membership, Vote
from ..wire.requests import ChangeKind, ChangeMember, MemberStatus


def resolve_membership(
    members: Members, configured: tuple[int, ...], node: int, incarnation: int, *, joined: bool
) -> Membership:
    """Return the membership as seen by `node`, whose data directory is identified by `incarnation`.

    `configured` lists the members in its `--cluster`. `joined` means that the node waited at its first start or was
    restored from a backup, so it votes only if the log lists it as a member.
    """
    if not members.voters:
        return Membership(0, configured, is_voter=not joined)
    is_voter = any(is_same_node(voter, node, incarnation, joined=joined) for voter in members.voters)
    return Membership(members.epoch, tuple([voter.node for voter in members.voters]), is_voter, members.voters)


def is_same_node(voter: Voter, node: int, incarnation: int, *, joined: bool) -> bool:
    """Return whether `voter` is this node with this data directory.

    An initial member's incarnation may not have been recorded yet.
    """
    return voter.node == node and (voter.incarnation == incarnation if voter.incarnation else not joined)


def resolve_voters(membership: Membership, configured: Mapping[int, str]) -> tuple[Voter, ...]:
    """Return the members, falling back to `--cluster` for endpoints that are not in the log."""
    voters = membership.voters or tuple([Voter(node, "") for node in membership.nodes])
    return tuple([replace(voter, endpoint=voter.endpoint or configured.get(voter.node, "")) for voter in voters])


def recover_entries(votes: Mapping[int, Vote], from_slot: int) -> tuple[list[bytes], bool]:
    """Return the entries that a new leader re-proposes from `from_slot` on, and whether they end with `Members`.

    `votes` holds the highest-ballot vote for each slot. A leader proposes nothing after `Members` in the same term, so:
    - If a later slot has a vote with a higher ballot, its leader knew that the change was not chosen. It never will be,
      and a no-op takes its place.
    - Otherwise nothing was chosen in later slots, and their votes are dropped.
    """
    last = max(votes, default=from_slot - 1)
    abandoned: dict[int, None] = {}
    highest_later_ballot = NO_BALLOT
    ends_with_change = False
    for slot in sorted(votes, reverse=True):
        vote = votes[slot]
        if is_membership_change(vote.entry):
            if vote.ballot > highest_later_ballot:
                last, ends_with_change = slot, True
            else:
                abandoned[slot] = None
        highest_later_ballot = max(highest_later_ballot, vote.ballot)
    no_op = encode(NoOp())
    slots = range(from_slot, last + 1)
    return [votes[slot].entry if slot in votes and slot not in abandoned else no_op for slot in slots], ends_with_change


def describe_missing_cluster(node: int, voters: Iterable[Voter | MemberStatus]) -> tuple[str, str]:
    """Return the risk to a member that still runs without `--cluster`, and the remedy."""
    members = ",".join(f"{voter.node}={voter.endpoint}" for voter in voters) or "MEMBERS"
    return (
        f"node {node} is not a cluster of its own, but could form one if it lost its data",
        f"restart it with --node-id {node} --cluster {members} --join",
    )


def plan_change(epoch: int, current: tuple[Voter, ...], request: ChangeMember, leader: int) -> Members | None:
    """Return the members after a change, or None if the change is already in effect.

    Raises `BadRequest` if a local check fails. Checks that involve other nodes are in `reconfiguration.py`.
    """
    if request.kind not in list(ChangeKind):
        raise BadRequest(f"unknown membership change kind {request.kind}")
    node, kind = request.node, ChangeKind(request.kind)
    if not node:
        raise BadRequest("a node ID must be at least 1")
    voters = {voter.node: voter for voter in current}
    existing = voters.pop(node, None)
    if _is_in_effect(epoch, current, existing, request):
        return None
    if request.epoch != epoch:
        raise BadRequest("the membership has changed; check `lessor member list` and try again")
    if epoch >= limits.EPOCHS_MAX:
        raise BadRequest(f"the limit of {epoch} membership changes has been reached; restore the cluster from a backup")
    if kind is not ChangeKind.ADD and existing is None:
        raise BadRequest(f"node {node} is not a member; the members are {format_nodes(voters)}")
    is_joining = kind in (ChangeKind.ADD, ChangeKind.REPLACE)
    if is_joining and existing is not None and existing.incarnation == request.incarnation != 0:
        raise BadRequest(
            f"node {node} is already a member with this data directory, at {existing.endpoint}; "
            f"to change its address, run `lessor member update {node} ENDPOINT`"
        )
    if kind is ChangeKind.ADD and existing is not None:
        raise BadRequest(f"node {node} is already a member; replace it if its disk was lost")
    if kind in (ChangeKind.REMOVE, ChangeKind.REPLACE) and node == leader:
        raise BadRequest(f"node {node} is the leader; transfer leadership first (`lessor leader transfer`)")
    if kind is ChangeKind.UPDATE:
        assert existing is not None
        voters[node] = replace(existing, endpoint=request.endpoint.strip())
    elif is_joining:
        endpoint = request.endpoint.strip() or (existing.endpoint if existing is not None else "")
        if not endpoint or not request.incarnation:
            raise BadRequest(f"node {node} cannot join without an endpoint and a data directory created with --join")
        if len(current) == 1 and not current[0].endpoint:
            raise BadRequest(
                f"node {leader} has no address yet; run `lessor member update {leader} ENDPOINT` first, with the "
                f"address at which node {node} can reach it"
            )
        voters[node] = Voter(node, endpoint, request.incarnation, epoch + 1)
    if len(voters) > limits.NODES_MAX:
        raise BadRequest(f"a cluster can have at most {limits.NODES_MAX} members")
    if node in voters:
        # Check only the changed node: the others may have stale addresses, which are corrected one at a time.
        endpoints.parse(voters[node].endpoint)
        for other in current if kind is not ChangeKind.UPDATE else ():
            if other.node != node and endpoints.is_valid(other.endpoint):
                endpoints.check_overlap({node: voters[node].endpoint, other.node: other.endpoint})
    return Members(epoch + 1, tuple([voters[member] for member in sorted(voters)]))


def _is_in_effect(epoch: int, current: tuple[Voter, ...], existing: Voter | None, request: ChangeMember) -> bool:
    if request.kind == ChangeKind.REMOVE:
        # The log keeps no list of former members. But if every change so far added a current member, none was
        # ever removed, so the node ID in the request must be a typo.
        return existing is None and epoch > len({voter.since for voter in current if voter.since})
    if existing is None:
        return False
    if request.kind == ChangeKind.UPDATE:
        return existing.endpoint == request.endpoint.strip() and epoch > 0
    return existing.incarnation == request.incarnation != 0 and request.endpoint.strip() in ("", existing.endpoint)


def format_nodes(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(nodes)))
