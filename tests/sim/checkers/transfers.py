"""A transfer over a slow link moves little more than its size, and costs nobody a lease."""

from typing import Final

from .base import Checker

OVERHEAD_MAX: Final = 1.3


class TransferCost(Checker):
    """Checks the transfers of `transfer.py`."""

    guarantee = "paced"

    def transferred(self, description: str, sent_bytes: int, size: int, lost_leases: int) -> None:
        if sent_bytes > OVERHEAD_MAX * size:
            raise self.fail(f"{sent_bytes} bytes were sent for {description} of {size} bytes")
        if lost_leases:
            raise self.fail(f"a lease was lost while the link carried {description}")
