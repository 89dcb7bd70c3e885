"""Sessions: opened, kept alive, taken over and ended; and the answers kept for retries."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from .. import limits
from ..wire.codec import INT_MAX
from ..wire.commands import ATTACH_STEP, AttachSession, OpenSession, proof_of
from ..wire.results import (
    OUT_OF_SEQUENCE,
    SESSION_EXPIRED,
    SESSION_STOLEN,
    STALE_NUMBER,
    TOO_MANY,
    WRONG_KEY,
    Result,
    SessionOpened,
)
from .context import Context, failed
from .deadlines import SESSION_ENDS, Deadlines
from .paging import numbers_after
from .records import KeptReply, SessionRecord
from .size import record_bytes, reply_bytes


@dataclass(slots=True)
class Session:
    """A client's session with its claims and kept answers."""

    record: SessionRecord
    replies: dict[int, Result] = field(default_factory=dict)
    claims: dict[int, None] = field(default_factory=dict)
    kept_bytes: int = 0
    proof: int = field(init=False)
    """Of the key in its record."""

    def __post_init__(self) -> None:
        self.proof = proof_of(self.record.key)

    def refuses(self, number: int, proof: int) -> str:
        """Return the code with which to refuse a request that is not from the attached client, "" if it is.

        The former client is told by its request number that the session was stolen. To all others the session does not
        seem to exist: a client that guesses numbers learns nothing, and one whose session was lost with the old state
        (the service was restored from a backup) opens a new one.
        """
        attach, record = number // ATTACH_STEP, self.record
        if attach == record.attach and proof == self.proof:
            return ""
        return SESSION_STOLEN if attach < record.attach else SESSION_EXPIRED


def count(owners: Counter[str], owner: str, change: int) -> None:
    """Count what was added to the quota of a name, or has left it. Names with nothing are not kept."""
    if owner:
        owners[owner] += change
        if not owners[owner]:
            del owners[owner]


