"""Tracks the connections of each session, and decides when to report that a session has lost its own (P7).

The state takes any command of a session as a sign of life. A report that precedes a request of the closed connection is
therefore wasted, and one that follows a request of a newer connection could cost a live client its turn. So a session
is reported only while none of its requests is unanswered, and with an expedited command, which nothing later overtakes.
"""

from collections.abc import Container
from itertools import islice

from .. import limits
from ..effects import ClientConnection
from ..value import value
from ..wire.commands import ReportDisconnects
from .clients import ClientTable


@value
class ConnectionClosed:
    """From the actor: a connection has closed, and all its messages have been delivered.

    A later message with the same identity belongs to a new connection.
    """

    identity: bytes


class SessionConnections(ClientTable[int, ClientConnection]):
    """For one term, the connection that carried each session's last valid request, and so gets its notices.

    A session may have other connections: a spare one to a slow leader, or a broken one that the node thinks is open.
    """

    def __init__(self, closed: Container[bytes]) -> None:
        """`closed` is a live view of the closed connections whose requests may still be applied."""
        super().__init__()
        self.unreported: dict[int, None] = {}
        """The sessions that have lost their connection, and have not been heard from since."""
        self.report_tag = 0
        """The tag of the report in flight, or 0. The sessions that are lost in the meantime share the next one."""
        self._closed = closed
        self._by_session: dict[int, list[ClientConnection]] = {}  # in the order of their first valid requests
        self._by_identity: dict[bytes, dict[int, None]] = {}
        self._attachments: dict[int, int] = {}  # by session, if it was taken over in this term

    def attach(self, session: int, attach: int, connection: ClientConnection) -> None:
        """Record that a session was opened or taken over. Its former client must never get its notices again (P3)."""
        if attach > self._attachments.get(session, 0):
            self.remove(session)
            self._attachments[session] = attach
        self.bind(session, connection)

    def bind(self, session: int, connection: ClientConnection) -> None:
        """Record that a valid request of the session has been applied."""
        if self.unreported:
            self.unreported.pop(session, None)
        entry = self._entries.get(session)
        if entry is not None and entry[0].identity == connection.identity:
            self._entries[session] = connection, self._sweep_count  # `put` is inlined, since every request gets here
            self._entries.move_to_end(session)
        elif entry is None or connection.identity not in self._closed:
            known = self._by_session.setdefault(session, [])
            if connection not in known:
                known.append(connection)
                self._by_identity.setdefault(connection.identity, {})[session] = None
                if len(known) > limits.CONNECTIONS_PER_SESSION_MAX:
                    self._unlink(session, known.pop(0))
            self.put(session, connection)

    def remove(self, key: int) -> None:
        super().remove(key)
        self.unreported.pop(key, None)
        self._attachments.pop(key, None)
        for connection in self._by_session.pop(key, ()):
            self._unlink(key, connection)

    def close(self, identity: bytes) -> list[ClientConnection]:
        """Forget a closed connection whose requests are all answered. Return those that take over its notices."""
        closed, successors = ClientConnection(identity), []
        for session in self._by_identity.pop(identity, ()):
            known = self._by_session[session]
            was_newest = known[-1] == closed
            known.remove(closed)
            if self.get(session) != closed:
                continue
            if known:
                self.put(session, known[-1])
                successors.append(known[-1])
            else:
                self.remove(session)
            if was_newest and len(self.unreported) < limits.CONNECTIONS_TRACKED_MAX:
                self.unreported[session] = None
        return successors

    def take_report(self, busy: Container[int], tag: int) -> ReportDisconnects | None:
        """Return the command to submit under `tag`, if one is due. The `busy` sessions have unanswered requests."""
        if self.report_tag:
            return None
        due = (session for session in self.unreported if session not in busy)
        if not (sessions := tuple(islice(due, limits.DEAD_CLIENTS_PER_COMMAND_MAX))):
            return None
        for session in sessions:
            del self.unreported[session]
        self.report_tag = tag
        return ReportDisconnects(sessions)

    def _unlink(self, session: int, connection: ClientConnection) -> None:
        sessions = self._by_identity[connection.identity]
        del sessions[session]
        if not sessions:
            del self._by_identity[connection.identity]
