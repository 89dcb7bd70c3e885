"""P8: a holder that releases a lease which someone else has ended is told so, and no other holder is.

The truth comes from the log. A holder need not be told if the response to its release is missing or ambiguous. It is
ambiguous if it came after the lease could have expired, if an earlier copy may have run in a session that has since
ended, if another request of the same client may have ended the lease, or if the cluster was replaced.
"""

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from lessor.client.states import LeaseState
from lessor.core.state.machine import Outcome
from lessor.core.wire import causes
from lessor.core.wire.commands import REQUEST_NUMBERS_PER_ATTACH, Command
from lessor.core.wire.entries import Entry
from lessor.core.wire.events import Event
from lessor.core.wire.results import NotHeld

from ..backlog import ENDINGS, covers
from ..clock import MS
from ..releases import Attachment, ReleaseHistory
from .base import Checker
from .p6_exactly_once import releases

if TYPE_CHECKING:
    from ..client import SimClient
    from ..world import World

GRANTED, TAKEN_OVER, RELEASED, EXPIRED = "granted", "taken over", "released", "expired"
BROKEN, SESSION_ENDED, DECLARED_DEAD = "broken", "ended with its session", "ended by a report of death"

DELIBERATE_CAUSES: Final = (
    causes.BROKEN,
    causes.SESSION_ENDED,
    causes.TAKEN_OVER,
    causes.NAMESPACE_DROPPED,
    causes.SEMAPHORE_DELETED,
)
"""Neither time nor the holder's own release has these causes, so a notice with one of them leaves no ambiguity."""

PROMPT_SHARE: Final = 0.49
"""Half of a session's timeout, less a margin for the drift and the resolution of the client's clock."""


class Change(NamedTuple):
    """Something that the log did to a grant. `by` is its new holder, or the process that released it."""

    kind: str
    at_us: int
    by: Attachment | None = None


