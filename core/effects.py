"""The output of a core's step: writes and sends. The core performs no I/O; its actor writes first, then sends."""

import enum
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from .value import value

M_contra = TypeVar("M_contra", contravariant=True)


class Role(enum.IntEnum):
    """The roles of a node. Each value is also the offset of the role's port from the node's base port."""

    GATEWAY = 0
    PROPOSER = 1
    ACCEPTOR = 2
    LEARNER = 3
    FEED = 4
    EXPIRY_TIMER = 5  # local only: it has no port


@value
class ClientConnection:
    """A client's connection to this gateway, identified by its ZeroMQ identity.

    The other fields are kept with the identity so that no request is ever authorized without them.
    """

    identity: bytes
    key_name: str = field(default="", compare=False)  # "" if keys are not in use
    restricted: bool = field(default=False, compare=False)  # restricted by the key's access rule
    requests_max: int = field(default=0, compare=False)  # per second; 0 means unlimited
    address: str = field(default="", compare=False)  # the client's network address, if it has a key


@value
class Address(Generic[M_contra]):  # noqa: UP046 - no member shows the variance
    """A role on a given node. The type parameter is what the role accepts: see `core/wire/routing.py`."""

    node: int
    role: Role


@value
class DirectAddress:
    """A role on whichever node is listening at `endpoint`. Unlike with an `Address`, no other endpoint is tried."""

    endpoint: str
    role: Role


@value
class Send:
    """An outgoing message. It may be lost, delayed, duplicated or reordered."""

    to: Address[Any] | DirectAddress | ClientConnection
    message: object


@dataclass(slots=True, init=False)
class Effects:
    """Ordered writes and sends. All writes must be durable before any message is sent (P2)."""

    writes: list[Any]
    sends: list[Send]

    def __init__(self, writes: list[Any] | None = None, sends: list[Send] | None = None) -> None:
        self.writes = writes or []  # every step creates one, and `default_factory` is much slower
        self.sends = sends or []

    def write(self, row: Any) -> None:
        self.writes.append(row)

    def send[M](self, to: Address[M] | DirectAddress | ClientConnection, message: M) -> None:
        self.sends.append(Send(to, message))
