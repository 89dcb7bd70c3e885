"""P2: everything that a message claims was on disk before the message was sent."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from lessor.core.effects import Address, Send
from lessor.core.wire.messages import (
    Accept,
    Accepted,
    Chosen,
    Fetched,
    Learn,
    Nack,
    Prepare,
    Promise,
    Vote,
    Watermark,
)

from ..disk import Disk
from .base import Checker

if TYPE_CHECKING:
    from ..node import Node


class Durability(Checker):
    """Compares each message of an acceptor and each ballot of a proposer with the node's own disk."""

    guarantee = "P2"

    def acceptor_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        disk = node.disk
        for send in sends:
            match send.message:
                case Promise(ballot, _, _, votes, _, truncated_upto):
                    durable = all(_is_on_disk(disk, vote) for vote in votes)
                    durable = durable and disk.promised >= ballot and disk.truncated_upto >= truncated_upto
                case Accepted(ballot, _, slot):
                    vote = disk.votes.get(slot)
                    durable = disk.promised >= ballot and (
                        slot <= disk.truncated_upto or (vote is not None and vote.ballot >= ballot)
                    )
                case Learn(vote):
                    durable = _is_on_disk(disk, vote)
                case Chosen(vote):
                    stored = disk.votes.get(vote.slot)
                    durable = (stored is not None and stored.entry == vote.entry) or vote.slot <= disk.truncated_upto
                case Nack(_, _, promised):
                    durable = disk.promised >= promised
                case Fetched(_, votes, _):
                    durable = all(_is_on_disk(disk, vote) for vote in votes)
                case Watermark(ballot, _):
                    durable = disk.promised >= ballot
                case _:
                    durable = True
            if not durable:
                raise self.fail(f"acceptor {node.number} claims what is not on its disk: {send.message}")

    def proposer_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """The node's own acceptor must have promised a ballot before others hear of it: a restart must not reuse it."""
        for send in sends:
            message = send.message
            if type(message) not in (Prepare, Accept) or type(send.to) is not Address or send.to.node == node.number:
                continue
            if node.disk.promised < message.ballot:
                raise self.fail(
                    f"proposer {node.number} uses ballot {message.ballot}, which its own disk does not know"
                )


def _is_on_disk(disk: Disk, vote: Vote) -> bool:
    """Return whether a vote is on the disk, or was replaced or deleted as chosen by the same transaction."""
    stored = disk.votes.get(vote.slot)
    return vote.slot <= disk.truncated_upto or (stored is not None and (stored == vote or stored.ballot > vote.ballot))
