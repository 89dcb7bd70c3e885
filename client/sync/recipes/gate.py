# Generated from client/aio/recipes/gate.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A gate: a barrier that stays shut until somebody opens it."""

import time

from ...durations import Duration
from ...errors import NoSuchSemaphore, SemaphoreExists
from ...resources import Name
from ...shared.recipes import Deadline, checked, under
from ..lease_client import LeaseClient


class Gate:
    """Holds everybody up who waits at it, from when one process shuts it until any process opens it.

    It is open at first. It stays as it is when processes end: no lease holds it shut.

    >>> gate = client.gate("migration")
    >>> print(gate.shut(), gate.wait(timeout=0))
    True False
    >>> print(gate.open(), gate.wait())
    True True
    """

    def __init__(self, client: LeaseClient, name: Name) -> None:
        """Make an object for the gate of this name."""
        self._client = client
        self._shut = under(name, "shut")  # a semaphore that exists while the gate is shut: one request changes that
        checked(self._shut, None)

    def __repr__(self) -> str:
        return f"<Gate {'/'.join(self._shut[:-1])!r}>"

    def shut(self) -> bool:
        """Shut the gate; False if it was shut already."""
        try:
            self._client.create_semaphore(self._shut, 1)
        except SemaphoreExists:
            return False
        return True

    def open(self) -> bool:
        """Open the gate for all who wait and all who come later; False if it was open already."""
        try:
            self._client.delete_semaphore(self._shut)
        except NoSuchSemaphore:
            return False
        return True

    def is_shut(self) -> bool:
        """Return whether the gate is shut now."""
        return self._client.about(self._shut).created

    def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until the gate is open; False if that did not happen in time."""
        deadline = Deadline(time.monotonic, timeout)
        since = self._client.revision()
        if not self.is_shut():
            return True
        with self._client.watch(self._shut, since=since) as watch:
            while not deadline.over:
                watch.next(timeout=deadline.left())
                if not self.is_shut():
                    return True
        return False
