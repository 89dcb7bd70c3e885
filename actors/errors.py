"""Errors about a node as a whole. The base install can import this module, since it does not need Pykka."""

from ..core.errors import LessorError


class NodeHung(LessorError):
    """Part of the node did not respond within its deadline."""

    __module__ = "lessor"


class NodeNotReady(LessorError):
    """An embedded node did not become ready in time, or never will. The message states the reason."""

    __module__ = "lessor"
