"""Keeps a file locked for a client, so that its death frees its locks."""

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path

from ...core.wire.commands import derive_proof
from ...transport.local.location import Location
from ...transport.local.session_directory import SessionDirectory
from ...transport.local.session_files import FOLDER, SessionFile, close_inherited_files, create_local_file
from ..runtime.engine_log import log_from_engine
from ..runtime.process import register_fork_hook
from ..sansio.cluster_checks import ClusterChecks
from ..sansio.deaths import DeathReporter
from ..sansio.protocol import Protocol
from ..sansio.session import Session
from ..warnings import is_first_warning
from .death_scanner import DeathScanner

log = logging.getLogger(__name__)

register_fork_hook(close_inherited_files)


class Presence(ABC):
    """Used only where the protocol runs."""

    def __init__(self, protocol: Protocol) -> None:
        self._protocol = protocol
        self._file: SessionFile | None = None

    @abstractmethod
    def update(self) -> None:
        """Follow the protocol. This runs before each batch of requests is sent."""

    def close(self) -> None:
        if self._file is not None and self._protocol.is_close_unconfirmed:
            self._file.close()  # the leases have been given up, and this tells whoever scans next
            self._file = None
        self._remove()

    def _remove(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            file.remove()


class LocalPresence(Presence):
    """On a local directory, each session has a file, and the node looks for those of dead clients."""

    def __init__(self, directory: Path, protocol: Protocol) -> None:
        super().__init__(protocol)
        self._folder = directory / FOLDER
        self._session: Session | None = None
        self._node: Location | None = None

    def update(self) -> None:
        """Follow the protocol's session. If its file cannot be made, the TTL applies until the next node is found."""
        protocol = self._protocol
        session = protocol.session if protocol.ends_with_process else None
        if session is self._session and (self._file is not None or protocol.local_node is self._node):
            return
        if self._file is not None and not protocol.ends_with_process:
            self._file.withdraw()
        else:
            self._remove()
        self._session, self._node = session, protocol.local_node
        if session is not None:
            attachment = session.number, session.ticket.attach, derive_proof(session.ticket.key)
            try:
                self._file = create_local_file(self._folder, attachment)
            except FileNotFoundError:
                pass  # a node of release 0.5.0 has no such folder
            except OSError as error:
                if is_first_warning("local_session_file", str(self._folder), error.strerror):
                    text = "cannot create a file in %s (%s), so if this process dies, its locks last until they expire"
                    log_from_engine(log, logging.WARNING, text, self._folder, error.strerror)


class SharedPresence(Presence):
    """In a session directory, one file covers all of a client's sessions, and the clients watch each other."""

    def __init__(self, directory: Path, protocol: Protocol, wake: Callable[[], object]) -> None:
        super().__init__(protocol)
        self._directory = directory
        self._wake = wake
        self._reporter = DeathReporter(protocol)
        self._checks = ClusterChecks(protocol)
        self._scanner: DeathScanner | None = None
        self._cluster = 0
        self._has_started = False

    def update(self) -> None:
        protocol, cluster = self._protocol, self._reporter.cluster
        if self._file is not None and not protocol.ends_with_process and self._reporter.unbind():
            self._file.withdraw()
        if protocol.closed:
            return
        self._checks.update()
        if not cluster:
            if protocol.session is not None:
                self._warn("not every node is newer than 0.9.0; see `lessor status`")
            return
        if self._scanner is None or cluster != self._cluster:
            self.close()  # the leases of a replaced cluster are lost, but work may still be running under them
            key = protocol.credentials.public if protocol.credentials else b""
            self._scanner = DeathScanner(SessionDirectory(self._directory, cluster, key), self._wake)
            self._cluster, self._has_started = cluster, False
        if self._scanner.found:
            self._report(self._scanner, self._scanner.found.pop())
        elif not self._has_started and self._reporter.is_scan_overdue:
            self._warn("it has not responded yet")
        elif self._scanner.is_file_gone and protocol.ends_with_process:
            self._warn("this client's file has been deleted")

    def close(self) -> None:
        if self._scanner is not None:
            self._scanner.stop()
        super().close()

    def _report(self, scanner: DeathScanner, dead: list[bytes]) -> None:
        if self._has_started:
            self._reporter.report(dead, on_done=scanner.on_reported)
            return
        self._has_started, self._file = True, scanner.take_file()
        if scanner.problem:
            self._warn(scanner.problem)
        self._reporter.start(scanner.secret if self._file else None, dead, on_done=scanner.on_reported)

    def _warn(self, problem: str) -> None:
        if is_first_warning("session_dir", str(self._directory), problem):  # there may be a client for every request
            text = "cannot use the session directory %s (%s), so if this process dies, its locks last until they expire"
            log_from_engine(log, logging.WARNING, text, self._directory, problem)


def create_presence(local_directory: Path | None, protocol: Protocol, wake: Callable[[], object]) -> Presence:
    if local_directory is not None:
        return LocalPresence(local_directory, protocol)
    return SharedPresence(Path(protocol.session_dir), protocol, wake)
