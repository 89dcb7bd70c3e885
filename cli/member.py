"""`lessor member`: lists the members of the cluster, and changes them one at a time."""

import argparse
import time
from typing import Any, Final

from ..client.status import ClusterStatus, ask_status, change_member
from ..core.errors import LessorError
from ..core.wire import versions
from ..core.wire.requests import Change, ChangeMember, StatusAnswer
from . import exit_codes
from .options import add_endpoints, add_group, add_json, add_request_timeout, positive, word
from .output import complain, print_json, table
from .parser import Commands, Parser
from .status import what_is_wrong

SUMMARY: Final = "List the members of the cluster, or change them one at a time, for instance after a disk was lost."
NOTES: Final = """
Grants pause for a moment, as after an election, and no lease is lost. The command returns when every member that
answers knows the change. If it fails, it can be repeated.
"""
EXAMPLES: Final = """
lessor member list
lessor member replace 2                    node 2 was started with --join on an empty directory
lessor member add 4 tcp://10.0.0.4:7411
lessor member remove 4
"""
KINDS: Final = {
    "list": (
        "list the members",
        "List the members, and where clients reach them.",
        "lessor member list\nlessor member list --json",
    ),
    "add": (
        "admit a new node",
        "Admit a new node, which was started with --join on an empty directory.",
        "lessor member add 4 tcp://10.0.0.4:7411",
    ),
    "remove": (
        "let a node go",
        "Let a node go. It can be stopped before or afterwards, and its directory is useless from then on.",
        "lessor member remove 4",
    ),
    "replace": (
        "admit a node in place of one whose disk was lost",
        "Admit a node, started with --join on an empty directory, in place of the one with its number.",
        """
lessor member replace 2                          at the same endpoint
lessor member replace 2 tcp://10.0.0.9:7411      at another one
""",
    ),
}
"""What the help says of each subcommand."""

POLL_S: Final = 0.05
ASK_S: Final = 2.0
"""How long to wait for answers each time that the nodes are asked: one of them may be gone."""


SETTLE_S: Final = 8.0
"""How long to wait until the leader knows which members are there, and which release they run. It notices a node that
has died after some seconds. Until then it could let another one go, and lose the majority."""


CATCH_UP_S: Final = 5.0
"""How long a node that is to be removed may take to catch up. Afterwards nobody would send it what it misses, so it
would never know that it was removed."""


class _Refused(LessorError):
    """The members stay as they are, or the change is not known everywhere yet."""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    group = add_group(commands, "member", help="list, add, remove or replace nodes", summary=SUMMARY, examples=EXAMPLES)
    for kind, (told, summary, examples) in KINDS.items():
        parser = group.add_parser(
            kind,
            help=told,
            summary=summary,
            notes="" if kind == "list" else NOTES,
            examples=examples,
            failure="no node answers" if kind == "list" else "the change is refused, or not known everywhere in time",
        )
        if kind != "list":
            parser.add_argument("node", metavar="N", type=positive, help="the number of the node")
        if kind in ("add", "replace"):
            optional: dict[str, Any] = {} if kind == "add" else {"nargs": "?"}
            parser.add_argument("endpoint", metavar="ENDPOINT", type=word, help="where clients reach it", **optional)
        add_endpoints(parser)
        add_request_timeout(parser, 30.0)
        add_json(parser)
        parser.set_defaults(run=run, parser=parser, kind=kind)


def run(options: argparse.Namespace) -> int:
    """List the members, or change them and wait until all know it."""
    try:
        newest = _newest(options) if options.kind == "list" else _change(options)
    except _Refused as refused:
        complain(f"member {options.kind}", str(refused))
        return exit_codes.FAILED
    if options.json:
        print_json({"epoch": newest.epoch, "members": {str(each.node): each.endpoint for each in newest.members}})
    else:
        print(table(["NODE", "ENDPOINT"], [[each.node, each.endpoint] for each in newest.members], ["NODE"]))
    return exit_codes.OK


def _newest(options: argparse.Namespace) -> StatusAnswer:
    """Return the answer that knows most changes."""
    cluster = ask_status(options.endpoints, options.request_timeout)
    if not cluster.answers:
        raise _Refused(what_is_wrong(cluster))
    return max(cluster.answers, key=lambda answer: answer.epoch)


def _change(options: argparse.Namespace) -> StatusAnswer:
    """Change the members, and return what the leader says afterwards."""
    deadline = time.monotonic() + options.request_timeout
    # A node that misses several changes might know no member any more. So each change waits for the last one.
    before, places = _wait_until_known(options.endpoints, deadline, changing=options.node)
    if before.state_version < versions.MEMBERS_CHANGE:
        raise _Refused("the members have not all run this release at the same time yet: start them all with it first")
    endpoint, joined_as = "", 0
    if options.kind != "remove":
        known = {member.node: member.endpoint for member in before.members}
        endpoint = options.endpoint or known.get(options.node, "")
        joined_as = _joined_as(options.node, endpoint, before)
    elif options.node in places and options.node != before.node:
        _let_it_catch_up(places[options.node], before.applied_upto, min(deadline, time.monotonic() + CATCH_UP_S))
    change = ChangeMember(1, Change[options.kind.upper()], options.node, endpoint, joined_as, before.epoch)
    leader = before
    while leader.epoch == before.epoch:  # the same request again changes nothing twice
        asked = change_member(places[leader.node], change, ASK_S)
        answer = asked.answer
        refusal = asked.rejected or (answer.refusal if answer is not None and answer.leader == answer.node else "")
        if refusal:
            raise _Refused(refusal)
        if answer is not None and answer.leader == answer.node:
            leader = answer
        else:
            leader, places = _wait_until_known([*places.values()], deadline, changing=options.node)
        if time.monotonic() >= deadline:
            raise _Refused(f"the members have not changed after {options.request_timeout:g} s; try again")
        time.sleep(POLL_S)
    return _wait_until_known([*places.values(), *filter(None, [endpoint])], deadline, epoch=before.epoch + 1)[0]


