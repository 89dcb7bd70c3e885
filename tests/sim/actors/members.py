"""Watches whose packets a production node reads, while members change."""

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Role
from lessor.core.paxos.admission import Verdict
from lessor.core.wire.messages import Compare
from lessor.transport.headers import Header
from lessor.transport.packets import Sender

if TYPE_CHECKING:
    from .world import ShellNode


@dataclass(slots=True)
class Packet:
    """A packet from another node, and what its receiver did with it."""

    sender: "ShellNode"
    verdict: Verdict = Verdict.MEMBER
    over: bool = False  # from an ended life of its sender

    def skips(self, message: Any) -> bool:
        """Return whether this message of the packet was not given to the core."""
        return not self.verdict.allows(message) or (self.over and type(message) is not Compare)


class Reading:
    """A node must take exactly those for members that are, as far as it knows."""

    def __init__(self, node: "ShellNode") -> None:
        """Start with the node."""
        self.node = node
        self.arrived: dict[Role, deque[Packet]] = {}

    def expect(self, role: Role, sender: "ShellNode") -> Packet:
        """Note a packet that a role will read after those that arrived before."""
        packet = Packet(sender)
        self.arrived.setdefault(role, deque()).append(packet)
        return packet

    def watch(self, role: Role, links: Any) -> None:
        """Watch how the links of a role judge the sender of each packet."""
        decide, node = links._judge, self.node

        def judge(sender: Sender, header: Header, *more: Any) -> Verdict:
            packet = self.arrived[role].popleft()
            packet.verdict = decide(sender, header, *more)
            taken = packet.verdict is Verdict.MEMBER
            packet.over = taken and links.headers.is_over((sender.node, sender.incarnation), header.journal.life)
            law, known = node.world.law, links.admission.membership
            is_member = packet.sender in node.world.member_changes.epochs[known.epoch]
            # a node that joins hides its incarnation until it is called
            if law is not None and known.votes and sender.incarnation and taken != is_member:
                what = f"takes node {sender.node} for a member" if taken else f"refuses node {sender.node}"
                raise law.fail(f"the {role.name.lower()} of node {node.number} {what} in epoch {known.epoch}")
            return packet.verdict

        links._judge = judge
