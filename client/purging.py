"""The requests that erase registers without a lease. There is no I/O here."""

from ..core.wire.commands import ANY_VERSION, PurgeRegisters
from ..core.wire.results import Purged
from .errors import refused
from .holders import Steps


def purge_registers(namespace: str, path: tuple[str, ...], *, below: bool, version: int | None) -> Steps[int]:
    """Erase the register of a path, with `below` also all under it, and return how many there were."""
    expected = ANY_VERSION if version is None else version
    count = after = 0
    while True:
        purged: Purged = refused((yield PurgeRegisters(namespace, path, below, expected, after)))
        count, after = count + purged.count, purged.upto
        if not after:
            return count