def _let_it_catch_up(endpoint: str, applied_upto: int, deadline: float) -> None:
    while time.monotonic() < deadline:
        answer = ask_status([endpoint], ASK_S).nodes[0].answer
        if answer is None or answer.applied_upto >= applied_upto:
            return
        time.sleep(POLL_S)


def _joined_as(node: int, endpoint: str, leader: StatusAnswer) -> int:
    """Return the incarnation of the directory of a node that waits to be admitted."""
    answer = ask_status([endpoint], ASK_S).nodes[0].answer if endpoint else None
    if answer is None or answer.node != node:
        raise _Refused(f"no node {node} answers{endpoint and f' at {endpoint}'}: start it with --join")
    if not answer.joined_as or (answer.applied_upto and not leader.is_member(node, answer.joined_as)):
        raise _Refused(f"node {node} at {endpoint} was not started with --join on an empty directory")
    return answer.joined_as


def _wait_until_known(
    endpoints: list[str], deadline: float, *, epoch: int = 0, changing: int = 0
) -> tuple[StatusAnswer, dict[int, str]]:
    """Wait until all members that answer know the last change, except the one that is `changing`.

    Return what the leader says, and where each node answers. `epoch` is the least number of changes.
    """
    settled_at = time.monotonic() + SETTLE_S
    while True:
        cluster = _with_others(ask_status(endpoints, ASK_S))
        places = {node.answer.node: node.endpoint for node in reversed(cluster.nodes) if node.answer is not None}
        leader, why = _leader_that_all_know(cluster, epoch, changing)
        if leader is not None and (not why or epoch or time.monotonic() >= settled_at):
            return leader, places
        if time.monotonic() >= deadline:
            raise _Refused(why)
        time.sleep(POLL_S)


def _with_others(cluster: ClusterStatus) -> ClusterStatus:
    """Ask also the members that do not answer at the given endpoints."""
    if not cluster.answers:
        return cluster
    known = {node.endpoint for node in cluster.nodes}
    answering = {answer.node for answer in cluster.answers}
    newest = max(cluster.answers, key=lambda answer: answer.epoch)
    others = [each.endpoint for each in newest.members if each.node not in answering and each.endpoint not in known]
    return ClusterStatus((*cluster.nodes, *ask_status(others, ASK_S).nodes)) if others else cluster


def _leader_that_all_know(cluster: ClusterStatus, epoch: int, changing: int) -> tuple[StatusAnswer | None, str]:
    """Return the leader if the members can change, and what should be waited for."""
    leader = next((answer for answer in cluster.answers if answer.node == answer.leader == cluster.leader), None)
    if leader is None:
        missing = f"node {cluster.leader} leads, and does not answer"
        return None, missing if cluster.leader else what_is_wrong(cluster)
    if leader.epoch < epoch:
        return None, f"node {leader.node} leads, and does not know the change yet"
    members = [
        each for each in cluster.answers if each.node != changing and leader.is_member(each.node, each.joined_as)
    ]
    for each in members:
        if each.epoch != leader.epoch:
            return None, (
                f"node {each.node} does not know the last change of the members yet: wait until it has caught up, "
                "or stop it"
            )
        _compare_addresses(leader, each)
    if leader.state_version < versions.MEMBERS_CHANGE:
        if _run_one_release(cluster, leader):
            return None, f"node {leader.node} leads, and has not heard yet which releases the members run"
        return leader, "a member runs an older release"
    heard = {member.node for member in leader.members if member.heard and member.node != changing}
    unclear = heard ^ {each.node for each in members}
    return leader, f"only one of node {leader.node}, which leads, and this command hears {unclear}" if unclear else ""


def _compare_addresses(leader: StatusAnswer, other: StatusAnswer) -> None:
    """Refuse a change while the nodes disagree about addresses: it would make those of the leader final for all."""
    theirs = {member.node: member.endpoint for member in other.members}
    for member in leader.members:
        if theirs.get(member.node, member.endpoint) != member.endpoint:
            raise _Refused(
                f"node {member.node} is at {member.endpoint} by the --cluster of node {leader.node}, and at "
                f"{theirs[member.node]} by that of node {other.node}: restart the one that is wrong"
            )


def _run_one_release(cluster: ClusterStatus, leader: StatusAnswer) -> bool:
    releases = [each.version for each in cluster.answers if leader.is_member(each.node, each.joined_as)]
    return len(releases) == len(leader.members) and set(releases) == {leader.version}
