"""Checks which peers a production node accepts packets from during membership changes."""

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Role
from lessor.core.members.peer_policy import SenderKind
from lessor.core.wire.messages import PositionQuery
from lessor.transport.headers import Header
from lessor.transport.packets import Sender

if TYPE_CHECKING:
    from .world import ShellNode


@dataclass(slots=True)
class Packet:
    """A packet from another node, and what its receiver did with it."""

    sender: "ShellNode"
    verdict: SenderKind = SenderKind.MEMBER
    stale: bool = False  # from an earlier boot of its sender

    def skips(self, message: Any) -> bool:
        """Return whether this message of the packet was not given to the core."""
        return not self.verdict.allows(message) or (self.stale and type(message) is not PositionQuery)


class PeerPolicyMonitor:
    """Checks that a node accepts a sender if and only if it is a member in the epoch that the node knows."""

    def __init__(self, node: "ShellNode") -> None:
        self.node = node
        self.arrived: dict[Role, deque[Packet]] = {}

    def expect(self, role: Role, sender: "ShellNode") -> Packet:
        """Record a packet that is queued for a role."""
        packet = Packet(sender)
        self.arrived.setdefault(role, deque()).append(packet)
        return packet

    def watch(self, role: Role, links: Any) -> None:
        """Intercept the peer policy's verdict for each packet that a role reads."""
        decide, node = links._classify_sender, self.node

        def judge(sender: Sender, header: Header) -> SenderKind:
            packet = self.arrived[role].popleft()
            packet.verdict = decide(sender, header)
            accepted = packet.verdict is SenderKind.MEMBER
            packet.stale = accepted and links.peer_state.is_stale(
                (sender.node, sender.incarnation), header.journal.boot
            )
            contract, membership = node.world.contract, links.policy.membership
            is_member = packet.sender in node.world.member_changes.epochs[membership.epoch]
            if contract is not None and membership.is_voter and accepted != is_member:
                action = f"takes node {sender.node} for a member" if accepted else f"refuses node {sender.node}"
                raise contract.fail(
                    f"the {role.name.lower()} of node {node.number} {action} in epoch {membership.epoch}"
                )
            return packet.verdict

        links._classify_sender = judge
