"""`lessor member`: lists the members of the cluster, and changes them one at a time."""

import argparse
import time
from typing import Any, Final

from ...client.status import ClusterStatus, ask_status, change_member
from ...core.endpoints import parse
from ...core.errors import BadRequest, LessorError
from ...core.wire.requests import Change, ChangeMember, StatusAnswer
from .. import exit_codes
from ..options import add_endpoints, add_group, add_json, add_request_timeout, positive
from ..output import complain, print_json, table
from ..parser import Commands, Parser
from ..polling import ASK_S, POLL_S, Progress, ask_members
from .status import two_clusters, what_is_wrong, without_vote

SUMMARY: Final = "List the members of the cluster, or change them one at a time, for instance after a disk was lost."
NOTES: Final = """
Nothing is changed until the node has caught up, and it and the other members reach each other at the addresses that
will be stored. Then grants pause for a moment, as after an election, and no lease is lost. The command returns when
every member that answers knows the change. It can always be repeated, and exits with 0 if the change was made before.
"""
EXAMPLES: Final = """
lessor member list
lessor member replace 2                    node 2 was started with --join on an empty directory
lessor member add 4 tcp://10.0.0.4:7411
lessor member update 3 tcp://10.0.1.3:7411   node 3 has moved, with its directory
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
    "update": (
        "store a new address of a member",
        "Store the address to which a member has moved with its directory. Start it there first.",
        "lessor member update 3 tcp://10.0.1.3:7411",
    ),
}
"""What the help says of each subcommand."""

ALREADY: Final = {
    "add": "is a member already",
    "remove": "is not a member",
    "replace": "is a member with this data directory already",
    "update": "has this address already",
}


class _Refused(LessorError):
    """The members stay as they are, or the change is not known everywhere yet."""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    group = add_group(
        commands, "member", help="list, add, remove, replace or move nodes", summary=SUMMARY, examples=EXAMPLES
    )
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
        if kind in ("add", "replace", "update"):
            optional: dict[str, Any] = {"nargs": "?"} if kind == "replace" else {}
            where = "where the other nodes and clients reach it"
            parser.add_argument("endpoint", metavar="ENDPOINT", type=_endpoint, help=where, **optional)
        add_endpoints(parser)
        add_request_timeout(parser, 30.0)
        add_json(parser)
        parser.set_defaults(run=run, parser=parser, kind=kind)


def _endpoint(text: str) -> str:
    try:
        parse(text)
    except BadRequest as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text.strip()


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
    """Change the members, and return what the leader says afterwards. The leader checks whether that is safe."""
    deadline, progress = time.monotonic() + options.request_timeout, Progress(f"member {options.kind}")
    leader, at = _leader(options.endpoints, deadline, changing=options.node)
    request, first_epoch = _request(options, leader), leader.epoch
    endpoints = [*dict.fromkeys([*options.endpoints, at, *filter(None, [request.endpoint])])]
    while True:  # the same request again changes nothing twice
        asked = change_member(at, request, ASK_S)
        answer = asked.answer
        if asked.rejected:
            raise _Refused(asked.rejected)
        if answer is None or answer.leader != answer.node:
            leader, at = _leader(endpoints, deadline, changing=options.node)
        elif answer.refusal:
            raise _Refused(answer.refusal)
        elif _is_done(request, answer):
            break
        else:
            leader = answer
        waits_for = leader.progress or "the members have not changed"
        if time.monotonic() >= deadline:
            raise _Refused(
                f"after {options.request_timeout:g} s, {waits_for}. The change may still follow: run this again"
            )
        progress.show(waits_for)
        time.sleep(POLL_S)
    if answer.epoch == first_epoch:
        complain(f"member {options.kind}", f"nothing to do: node {options.node} {ALREADY[options.kind]}")
        for line in without_vote(ask_members(endpoints)):  # another change may have been meant
            complain(f"member {options.kind}", line)
    return _leader(endpoints, deadline, epoch=answer.epoch)[0]


def _request(options: argparse.Namespace, leader: StatusAnswer) -> ChangeMember:
    kind, node = Change[options.kind.upper()], options.node
    endpoint, incarnation = "", 0
    if kind is not Change.REMOVE:
        endpoint = options.endpoint or next((each.endpoint for each in leader.members if each.node == node), "")
    if kind is Change.ADD:  # a node that was added before need not be running
        incarnation = next(
            (each.joined_as for each in leader.members if (each.node, each.endpoint) == (node, endpoint)), 0
        )
    is_member = any(each.node == node for each in leader.members)  # otherwise the leader says that it is none
    if not incarnation and (kind is Change.ADD or (kind is Change.REPLACE and is_member)):
        incarnation = _new_node(node, endpoint, leader).joined_as
    return ChangeMember(1, kind, node, endpoint, incarnation, leader.epoch)


def _new_node(node: int, endpoint: str, leader: StatusAnswer) -> StatusAnswer:
    """Return the status of a node that waits to be admitted."""
    answer = ask_status([endpoint], ASK_S).nodes[0].answer if endpoint else None
    if answer is None or answer.node != node:
        remedy = (
            ": start it with --join" if answer is None else f", but node {answer.node} does: correct one of the two"
        )
        raise _Refused(f"no node {node} answers at {endpoint}{remedy}")
    if not answer.joined_as or answer.identity not in (0, leader.identity):
        raise _Refused(f"node {node} at {endpoint} was not started with --join on an empty directory")
    return answer


def _is_done(request: ChangeMember, leader: StatusAnswer) -> bool:
    member = next((each for each in leader.members if each.node == request.node), None)
    if request.kind == Change.REMOVE or member is None:
        return request.kind == Change.REMOVE and member is None
    return bool(leader.epoch) and member.endpoint == request.endpoint and request.incarnation in (0, member.joined_as)


def _leader(endpoints: list[str], deadline: float, *, epoch: int = 0, changing: int = 0) -> tuple[StatusAnswer, str]:
    """Wait until all members that answer know the last change, except the one that is `changing`.

    Return what the leader says, and where it answers. `epoch` is the least number of changes.
    """
    while True:
        cluster = ask_members(endpoints)
        if not epoch and (conflict := two_clusters(cluster)):
            raise _Refused(conflict)
        found = next(
            (
                node
                for node in cluster.nodes
                if node.answer and node.answer.node == node.answer.leader == cluster.leader
            ),
            None,
        )
        if found is None or found.answer is None:
            reason = f"node {cluster.leader} leads, and does not answer" if cluster.leader else what_is_wrong(cluster)
        elif not (reason := _behind(cluster, found.answer, epoch, changing)):
            return found.answer, found.endpoint
        if time.monotonic() >= deadline:
            raise _Refused(reason)
        time.sleep(POLL_S)


def _behind(cluster: ClusterStatus, leader: StatusAnswer, epoch: int, changing: int) -> str:
    """Return which member does not know the last change yet, "" if all do."""
    if leader.epoch < epoch:
        return f"node {leader.node} leads, and does not know the change yet"
    for each in cluster.answers:
        if each.node != changing and leader.includes(each) and each.epoch != leader.epoch:
            return (
                f"node {each.node} does not know the last change of the members yet: wait until it has caught up, "
                "or stop it"
            )
    return ""
