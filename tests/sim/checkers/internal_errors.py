"""A node with a healthy disk never crashes: its assertions hold under any network and client behaviour."""

from lessor.core.effects import Role

from ..node import Node
from .base import Checker


class NoInternalErrors(Checker):
    """Treats any exception in a core as a bug, even if the node stops safely."""

    guarantee = "stops"

    def role_failed(self, node: Node, role: Role, error: Exception) -> None:
        detail = f"the {role.name.lower()} of node {node.number} raised {type(error).__name__}: {error}"
        raise self.fail(detail) from error
