"""Explains problems with the members' addresses, including those that `core/members/relocation.py` withholds."""

from collections.abc import Iterable, Iterator, Mapping

from ..ballot import quorum
from ..members.membership import describe_missing_cluster
from ..wire.requests import Condition, StatusResponse
from .conditions import ConditionKind


def diagnose_addresses(
    status: StatusResponse, configured: Mapping[int, str], withheld: Mapping[int, str]
) -> Iterator[Condition]:
    """Compare a node's `--cluster` with the stored addresses. Its status lists none of the withheld ones."""
    node = status.node
    stored = {member.node: withheld.get(member.node, member.endpoint) for member in status.members}
    if configured.get(node) == "" and len(status.members) > 1:
        yield ConditionKind.ADDRESS_MISMATCH.create(node, *describe_missing_cluster(node, status.members))
    if _is_cut_off(status, withheld):
        members = ",".join(f"{member}={address}" for member, address in stored.items())
        yield ConditionKind.ADDRESS_MISMATCH.create(
            0,
            f"node {node} avoids the stored addresses, because its --cluster differs from them for every member",
            "if the nodes have moved or are copies, start a majority at the addresses in --cluster. Only if these very "
            f"nodes are still at the stored addresses, restart them with --cluster {members} "
            "(behind NAT, also with --bind)",
        )
    for member in status.members:
        address = configured.get(member.node) or member.endpoint
        if address == stored[member.node]:
            continue
        cause = f"the cluster has stored {stored[member.node]} for node {member.node}, but node {node}'s --cluster "
        cause += f"says {address}" if address else "does not list it"
        if member.node in withheld:
            cause += f"; node {node} avoids the stored address, in case it is a copy of a machine that is still in use"
            cause += ", whose locks it would grant a second time"
        remedy = "correct --cluster"
        remedy += f", or run `lessor member update {member.node} {address}` if the node listens there" * bool(address)
        yield ConditionKind.ADDRESS_MISMATCH.create(node, cause, remedy)


def _is_cut_off(status: StatusResponse, withheld: Mapping[int, str]) -> bool:
    """Return whether a node is out of touch with a majority, and might not be if it dialed the withheld addresses."""
    peers = [member for member in status.members if member.node != status.node]
    missing = {member.node for member in peers if not member.heard or member.unreached}
    has_majority = len(status.members) - len(missing) >= quorum(len(status.members) or 1)
    return not (status.leader or has_majority or missing.isdisjoint(withheld))


def is_cut_off_report(condition: Condition) -> bool:
    """Return whether a node says that withheld addresses cut it off. No other mismatch is about the whole cluster."""
    return condition.name == ConditionKind.ADDRESS_MISMATCH and not condition.node


def explain_by_addresses(availability: Iterable[Condition], reported: Iterable[Condition]) -> list[Condition]:
    """Give an outage the cause and the remedy of a node that is cut off, since no election or restart would end it."""
    report = next(filter(is_cut_off_report, reported), None)
    return [
        ConditionKind(condition.name).create(
            0, f"{condition.cause}: {report.cause}", f"{report.remedy}. Otherwise, {condition.remedy}"
        )
        if report and condition.name in (ConditionKind.NO_MAJORITY, ConditionKind.NO_LEADER)
        else condition
        for condition in availability
    ]
