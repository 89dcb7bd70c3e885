"""What a replica is given by the process in which it runs."""

import typing
from collections.abc import Callable
from dataclasses import dataclass

from ....core.errors import LessorError
from ....core.value import value
from ....core.wire.commands import FOREVER, Claim
from ....core.wire.resources import Mode, Resource
from ...errors import Unavailable
from ..records import LeaseRecord
from .formats import Key, Paths, ReplicaId


@value
class Terms:
    """The arguments of `spread`, and who has called it."""

    namespace: str
    holder: str
    replica: ReplicaId
    paths: Paths
    capacity: int
    ttl_ms: int  # 0 ties the leases to the session
    settle_ms: int
    overdue_ms: int = 0  # 0 expects no reports of progress

    def make_claim(self, path: tuple[str, ...], data: bytes = b"", mode: Mode = Mode.WRITE) -> Claim:
        return Claim(self.namespace, (Resource(path, mode),), self.holder, data, self.ttl_ms, FOREVER, detached=False)


@value
class Item:
    """A shard in this replica's list. `name` is what the caller listed, and `path` is the name in segments."""

    name: object
    path: tuple[str, ...]


@dataclass(slots=True, eq=False)
class Run:
    """One call of a shard's handler."""

    key: Key
    item: Item
    lease: LeaseRecord


@value
class Failure:
    """How a handler, or the list's function, has failed. It omits the exception's message, which may be secret."""

    error: str  # the exception's class, or "" if the handler returned
    is_outage: bool = False  # a lock service was unavailable, though perhaps not the spread's own

    @classmethod
    def from_error(cls, error: BaseException | None) -> Failure:
        return cls("" if error is None else type(error).__name__, is_outage=isinstance(error, Unavailable))


class Host(typing.Protocol):
    """The replica calls these methods in the client's engine, so they must not block, raise or call it back."""

    def subscribe(self, lease: LeaseRecord, hook: Callable[[LeaseRecord], None]) -> None:
        """Call `hook` on every change of the lease's state."""

    def start_handler(self, run: Run) -> None:
        """Start the handler, and call `Replica.on_handler_ended` once it has ended or has failed to start."""

    def stop_handler(self, run: Run) -> None:
        """Tell the handler to stop."""

    def watch_members(self, *, is_wanted: bool) -> None:
        """Begin or cease to call `Replica.on_members_changed`."""

    def warn(self, message: str) -> None:
        """Log a warning."""

    def finish(self, error: LessorError | None) -> None:
        """Report that the replica has left, and why if it was not asked to. No handler is running."""
