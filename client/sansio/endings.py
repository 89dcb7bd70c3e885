"""How a lease is given up: by a plain release, by one that leaves a mark, or only after another request."""

from dataclasses import dataclass, field
from typing import Final


class Ending:
    """A plain release. All such leases share `PLAIN`, which nothing may change.

    Attributes:
        is_done: the release says that the work has succeeded, so it must be sent, and no cancellation may overtake it.
        is_postponed: another request is on its way, and nothing that ends the lease may overtake it.
        is_unconfirmed: the service has yet to confirm what is to outlast the lease. See `UnsetMarks`.
    """

    is_done = is_postponed = is_unconfirmed = False
    fingerprint = result = b""

    def hold_back(self) -> None:
        """Note that the lease has been given up while `is_postponed` was set."""


PLAIN: Final = Ending()


@dataclass(eq=False)
class MarkingEnding(Ending):
    """The release turns the lease into a mark with this fingerprint and result, if `is_done` is set by then."""

    fingerprint: bytes = field(default=b"", repr=False)
    result: bytes = field(default=b"", repr=False)
    is_done: bool = False


class PostponedEnding(Ending):
    """The release waits for `Protocol.resume_release`."""

    is_postponed = True
    is_held_back = False

    def hold_back(self) -> None:
        self.is_held_back = True