class Sessions:
    """All open sessions, by number and by key."""

    def __init__(self, context: Context, deadlines: Deadlines) -> None:
        """Start empty."""
        self.changed: dict[int, None] = {}
        self._context = context
        self._deadlines = deadlines
        self._sessions: dict[int, Session] = {}
        self.get: Callable[[int], Session | None] = self._sessions.get
        """Returns a session, None if it has ended."""
        self._by_key: dict[bytes, int] = {}
        self._numbers: list[int] = []  # in order; some may have ended
        self.in_namespace: Counter[str] = Counter()
        """How many sessions each namespace has."""
        self.of_owner: Counter[str] = Counter()
        """How many sessions count in the quota of each name."""

    def __len__(self) -> int:
        """Return how many sessions are open."""
        return len(self._sessions)

    def __getitem__(self, number: int) -> Session:
        """Return a session that must exist."""
        return self._sessions[number]

    def numbers_after(self, number: int) -> Iterator[int]:
        """Yield the numbers above this one, in order. Some may belong to ended sessions."""
        return numbers_after(self._numbers, number)

    def every(self) -> Iterator[Session]:
        """Yield all sessions, by number."""
        return (self._sessions[number] for number in sorted(self._sessions))

    # --- opening and attaching ---------------------------------------------------------------------------------------

    def open(self, operation: OpenSession) -> Result:
        """Open a session, or return the one that was opened with this key."""
        number = self._by_key.get(operation.key)
        if number is None:
            if len(self._sessions) >= limits.SESSIONS_MAX:
                return failed(TOO_MANY, "sessions", limits.SESSIONS_MAX)
            if over := self._context.over_quota("sessions_of_key", self._context.sessions_max, self.of_owner):
                return over
            header = self._context.header
            number = header.last_session + 1
            record = SessionRecord(
                session=number,
                key=operation.key,
                timeout_ms=operation.timeout_ms,
                description=operation.description,
                expires_at_ms=header.clock_ms + operation.timeout_ms,
                acked_below=0,
                refused_below=0,
                replies=(),
                namespace=operation.namespace,
                owner=self._context.owner,
            )
            if over := self._context.over_bytes(record.owner, record_bytes(record), reserve=True):
                return over
            header.last_session = number
            self.add(Session(record))
            self._context.emit(
                "session_opened", session=number, namespace=operation.namespace, expires_at_ms=record.expires_at_ms
            )
        session = self._sessions[number]
        self.touch(session, 0)
        return SessionOpened(number, session.record.expires_at_ms, session.record.attach)

    def attach(self, operation: AttachSession) -> Result:
        """Move a session to the client that knows its key (YDB: by session id, sequence number and protection key)."""
        session = self._sessions.get(operation.session)
        if session is None:
            return failed(SESSION_EXPIRED)
        record = session.record
        repeated = operation.new_key and (record.attach, record.key) == (operation.attach, operation.new_key)
        if not repeated and record.key != operation.key:
            # only attaching replaces a key, so a client with an older attachment probably had the right one
            behind = operation.new_key and operation.attach <= record.attach
            return failed(OUT_OF_SEQUENCE if behind else WRONG_KEY)
        if operation.attach < record.attach or (
            operation.new_key and not repeated and operation.attach == record.attach
        ):
            return failed(OUT_OF_SEQUENCE, "attached", record.attach)
        if not repeated and operation.new_key in self._by_key:
            return failed(WRONG_KEY)
        if operation.attach > record.attach:
            record.attach = operation.attach
            record.acked_below = record.refused_below = operation.attach * ATTACH_STEP
            self._forget(session, list(session.replies))
            if operation.new_key:
                del self._by_key[record.key]
                record.key, session.proof = operation.new_key, proof_of(operation.new_key)
                self._by_key[record.key] = record.session
        size = self._context.size
        size.remove(record)
        record.timeout_ms, record.description = operation.timeout_ms, operation.description
        size.add(record)
        self.touch(session, 0)
        self._context.emit(
            "session_attached", session=record.session, namespace=record.namespace, expires_at_ms=record.expires_at_ms
        )
        return SessionOpened(record.session, record.expires_at_ms, record.attach)

    def add(self, session: Session) -> None:
        """Add an open session, with a higher number than all before."""
        record = session.record
        self._sessions[record.session] = session
        self._by_key[record.key] = record.session
        self._numbers.append(record.session)
        self.in_namespace[record.namespace] += 1
        count(self.of_owner, record.owner, 1)
        self._context.size.add(record)
        for number, result in session.replies.items():
            self.keep(session, number, result)
        self.changed[record.session] = None
        self._deadlines.add(record.expires_at_ms, SESSION_ENDS, record.session)

    def remove(self, session: Session) -> None:
        """Remove a session that has ended."""
        number = session.record.session
        del self._sessions[number]
        del self._by_key[session.record.key]
        if len(self._numbers) > 2 * len(self._sessions) + 1000:
            self._numbers = sorted(self._sessions)
        self.in_namespace[session.record.namespace] -= 1
        if not self.in_namespace[session.record.namespace]:
            del self.in_namespace[session.record.namespace]
        count(self.of_owner, session.record.owner, -1)
        self._context.size.remove(session.record)
        self._forget(session, list(session.replies))
        self.changed[number] = None

    # --- keeping alive -----------------------------------------------------------------------------------------------

    def touch(self, session: Session, acked_below: int) -> None:
        """Keep the session alive, and forget the answers that its client has acknowledged."""
        record = session.record
        alive_ms = self._context.header.clock_ms + record.timeout_ms
        if alive_ms > record.expires_at_ms:  # noqa: PLR1730 - `max` takes several times as long
            record.expires_at_ms = alive_ms
        if acked_below > record.acked_below:
            record.acked_below = acked_below
            self._forget(session, [number for number in session.replies if number < acked_below])
        self.changed[record.session] = None

    def add_grace(self, grace_ms: dict[str, int]) -> None:
        """Let each session of these namespaces live its full timeout from now, plus this grace time (YDB)."""
        for session in self._sessions.values() if grace_ms else ():
            record = session.record
            if record.namespace in grace_ms:
                alive_ms = self._context.clock_ms + record.timeout_ms + grace_ms[record.namespace]
                record.expires_at_ms = max(record.expires_at_ms, alive_ms)
                self.changed[record.session] = None

    def keep_alive(self, session: int, number: int, acked_below: int, proof: int) -> int:
        """Handle one ping of a `KeepAlive`, and return its result as `KeptAlive` defines it."""
        found = self._sessions.get(session)
        refused = SESSION_EXPIRED if found is None else found.refuses(number, proof)
        if found is None or refused:
            return int(refused == SESSION_STOLEN)
        self.touch(found, acked_below)
        return found.record.expires_at_ms

    # --- answers for retries -----------------------------------------------------------------------------------------

    def kept(self, session: Session, number: int) -> Result | None:
        """Return the answer to a request that was handled before, None if the request is new (P6)."""
        record = session.record
        if number < record.acked_below:
            return failed(STALE_NUMBER)
        replies, context = session.replies, self._context
        if number in replies:
            return replies[number]
        if (
            number < record.refused_below
            or len(replies) >= limits.REPLIES_PER_SESSION_MAX
            or session.kept_bytes >= limits.REPLIES_BYTES_PER_SESSION_MAX
            or (
                len(replies) >= limits.REPLIES_WHEN_FULL_MAX
                and (context.size.full or (record.owner and context.over_bytes(record.owner, 0, reserve=True)))
            )
        ):
            # The refusal itself is not kept, only this number: a late copy of the command must not take effect.
            record.refused_below = max(record.refused_below, min(number + 1, INT_MAX))
            return failed(TOO_MANY, "answers", len(session.replies), session.kept_bytes)
        return None

    def keep(self, session: Session, number: int, result: Result) -> None:
        """Keep the answer to a request until its client acknowledges it."""
        session.replies[number] = result
        taken = reply_bytes(result)
        session.kept_bytes += taken
        self._context.size.total_bytes += taken
        if session.record.owner:
            self._context.size.charge(session.record.owner, taken)

    def _forget(self, session: Session, numbers: list[int]) -> None:
        given = sum(map(reply_bytes, map(session.replies.pop, numbers)))
        session.kept_bytes -= given
        self._context.size.total_bytes -= given
        if session.record.owner:
            self._context.size.charge(session.record.owner, -given)

    # --- records -----------------------------------------------------------------------------------------------------

    def record(self, number: int) -> SessionRecord | None:
        """Return a session as it is stored, None if it has ended."""
        session = self._sessions.get(number)
        if session is None:
            return None
        session.record.replies = tuple(KeptReply(key, session.replies[key]) for key in sorted(session.replies))
        return session.record

    def records(self) -> list[SessionRecord]:
        """Return all sessions, by number."""
        return [record for number in sorted(self._sessions) if (record := self.record(number)) is not None]