class RefusedReleases(Checker):
    """Records who took or ended each grant, and compares that with the state of a lease once its release has ended."""

    guarantee = "P8"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.changes: dict[int, list[Change]] = {}  # by token
        self.live: dict[int, int] = {}  # the session of each grant that has not ended, by token
        self.attaches: dict[int, int] = {}  # by session
        self.timed_out_us: dict[int, int] = {}  # by session

    # --- the log -----------------------------------------------------------------------------------------------------

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        for event in outcome.events:
            if event.kind == "session_attached":
                self.attaches[event.session] = self._find_execution(event).result.attach
                for token in [token for token, session in self.live.items() if session == event.session]:
                    self._hand_to(token, event.session, TAKEN_OVER)
            elif event.kind == "session_expired" and event.cause not in (causes.SESSION_ENDED, causes.HOLDER_DIED):
                self.timed_out_us[event.session] = self.world.now_us
            elif event.kind in ("granted", "adopted"):
                self._hand_to(event.token, event.session, GRANTED if event.kind == "granted" else TAKEN_OVER)
            elif event.kind in ENDINGS and self.live.pop(event.token, None) is not None:
                self.changes[event.token].append(self._describe_ending(event))

    def _hand_to(self, token: int, session: int, kind: str) -> None:
        self.live[token] = session
        changes, owner = self.changes.setdefault(token, []), self._get_owner(session)
        if not changes or changes[-1].by != owner:  # a repeated attach changes nothing
            changes.append(Change(kind, self.world.now_us, owner))

    def _get_owner(self, session: int) -> Attachment:
        return session, self.attaches.get(session, 0)

    def _find_execution(self, event: Event) -> Any:
        return next((item for item in self.world.referee.executions if item.start < event.revision <= item.end), None)

    def _describe_ending(self, event: Event) -> Change:
        now_us = self.world.now_us
        if event.kind != "released":
            return Change(_name_ending(event.cause, BROKEN if event.kind == "broken" else EXPIRED), now_us)
        execution = self._find_execution(event)
        if execution is None or not releases(execution.command, event):  # its session was closed
            return Change(RELEASED, now_us, self._get_owner(event.session))
        return Change(RELEASED, now_us, _get_sender(execution.command))

    def _find_fate(self, release: ReleaseHistory) -> Change | None:
        """Return what took the grant from its holder, or None if the holder still has it."""
        changes = self.changes.get(release.record.token, [])
        began = next((index for index, change in enumerate(changes) if change.by == release.holder), 0)
        if changes[began + 1 :]:
            return changes[began + 1]
        # A grant that a sweep has yet to reach is refused already.
        state = self.world.referee.state
        if release.record.claim not in self.world.ledger.backlog.doomed:
            return None
        claim = state.claims.by_number[release.record.claim]
        sweeps = [sweep for sweep in state.header.sweeps if covers(sweep, claim)]
        cause = min(sweeps, key=lambda sweep: sweep.session).cause  # a deletion also ends what outlives its session
        kind = _name_ending(cause, {"": RELEASED, causes.SESSION_EXPIRED: EXPIRED}.get(cause, BROKEN))
        return Change(kind, self.world.now_us, self._get_owner(claim.session))

    # --- the holder --------------------------------------------------------------------------------------------------

    def release_ended(self, client: "SimClient", release: ReleaseHistory, outcome: Any) -> None:
        world, record = self.world, release.record
        is_told, is_refused = record.state is LeaseState.LOST, isinstance(outcome, NotHeld)
        subject = f"client {client.number}, whose release of token {record.token} ended with {outcome!r},"
        if release.start_us < world.replacement.since_us or world.replacement.is_former(client, record):
            if is_told:
                raise self.fail(f"{subject} was told of a loss by a cluster that never granted it: {record.reason}")
            if is_refused:
                world.mark("a release refused by a new cluster")
            return
        fate = self._find_fate(release)
        if fate is None or fate.kind == EXPIRED or (fate.kind == RELEASED and client.releases.is_own(fate.by)):
            # A lease that was gone while it counted as held is truly lost, as when a clock is outside its bound.
            was_gone = fate is not None and fate.at_us < release.start_us and not release.was_in_doubt
            if is_told and not was_gone:
                raise self.fail(f"{subject} was told of a loss ({record.reason}), but nobody else ended it: {fate}")
            if is_refused and fate is not None:
                world.mark(f"a release refused after {'an expiry' if fate.kind == EXPIRED else 'an own request'}")
        elif is_told:
            world.mark(f"a release that revealed a lease {fate.kind}")
        elif is_refused:  # otherwise the response is missing, the caller gets SessionStolen, or the release ended it
            if not self._is_ambiguous(client, release):
                raise self.fail(f"{subject} was not told that someone else had ended the lease: {fate}")
            world.mark("a loss hidden by an ambiguous refusal")

    def _is_ambiguous(self, client: "SimClient", release: ReleaseHistory) -> bool:
        """Return whether a refusal has an innocent explanation, given all that the client has seen."""
        if any(cause in DELIBERATE_CAUSES for cause in release.notices):
            return False
        if client.protocol.anchor.clock_ms >= release.expires_at_ms or client.releases.has_rival(release.record.token):
            return True
        current = client.protocol.session
        former = [session for session in release.sessions if current is None or session != current.number]
        # A copy that ran would have renewed its session. So if the session had timed out before the release began, the
        # client can rule that out, provided that the refusal comes well within another timeout.
        start_us, timeout_us = release.start_us, client.protocol._session.timeout_ms * MS
        is_prompt = self.world.now_us - start_us < PROMPT_SHARE * timeout_us
        return not all(is_prompt and self.timed_out_us.get(session, start_us) < start_us for session in former)


def _name_ending(cause: str, default: str) -> str:
    return {causes.SESSION_ENDED: SESSION_ENDED, causes.HOLDER_DIED: DECLARED_DEAD}.get(cause, default)


def _get_sender(command: Command) -> Attachment:
    return command.session, command.number // REQUEST_NUMBERS_PER_ATTACH
