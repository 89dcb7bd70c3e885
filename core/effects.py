"""What a step of a core asks its shell to do: first write, then send. The core itself does neither."""

import enum
from dataclasses import dataclass, field
from typing import Any

from .value import value


class Role(enum.IntEnum):
    """The roles of a node. The number is also the offset of the role's port from the node's base port."""

    GATEWAY = 0
    PROPOSER = 1
    ACCEPTOR = 2
    LEARNER = 3
    FEED = 4
    EXPIRY_TIMER = 5  # local only: it has no port


@value
class Connection:
    """A client's connection to this gateway, by the identity that ZeroMQ gave it.

    `who` is the name of the client's key, "" without keys. `limited`: it may do only what the rule of that name allows.
    `requests_max`: how many requests a second that rule allows, 0 for any number. `address`: where the client is, if it
    has a key. They are a part of the connection, so that a request is never judged without them.
    """

    identity: bytes
    who: str = field(default="", compare=False)
    limited: bool = field(default=False, compare=False)
    requests_max: int = field(default=0, compare=False)
    address: str = field(default="", compare=False)


@value
class Address:
    """One role of one node."""

    node: int
    role: Role


@value
class Direct:
    """One role of whichever node listens at `endpoint`. Unlike an `Address`, it is tried nowhere else."""

    endpoint: str
    role: Role


@value
class Send:
    """Send `message` to the role at `to`. It may be lost, delayed, repeated or overtaken."""

    to: Address | Direct | Connection
    message: Any


@dataclass(slots=True)
class Effects:
    """Writes that must be durable before any of the messages is sent (P2), each in the order of the requests."""

    writes: list[Any] = field(default_factory=list)
    sends: list[Send] = field(default_factory=list)

    def write(self, row: Any) -> None:
        """Request a durable write."""
        self.writes.append(row)

    def send(self, to: Address | Direct | Connection, message: Any) -> None:
        """Request that a message is sent after the writes are durable."""
        self.sends.append(Send(to, message))
