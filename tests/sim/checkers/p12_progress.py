"""P12: a connected majority elects a leader and grants, whatever has happened before."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from .base import Checker

if TYPE_CHECKING:
    from ..node import Node

BOUND_MS: Final = 30_000
"""As in docs/reference/guarantees.md. It covers a former leader's cooldown and elections at their longest backoff."""


class MajorityProgress(Checker):
    """Checks that the healed majority of `majority.py` grants a lease in time."""

    guarantee = "P12"

    def majority_waits(self, for_us: int, healed: Sequence["Node"]) -> None:
        if for_us > BOUND_MS * 1000:
            nodes = "; ".join(
                f"n{node.number} {node.proposer.stage.value} in epoch {node.proposer.epoch}"
                if node.up
                else f"n{node.number} down"
                for node in healed
            )
            raise self.fail(f"a connected majority granted nothing for {for_us // 1000} ms: {nodes}")
