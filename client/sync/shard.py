"""What a handler of the blocking `spread` is given."""

from typing import Any

from ..durations import Duration, to_milliseconds
from ..shared.spread.spread_host import BaseShard
from .lease import Lease


class Shard[N = Any](BaseShard[N]):
    """A shard that this process is running. Each call of a handler gets a new one.

    `Shard[str]` is a shard whose name is a string. In a bare `Shard`, the name's type is `Any`.
    """

    __module__ = "lessor"

    @property
    def lease(self) -> Lease:
        """The shard's lease, with its fencing token and its register. It is released after the handler has ended.

        Do not erase the register when the handler stops, because it also stops when its shard merely moves.
        """
        lease: Lease = self._lease
        return lease

    def sleep(self, seconds: Duration | None = None) -> None:
        """Wait for this long, or until the handler must stop if that is sooner. With None, wait only for that."""
        self._stop.wait(None if seconds is None else to_milliseconds(seconds, "the time to sleep") / 1000)
