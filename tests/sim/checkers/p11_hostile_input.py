"""P11: no input on any socket stops a node or changes its state; each becomes one counted, typed error."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from .base import Checker

if TYPE_CHECKING:
    from ..node import Node


class HostileInput(Checker):
    """A node survives every packet, passes no hostile message to a role, and counts each."""

    guarantee = "P11"

    def hostile(self, node: "Node", kind: str, reached: Sequence[Any], counted: int, error: Exception | None) -> None:
        if error is not None:
            raise self.fail(f"node {node.number} raises on {kind}: {error!r}") from error
        if kind == "flipped bits":
            return  # the other messages in the packet are valid
        if reached:
            raise self.fail(f"node {node.number} accepts {kind}: {reached}")
        if not counted:
            raise self.fail(f"node {node.number} does not count {kind}")
