"""Turns a `local:DIR` endpoint into an address and a key: directly for tools, and in the background for the engine."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ....core.errors import LessorError
from ....platforms import native
from ....transport.local.endpoint import find_directory
from ....transport.local.location import Location
from ...clock import now_ms
from ...errors import DirectoryUnusable
lazy from ....transport.local.directory import AbandonedDirectory
lazy from ...runtime.local_node import ensure_node

POLL_MS: Final = 2
"""How often an engine checks whether its lookup has finished."""

RETRY_MS: Final = 1000
"""How long a failure is remembered, so that a busy client does not start one doomed node after another."""

_located: set[Path] = set()
"""A tool that polls one of these directories must not bring it back once it has been deleted."""


def locate(directory: Path, *, may_create: bool = True) -> Location:
    """Find the directory's node, starting it if necessary."""
    try:
        location = ensure_node(directory, may_create=may_create and directory not in _located)
    except LessorError as error:  # as with a refused key, waiting will not help, and the message says what will
        raise DirectoryUnusable(str(error), indefinite=False) from None
    _located.add(directory)
    return location


def to_addresses[K](endpoints: Sequence[str], key: K) -> tuple[Sequence[str], K | str]:
    """Return the address to dial for each endpoint, and the key to use. This blocks while a local node starts."""
    if (directory := find_directory(endpoints)) is None:
        return endpoints, key
    address, credentials, _ = locate(directory)
    return [address] * len(endpoints), credentials.to_line() if credentials else ""


class Lookup:
    """Finds the node on a thread, because the engine must keep reporting expired leases."""

    def __init__(self, directory: Path) -> None:
        _ = ensure_node, AbandonedDirectory  # import them now: a fork during an import on the thread could deadlock
        self.is_abandoned = False
        """Whether the last lookup showed that the node will not come back."""
        self.has_failed = False
        """Whether the last lookup could neither find nor start the node."""
        self.is_pending = False
        self.began_ms = 0
        self._directory = directory
        self._result: Location | str | None = None
        self._retry_at_ms = 0

    def start(self, known: Location | None) -> None:
        if not self.is_pending and now_ms() >= self._retry_at_ms:
            self._result, self.began_ms = None, now_ms()
            try:
                native.start_thread(lambda: self._run(known), "lessor-local")
            except RuntimeError:  # out of threads, or exiting; the next packet tries again
                return
        self.is_pending = True

    def poll(self) -> Location | str | None:
        """Return the node's location, or the reason for a failure, once for each lookup."""
        if not self.is_pending or self._result is None:
            return None
        self.is_pending, self.has_failed = False, isinstance(self._result, str)
        return self._result

    def _run(self, known: Location | None) -> None:
        try:
            self._result = ensure_node(self._directory, known)
        except BaseException as error:  # noqa: BLE001 - reported to the callers that are waiting
            self.is_abandoned = isinstance(error, AbandonedDirectory)
            self._retry_at_ms = now_ms() + RETRY_MS
            self._result = str(error) or repr(error)
