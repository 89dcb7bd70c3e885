"""Client sessions, and the reply cache that makes retries safe (P6 in docs/reference/guarantees.md)."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from ... import limits
from ...wire import versions
from ...wire.codec import INT_MAX
from ...wire.commands import REQUEST_NUMBERS_PER_ATTACH, AttachSession, OpenSession, derive_proof
from ...wire.results import (
    OUT_OF_SEQUENCE,
    SESSION_EXPIRED,
    SESSION_STOLEN,
    STALE_NUMBER,
    TOO_MANY,
    WRONG_KEY,
    Result,
    SessionOpened,
)
from ...wire.traits import TRAITS
from ..containers.deadlines import SESSION_ENDS, Deadlines
from ..containers.sorted_set import SortedSet
from ..context import Context, failed
from ..quotas.size import record_bytes, reply_bytes
from ..records import CachedReply, ClaimRecord, SessionRecord
from .paging import numbers_after
from .passed_over import PassedOver
from .verifier_index import VerifierIndex


@dataclass(slots=True)
class Session:
    """An open session with its claims and cached replies."""

    record: SessionRecord
    replies: dict[int, Result] = field(default_factory=dict)
    claims: dict[int, None] = field(default_factory=dict)
    waiters: dict[int, ClaimRecord] = field(default_factory=dict)
    """The claims that wait for a lease or a permit, oldest first."""
    cached_bytes: int = 0
    has_ended: bool = False
    """Whether the session only remains until a sweep has dealt with its claims."""
    proof: int = field(init=False)
    """Derived from the session key. Every request must carry it."""

    def __post_init__(self) -> None:
        self.proof = derive_proof(self.record.key)

    def authenticate(self, number: int, proof: int) -> str:
        """Return "" if a request comes from the currently attached client, or else an error code.

        A previously attached client, recognized by its request number, is told that the session was stolen. To anyone
        else, the session appears not to exist. Guessing session numbers therefore reveals nothing, and a client whose
        session was lost in a restore from backup simply opens a new one.
        """
        if self.has_ended:
            return SESSION_EXPIRED
        attachment, record = number // REQUEST_NUMBERS_PER_ATTACH, self.record
        if attachment == record.attach and proof == self.proof:
            return ""
        return SESSION_STOLEN if attachment < record.attach else SESSION_EXPIRED


def adjust_count(usage: Counter[str], owner: str, delta: int) -> None:
    """Add `delta` to an owner's quota usage, removing the entry when it reaches zero."""
    if owner:
        usage[owner] += delta
        if not usage[owner]:
            del usage[owner]


def _refuse_uncached(session: Session, number: int) -> Result:
    # There is no room to cache the refusal, so remember its number instead: the client now believes that the request
    # had no effect, and a delayed duplicate must not execute (P9).
    record = session.record
    record.refused_below = max(record.refused_below, min(number + 1, INT_MAX))
    return failed(TOO_MANY, "answers", len(session.replies), session.cached_bytes)


def _grace_key(record: SessionRecord) -> int:
    return record.grace_ends_ms << 64 | record.session


