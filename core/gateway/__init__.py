"""The client gateway."""

from .gateway import ClientMessage, Gateway, StatusUpdate

__all__ = ["ClientMessage", "Gateway", "StatusUpdate"]
