"""What `lessor doctor` saw of a cluster, and what a finding is."""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from ....client.status import NodeStatus
from ....core.diagnostics.conditions import FAULT, WARNING
from ....core.diagnostics.diagnosis import diagnose_cluster, members_among, newest_of
from ....core.wire.requests import Condition, StatusAnswer

GOOD: Final = "good"
LEVELS: Final = (FAULT, WARNING, GOOD)


@dataclass(frozen=True, slots=True)
class Seen:
    """What was seen from this machine."""

    given: tuple[str, ...]
    """The endpoints that the user gave."""
    nodes: tuple[NodeStatus, ...]
    """The latest answers: of these endpoints, and of members that were only found through them."""
    earlier: tuple[NodeStatus, ...] = ()
    """Answers from a moment before, for the rates of the clocks."""
    unresolved: tuple[str, ...] = ()
    """Hosts that have no address."""
    feeds: tuple[str, ...] = ()
    """The endpoints whose feed could be reached."""
    wall_ns: int = 0
    """How far this machine's wall clock is ahead of `awake_ns`."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of the report: what is so and why, and how to mend it."""

    level: str
    check: str
    text: str
    remedy: str = ""
    node: int = 0
    endpoint: str = ""
    condition: str = ""
    """Its name in docs/conditions.md, unless it can be seen only from this machine."""


class Cluster:
    """The nodes that belong together, and what they say."""

    def __init__(self, seen: Seen) -> None:
        """Take the largest group that shows one identity; the first of several."""
        self.seen = seen
        groups: dict[str | int, list[NodeStatus]] = {}
        answered = [(node, node.answer) for node in dict.fromkeys(seen.nodes) if node.answer is not None]
        identity_of: dict[str, str | int] = {
            answer.cluster: answer.identity for _, answer in answered if answer.identity
        }
        for node, answer in answered:
            # without an identity it is of the first release, or has not caught up yet: the cluster's name must do
            key = answer.identity or identity_of.get(answer.cluster, answer.cluster)
            groups.setdefault(key, []).append(node)
        self.answered = max(groups.values(), key=len, default=[])
        """The nodes of the cluster."""
        self.strangers = [node for node, _ in answered if node not in self.answered]
        """Nodes of other clusters."""

    @cached_property
    def answers(self) -> dict[int, StatusAnswer]:
        """The answer of each member, by its number. A node without a vote can have the same number as one."""
        answers = [node.answer for node in self.answered if node.answer is not None]
        return {answer.node: answer for answer in members_among(answers)}

    @cached_property
    def conditions(self) -> tuple[Condition, ...]:
        """The conditions of the cluster and its nodes; none if no node answers."""
        responses = {node.endpoint: node.answer for node in self.seen.nodes if node not in self.strangers}
        return diagnose_cluster(responses) if self.answered else ()

    @cached_property
    def members(self) -> dict[int, str]:
        """The address of each member; none if only nodes of the first release answer."""
        answers = [node.answer for node in self.answered if node.answer is not None]
        return {member.node: member.endpoint for member in newest_of(answers).members} if answers else {}

    @cached_property
    def silent(self) -> list[int]:
        """The members that gave no answer."""
        return [node for node in self.members if node not in self.answers]

    def number_at(self, endpoint: str) -> int:
        """Return which member has this address, 0 if none."""
        return next((node for node, place in self.members.items() if place == endpoint), 0)

    def heard_by(self, node: int) -> list[int]:
        """Return the other nodes that have heard this one lately."""
        return [
            number
            for number, answer in self.answers.items()
            if number != node and any(member.node == node and member.heard for member in answer.members)
        ]


def names(nodes: Iterable[int]) -> str:
    """Return nodes as a sentence names them.

    >>> names([1]), names([1, 2, 3])
    ('node 1', 'nodes 1, 2 and 3')
    """
    *others, last = map(str, nodes)
    return f"nodes {', '.join(others)} and {last}" if others else f"node {last}"
