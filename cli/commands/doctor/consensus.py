"""Concludes whether the nodes work together."""

from typing import Final

from ....core import limits
from ....core.diagnostics.conditions import FAULT, WARNING, Kind, first_of
from ....core.endpoints import parse
from ....core.wire.requests import Member
from ...output import short
from .model import GOOD, Cluster, Finding, names

SETTLED_US: Final = 10_000_000
"""A node that runs for less than this may not have met its peers yet: it looks for them every five seconds."""


def leader(cluster: Cluster) -> list[Finding]:
    """Say who leads if all members agree. Otherwise a condition says why they do not."""
    answers = cluster.answers
    leaders = {answer.leader for answer in answers.values()}
    if len(leaders) != 1 or 0 in leaders:
        return []
    agree = "" if len(answers) == 1 else f", and {names(answers)} agree"
    return [Finding(GOOD, "leader", f"node {leaders.pop()} leads{agree}")]


def peers(cluster: Cluster) -> list[Finding]:
    settled = {number for number, answer in cluster.answers.items() if answer.counter("uptime_us") >= SETTLED_US}
    found = []
    for number, answer in cluster.answers.items():
        if answer.members and number not in settled:
            ran = short(answer.counter("uptime_us") / 1e6)
            remedy = "run this again in ten seconds; if it restarts again and again, its log says why"
            found.append(Finding(WARNING, "peers", f"node {number} started {ran} ago", remedy, number))
            continue
        for member in answer.members:
            if member.node in settled and member.node != number:
                found += _between(cluster, number, member)
    seen = [number for number, answer in cluster.answers.items() if answer.members]
    if len(seen) > 1 and not found:
        return [Finding(GOOD, "peers", f"{names(seen)} reach each other at all ports")]
    return found


def _between(cluster: Cluster, number: int, member: Member) -> list[Finding]:
    """Say what is wrong with the way from one node to another, if anything is."""
    if member.unreached:
        ports = ", ".join(str(parse(member.endpoint)[1] + role) for role in member.unreached)
        text = f"node {number} cannot connect to node {member.node} at {member.endpoint}, port {ports}"
        remedy = f"open these ports between them, or correct the address in --cluster of node {number}"
        if cluster.answers[number].epoch:  # the log has the addresses now
            remedy = (
                f"open these ports between them, or run `lessor member update {member.node} ENDPOINT` if it has moved"
            )
        return [Finding(FAULT, "peers", text, remedy, number)]
    back = [each for each in cluster.answers[member.node].members if each.node == number]
    if member.heard or (back and back[0].unreached):
        return []
    text = f"node {number} does not hear node {member.node}, though it can connect to it"
    remedy = f"give both the same --cluster and --cluster-name; the log of node {number} says what is wrong"
    return [Finding(FAULT, "peers", text, remedy, number)]


def releases(cluster: Cluster) -> list[Finding]:
    answers = cluster.answers
    found = [
        Finding(
            WARNING,
            "releases",
            f"node {number} runs release {answer.version}, which does not report its peers, disk and clocks",
            "upgrade it",
            number,
        )
        for number, answer in answers.items()
        if not answer.members
    ]
    releases: dict[str, list[int]] = {}
    for number, answer in answers.items():
        releases.setdefault(answer.version, []).append(number)
    if len(releases) > 1:
        runs = "; ".join(f"{names(nodes)}: {release}" for release, nodes in releases.items())
        found.append(Finding(WARNING, "releases", f"the nodes run different releases ({runs})", "finish the upgrade"))
    if found or not answers:
        return found
    (release,) = releases
    versions = " and ".join(map(str, sorted({answer.state_version for answer in answers.values()})))
    return [Finding(GOOD, "releases", f"all run release {release}, with version {versions} of the state")]


def progress(cluster: Cluster) -> list[Finding]:
    newest = max((answer.chosen_upto for answer in cluster.answers.values()), default=0)
    found = []
    for number, answer in cluster.answers.items():
        behind = newest - answer.applied_upto
        if behind > limits.JOURNAL_RETAIN_SLOTS and not first_of(answer.conditions, Kind.CATCHING_UP):
            text = f"node {number} is {behind} log entries behind: it catches up by a snapshot"
            remedy = "wait, and run this again; if it falls further behind, its disk or network is too slow"
            found.append(Finding(WARNING, "progress", text, remedy, number))
    return found
