"""Keeps a file locked for the session of a client on a local directory, so that its death frees its locks."""

import logging
from pathlib import Path

from ...core.wire.commands import derive_proof
from ...transport.local.location import Location
from ...transport.local.session_files import FOLDER, SessionFile, close_inherited_files
from ..runtime.engine_log import log_from_engine
from ..runtime.process import register_fork_hook
from ..sansio.protocol import Protocol
from ..sansio.session import Session

log = logging.getLogger(__name__)

register_fork_hook(close_inherited_files)


class Presence:
    """Used only where the protocol runs."""

    def __init__(self, directory: Path, protocol: Protocol) -> None:
        self._folder = directory / FOLDER
        self._protocol = protocol
        self._file: SessionFile | None = None
        self._session: Session | None = None
        self._node: Location | None = None

    def update(self) -> None:
        """Follow the protocol's session. If its file cannot be made, the TTL applies until the next node is found."""
        protocol = self._protocol
        session = protocol.session if protocol.ends_with_process else None
        if session is self._session and (self._file is not None or protocol.local_node is self._node):
            return
        self._remove()
        self._session, self._node = session, protocol.local_node
        if session is not None:
            attachment = session.number, session.ticket.attach, derive_proof(session.ticket.key)
            try:
                self._file = SessionFile(self._folder, attachment)
            except FileNotFoundError:
                pass  # a node of release 0.5.0 has no such folder
            except OSError as error:
                text = "cannot create a file in %s (%s), so if this process dies, its locks last until they expire"
                log_from_engine(log, logging.WARNING, text, self._folder, error.strerror)

    def close(self) -> None:
        if self._file is not None and self._protocol.is_close_unconfirmed:
            self._file.close()  # the leases have been given up, and this tells the next node
            self._file = None
        self._remove()

    def _remove(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            file.remove()