class Sessions:
    """All open sessions, indexed by number and by key."""

    def __init__(self, context: Context, deadlines: Deadlines) -> None:
        self.changed: dict[int, None] = {}
        self.count_by_namespace: Counter[str] = Counter()
        self.count_by_owner: Counter[str] = Counter()
        self._cached_bytes_by_owner: Counter[str] = Counter()
        self._context = context
        self._deadlines = deadlines
        self.by_number: dict[int, Session] = {}
        self.by_verifier = VerifierIndex()
        self._by_key: dict[bytes, int] = {}
        self._numbers: list[int] = []  # sorted, for pagination; may include ended sessions
        self.get: Callable[[int], Session | None] = self.by_number.get
        self.unresponsive: dict[int, None] = {}
        self.passed_over = PassedOver()
        self.on_return: Callable[[Session], None] = lambda _: None
        self._in_grace = SortedSet()

    def __len__(self) -> int:
        return len(self.by_number)

    def __getitem__(self, number: int) -> Session:
        return self.by_number[number]

    def numbers_after(self, number: int) -> Iterator[int]:
        """Yield the session numbers above `number` in ascending order. Some may belong to ended sessions."""
        return numbers_after(self._numbers, number)

    def in_order(self) -> Iterator[Session]:
        """Yield all sessions, sorted by number."""
        return (self.by_number[number] for number in sorted(self.by_number))

    # --- opening and attaching ---------------------------------------------------------------------------------------

    def open(self, operation: OpenSession) -> Result:
        """Open a session. A retry carries the same key, so it gets the existing session (P6)."""
        context = self._context
        number = self._by_key.get(operation.key)
        if number is None:
            if len(self.by_number) >= limits.SESSIONS_MAX:
                return failed(TOO_MANY, "sessions", limits.SESSIONS_MAX)
            if refusal := context.check_count_quota("sessions_of_key", context.sessions_max, self.count_by_owner):
                return refusal
            header = context.header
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
                owner=context.owner,
            )
            if refusal := context.check_byte_quota(record.owner, record_bytes(record), reserve=True):
                return refusal
            header.last_session = number
            self.add(Session(record))
            context.emit(
                "session_opened", session=number, namespace=operation.namespace, expires_at_ms=record.expires_at_ms
            )
        session = self.by_number[number]
        self.touch(session, 0)
        return SessionOpened(number, session.record.expires_at_ms, session.record.attach)

    def attach(self, operation: AttachSession) -> Result:
        """Hand a session over to a client that knows its key. As in YDB, a sequence number orders the handovers."""
        session = self.by_number.get(operation.session)
        if session is None or session.has_ended:
            return failed(SESSION_EXPIRED)
        record = session.record
        is_retry = operation.new_key and (record.attach, record.key) == (operation.attach, operation.new_key)
        if not is_retry and record.key != operation.key:
            # Only an attach changes the key, so if the sequence number is outdated, the key was probably valid once.
            is_outdated = operation.new_key and operation.attach <= record.attach
            return failed(OUT_OF_SEQUENCE if is_outdated else WRONG_KEY)
        if operation.attach < record.attach or (
            operation.new_key and not is_retry and operation.attach == record.attach
        ):
            return failed(OUT_OF_SEQUENCE, "attached", record.attach)
        if not is_retry and operation.new_key in self._by_key:
            return failed(WRONG_KEY)
        growth = len(operation.description.encode()) - len(record.description.encode())
        if (
            growth > 0
            and self._context.header.version >= versions.STRICT_BYTE_QUOTAS
            and (refusal := self._context.check_byte_quota(record.owner, growth, reserve=True))
        ):
            return refusal
        if operation.attach > record.attach:
            # The previous client's requests now fail authentication, so its replies are no longer needed (P6).
            record.attach = operation.attach
            record.acked_below = record.refused_below = operation.attach * REQUEST_NUMBERS_PER_ATTACH
            self._evict_replies(session, list(session.replies))
            self.bind(session, 0)  # nor does its death end the session (P4)
            if operation.new_key:
                del self._by_key[record.key]
                record.key, session.proof = operation.new_key, derive_proof(operation.new_key)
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

    def bind(self, session: Session, verifier: int) -> None:
        record = session.record
        self.by_verifier.remove(record.verifier, record.owner, record.session)
        record.verifier = verifier
        self.by_verifier.add(verifier, record.owner, record.session)
        self.changed[record.session] = None

    def add(self, session: Session) -> None:
        """Add a session. Its number must be higher than all previous ones."""
        record = session.record
        self.by_number[record.session] = session
        self._by_key[record.key] = record.session
        self.by_verifier.add(record.verifier, record.owner, record.session)
        self._numbers.append(record.session)
        self.count_by_namespace[record.namespace] += 1
        adjust_count(self.count_by_owner, record.owner, 1)
        self._context.size.add(record)
        for number, result in session.replies.items():
            self.cache_reply(session, number, result)
        self.changed[record.session] = None
        self._deadlines.add(record.expires_at_ms, SESSION_ENDS, record.session)
        if record.unresponsive_since_ms:
            self._index_unresponsive(record)

    def remove(self, session: Session) -> None:
        record = session.record
        if record.unresponsive_since_ms:
            self.mark_responsive(session)
        del self.by_number[record.session]
        self.by_verifier.remove(record.verifier, record.owner, record.session)
        del self._by_key[record.key]
        if len(self._numbers) > 2 * len(self.by_number) + limits.STALE_ENTRIES_MIN:
            self._numbers = sorted(self.by_number)
        self.count_by_namespace[record.namespace] -= 1
        if not self.count_by_namespace[record.namespace]:
            del self.count_by_namespace[record.namespace]
        adjust_count(self.count_by_owner, record.owner, -1)
        self._context.size.remove(record)
        self._evict_replies(session, list(session.replies))
        self.changed[record.session] = None

    def add_waiter(self, claim: ClaimRecord) -> None:
        if claim.session:
            self.by_number[claim.session].waiters[claim.claim] = claim
        elif claim.unresponsive_since_ms:
            self.passed_over.claims[claim.claim] = None

    def remove_waiter(self, claim: ClaimRecord) -> None:
        if claim.session:
            del self.by_number[claim.session].waiters[claim.claim]
        self.passed_over.claims.pop(claim.claim, None)

    # --- keepalives --------------------------------------------------------------------------------------------------

    def extend(self, number: int, from_ms: int) -> None:
        """Extend the session of a live client. One that has missed a ping could not use a grant, so it gets none."""
        record = self[number].record
        if 3 * (record.expires_at_ms - from_ms) < 2 * record.timeout_ms:  # a ping is due after a third
            self.suspect(number)
        record.expires_at_ms = max(record.expires_at_ms, from_ms + record.timeout_ms)
        self.changed[number] = None

    def touch(self, session: Session, acked_below: int) -> None:
        """Extend the session, and evict the replies that its client has acknowledged."""
        record = session.record
        expires_at_ms = self._context.header.clock_ms + record.timeout_ms
        # Never move the expiry earlier: leases without a TTL rely on the expiry that was last reported (P4).
        if expires_at_ms > record.expires_at_ms:  # noqa: PLR1730 - `max` is several times slower
            record.expires_at_ms = expires_at_ms
        if acked_below > record.acked_below:
            record.acked_below = acked_below
            self._evict_replies(session, [number for number in session.replies if number < acked_below])
        self.changed[record.session] = None
        if record.unresponsive_since_ms:
            self.mark_responsive(session)
            self.on_return(session)

    def add_grace(self, grace_ms: dict[str, int]) -> None:
        """Restart the timeout of every session in these namespaces, and add their grace period, as in YDB."""
        for session in self.by_number.values() if grace_ms else ():
            record = session.record
            if record.namespace in grace_ms:
                expires_at_ms = self._context.clock_ms + record.timeout_ms + grace_ms[record.namespace]
                record.expires_at_ms = max(record.expires_at_ms, expires_at_ms)
                self.changed[record.session] = None

    def keep_alive(self, session_id: int, number: int, acked_below: int, proof: int) -> int:
        """Handle one ping in a `KeepAlive`. Return the new expiry, 0 if the session has ended, or 1 if stolen."""
        session = self.by_number.get(session_id)
        error_code = SESSION_EXPIRED if session is None else session.authenticate(number, proof)
        if session is None or error_code:
            return int(error_code == SESSION_STOLEN)
        self.touch(session, acked_below)
        return session.record.expires_at_ms

    # --- signs that a client has gone --------------------------------------------------------------------------------

    def suspect(self, number: int, since_ms: int = 0) -> None:
        """Mark a session as unresponsive, by default since it was last heard from. Its leases are not affected (P4)."""
        session, header = self.by_number.get(number), self._context.header
        if session is None or number in self.unresponsive or header.version < versions.ABSENCES:
            return
        record = session.record
        record.unresponsive_since_ms = since_ms or self.last_heard_ms(record)
        record.grace_ends_ms = header.clock_ms + limits.ABSENCE_GRACE_MS if session.waiters else 0
        self._index_unresponsive(record)
        self.changed[number] = None

    def last_heard_ms(self, record: SessionRecord) -> int:
        """Return when the session's timeout last started. It is never 0, which would mean that nothing is wrong."""
        return max(1, min(record.expires_at_ms - record.timeout_ms, self._context.clock_ms))

    def first_in_grace(self) -> Session | None:
        """Return the unresponsive session that is the next to become absent."""
        key = self._in_grace.first()
        return None if key is None else self.by_number[key & INT_MAX]

    def end_grace(self, session: Session) -> None:
        self._in_grace.discard(_grace_key(session.record))
        session.record.grace_ends_ms = 0
        self.changed[session.record.session] = None

    def mark_responsive(self, session: Session) -> None:
        self.end_grace(session)
        session.record.unresponsive_since_ms = 0
        del self.unresponsive[number := session.record.session]
        if number in self.passed_over.sessions:
            self.passed_over.remove(number, session.waiters)

    def _index_unresponsive(self, record: SessionRecord) -> None:
        self.unresponsive[record.session] = None
        if record.grace_ends_ms:
            self._in_grace.update([_grace_key(record)])

    # --- reply cache -------------------------------------------------------------------------------------------------

    def find_reply(self, session: Session, number: int) -> Result | None:
        """Return the cached reply or a refusal for a request, or None if the request should be executed (P6)."""
        record = session.record
        if number < record.acked_below:  # its reply may have been evicted, so running it could repeat its effect
            return failed(STALE_NUMBER)
        replies, context = session.replies, self._context
        if number in replies:
            return replies[number]
        if (
            number < record.refused_below
            or len(replies) >= limits.REPLIES_PER_SESSION_MAX
            or session.cached_bytes >= limits.REPLIES_BYTES_PER_SESSION_MAX
            or (
                len(replies) >= limits.REPLIES_WHEN_FULL_MAX
                and (
                    context.check_state_size()
                    or (record.owner and context.check_byte_quota(record.owner, 0, reserve=True))
                )
            )
        ):
            return _refuse_uncached(session, number)
        return None

    def retire_request(self, session: Session, number: int) -> Result:
        """Return the reply to a request. If it has not been executed, make sure that it never is (P9)."""
        reply = self.find_reply(session, number)
        if reply is None:
            self.cache_reply(session, number, reply := failed(STALE_NUMBER))
        return reply

    def check_reply_quota(self, session: Session, number: int, operation: object) -> Result | None:
        """Return a refusal for a new request if the session's key has too many unacknowledged replies.

        Another session may be to blame, even a dead one, so a session within its own share can still renew and release.
        """
        share = limits.REPLY_BYTES_TYPICAL * (1 + len(session.claims))
        if TRAITS[type(operation)].upkeep and session.cached_bytes < share:
            return None
        return _refuse_uncached(session, number) if self._is_over_reply_quota(session.record.owner) else None

    def _is_over_reply_quota(self, owner: str) -> bool:
        """Return whether a key is over its quota and leaves far more replies unacknowledged than working clients do.

        The limits per session are not enough, because a key can open thousands of sessions.
        """
        context = self._context
        allowance = limits.KEY_RESERVE_BYTES + limits.REPLY_BYTES_TYPICAL * self.count_by_owner[owner]
        return (
            self._cached_bytes_by_owner[owner] > allowance
            and context.header.version >= versions.STRICT_BYTE_QUOTAS
            and context.check_byte_quota(owner, 0, reserve=True) is not None
        )

    def cache_reply(self, session: Session, number: int, result: Result) -> None:
        """Cache the result of a request until the client acknowledges it."""
        session.replies[number] = result
        size = reply_bytes(result)
        session.cached_bytes += size
        self._context.size.total_bytes += size
        if session.record.owner:
            self._context.size.charge(session.record.owner, size)
            adjust_count(self._cached_bytes_by_owner, session.record.owner, size)

    def _evict_replies(self, session: Session, numbers: list[int]) -> None:
        size = sum(map(reply_bytes, map(session.replies.pop, numbers)))
        session.cached_bytes -= size
        self._context.size.total_bytes -= size
        if session.record.owner:
            self._context.size.charge(session.record.owner, -size)
            adjust_count(self._cached_bytes_by_owner, session.record.owner, -size)

    # --- records -----------------------------------------------------------------------------------------------------

    def record(self, number: int) -> SessionRecord | None:
        """Return a session's record with its `replies` up to date, or None if the session has ended."""
        session = self.by_number.get(number)
        if session is None:
            return None
        session.record.replies = tuple(CachedReply(key, session.replies[key]) for key in sorted(session.replies))
        return session.record

    def records(self) -> list[SessionRecord]:
        """Return all session records, sorted by number."""
        return [record for number in sorted(self.by_number) if (record := self.record(number)) is not None]
