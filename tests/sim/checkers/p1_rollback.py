"""P1: a node whose disk was rolled back does not vote while a peer has seen a later journal position."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from lessor.core.effects import Send
from lessor.core.wire.messages import Accepted, Promise

from .base import Checker

if TYPE_CHECKING:
    from ..node import Node


class RollbackSafety(Checker):
    """The node has lost promises and votes, so a majority with it may not know what was chosen."""

    guarantee = "P1"

    def acceptor_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        older = self.world.disk_rollback
        if older.must_not_vote and node is older.node:
            for send in sends:
                if isinstance(send.message, Promise | Accepted):
                    raise self.fail(f"node {node.number} votes with an older copy of its disk: {send.message}")
