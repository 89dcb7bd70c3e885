"""One process's part in a spread, from joining the other replicas to leaving them."""

from collections.abc import Callable, Mapping
from typing import Final

from ....core.errors import BadRequest, LessorError, Malformed
from ....core.wire.resources import Mode
from ... import operations
from ...errors import KeyRefused, Refused, Unavailable
from ...states import LeaseState
from ..calls import ResultOrError
from ..extensions.alarm import Alarm
from ..extensions.standing_claim import StandingClaim
from ..protocol import Protocol
from ..records import LeaseRecord
from . import formats
from .failing import FailingHandlers
from .formats import NO_PLAN, Key, MemberData, NewerFormat, Phase
from .host import Failure, Host, Item, Run, Terms
from .planner import Planner
from .problems import Problem, Problems
from .progress import ProgressWatch
from .shards import Shards

HAND_OVER_MS: Final = 5_000
"""How long a replica that is leaving works on while it waits for successors: half of Docker's grace period."""

FIRST_PLAN_MS: Final = 1_000
"""How long a new replica waits before it plans, so that the first plan includes those that have started with it."""

RETRY_MS: Final = 1_000
"""The delay after the plan could not be read."""

type _OnError = Callable[[LessorError], None]


class Replica:
    """Call its methods only where the protocol runs."""

    def __init__(self, protocol: Protocol, terms: Terms, host: Host) -> None:
        self._protocol = protocol
        self._terms = terms
        self._host = host
        self._alarm = Alarm(protocol, self._step)
        self._problems = Problems(protocol, host.warn)
        progress = ProgressWatch(terms.overdue_ms, self._problems)
        self._failing = FailingHandlers(protocol, terms.paths, progress, warn=host.warn, on_change=self._alarm.set)
        self._shards = Shards(protocol, terms, host, self._problems, self._failing, on_empty=self._alarm.set)
        self._planner = Planner(protocol, terms, host, self._problems, on_error=self._on_error)
        self._membership = self._make_claim(terms.paths.members, Mode.READ, self._on_error)
        self._member_lease: LeaseRecord | None = None  # the latest that has been granted
        self._list_parts: list[StandingClaim] = []
        self._name_parts: list[StandingClaim] = []
        self._ready_at_ms: int | None = None
        self._leave_by_ms: int | None = None
        self._read_at_ms: int | None = None  # when to read the plan, or None if it is up to date
        self._is_reading = self._is_started = self._is_closing = self._has_left = False
        self._releases = 0
        self._error: LessorError | None = None

    def set_items(self, items: Mapping[Key, Item]) -> None:
        """Replace this replica's list. The first call makes it join."""
        if self._leave_by_ms is not None:
            return
        parts = formats.encode_list(items)
        self._store(self._list_parts, parts, 0, self._on_error)
        self._planner.own_list = formats.digest_list(parts), formats.decode_list(parts)
        self._shards.set_items(items)
        self._name_unplanned()
        self._publish()
        if not self._is_started:
            self._is_started = True
            self._membership.start()

    def leave(self, *, at_once: bool = False) -> None:
        """Hand over the shards and finish. With `at_once`, stop the handlers without waiting for successors."""
        leave_by_ms = self._protocol.now_ms + (0 if at_once else HAND_OVER_MS)
        self._leave_by_ms = leave_by_ms if self._leave_by_ms is None else min(self._leave_by_ms, leave_by_ms)
        self._shards.leave(at_once=at_once)
        self._alarm.set()

    def on_plan_changed(self) -> None:
        self._read_at_ms = 0
        self._alarm.set()

    def on_members_changed(self) -> None:
        self._planner.plan_soon()

    def on_list_outcome(self, failure: Failure | None) -> None:
        self._failing.on_list_outcome(failure)

    def on_handler_ended(self, run: Run, problem: Problem | None = None, failure: Failure | None = None) -> None:
        self._shards.on_handler_ended(run, problem, failure)

    # --- membership --------------------------------------------------------------------------------------------------

    def _make_claim(self, path: tuple[str, ...], mode: Mode, on_error: _OnError) -> StandingClaim:
        return StandingClaim(
            self._protocol,
            self._terms.make_claim(path, mode=mode),
            subscribe=self._host.subscribe,
            on_change=self._on_membership_change if mode == Mode.READ else lambda _: None,
            on_error=on_error,
        )

    def _store(self, claims: list[StandingClaim], parts: list[bytes], first: int, on_error: _OnError) -> None:
        """Keep one lease in `claims` for each part."""
        for index in range(len(claims), len(parts)):
            path = self._terms.paths.list_part(self._terms.replica, first + index)
            claims.append(self._make_claim(path, Mode.WRITE, on_error))
        while len(claims) > len(parts):
            claims.pop().stop()
        for claim, data in zip(claims, parts, strict=True):
            claim.set_data(data)
            claim.start()

    def _name_unplanned(self) -> None:
        """Only operators read the names, and are told how many are missing, so a refusal is no problem to report."""
        if not self._is_closing:
            parts = formats.encode_names(self._shards.list_unplanned())
            self._store(self._name_parts, parts, formats.NAME_PARTS.start, lambda _: None)

    def _publish(self) -> None:
        terms, now_ms = self._terms, self._protocol.now_ms
        if self._leave_by_ms is not None:
            phase = Phase.LEAVING
        else:
            phase = Phase.NEW if self._ready_at_ms is None or now_ms < self._ready_at_ms else Phase.READY
        digest, _ = self._planner.own_list
        member = MemberData(terms.replica, phase, terms.capacity, digest, len(self._list_parts), self._failing.report)
        self._membership.set_data(member.encode())

    def _on_membership_change(self, lease: LeaseRecord) -> None:
        now_ms, settle_ms, is_first = self._protocol.now_ms, self._terms.settle_ms, self._member_lease is None
        if lease is not self._member_lease:
            self._member_lease, self._ready_at_ms = lease, now_ms + settle_ms
            self.on_plan_changed()
            if not is_first:
                self._host.warn("this replica has joined the others again")
        if lease.state is LeaseState.HELD:
            # After an outage, the other replicas need time to come back, or a plan would move all their shards.
            self._planner.pause(now_ms + (min(settle_ms, FIRST_PLAN_MS) if is_first else settle_ms))
        else:
            self._planner.pause(None)
        if lease.has_ended:
            self._ready_at_ms = None
            self._shards.suspend_claims()
        self._alarm.set()

    def _on_error(self, error: LessorError) -> None:
        """At the start, a refusal means that the call is wrong. Later, it must not stop the shards that are running."""
        if self._member_lease is None and isinstance(error, BadRequest | Refused | KeyRefused):
            self._error = self._error or error
            self.leave(at_once=True)
        else:
            self._problems.add(
                "member", f"this replica may get no shards, because a request failed: {error}; still trying"
            )

    # --- steps -------------------------------------------------------------------------------------------------------

    def _step(self) -> None:
        now_ms = self._protocol.now_ms
        if self._leave_by_ms is not None:
            self._continue_leaving(self._leave_by_ms)
        if self._is_closing:
            return
        self._publish()
        if self._ready_at_ms is not None and now_ms < self._ready_at_ms:
            self._alarm.set(self._ready_at_ms)
        if self._read_at_ms is not None and self._membership.is_held and not self._is_reading:
            if now_ms < self._read_at_ms:
                self._alarm.set(self._read_at_ms)
            else:
                self._is_reading, self._read_at_ms = True, None
                request = operations.read_register(self._terms.namespace, self._terms.paths.plan)
                self._protocol.call(request.operation, on_done=lambda result: self._on_plan(request, result))

    def _on_plan(self, request: operations.PreparedRequest[operations.Register], result: ResultOrError) -> None:
        self._is_reading = False
        self._alarm.set()
        try:
            if isinstance(result, LessorError):
                raise result
            plan = formats.decode_plan(request.parse(result).data)
        except NewerFormat:
            self._problems.add("format", "a newer release of lessor has made the plan, so this replica takes no shards")
            plan = NO_PLAN
        except Malformed:
            plan = NO_PLAN  # until the planner replaces it
        except LessorError as error:
            if not isinstance(error, Unavailable):
                self._problems.add("read", f"the plan cannot be read: {error}; still trying")
            self._read_at_ms = self._protocol.now_ms + RETRY_MS
            return
        if self._membership.is_held:
            self._shards.set_plan(plan)
            self._name_unplanned()

    def _continue_leaving(self, leave_by_ms: int) -> None:
        if not self._is_closing:
            # Without a membership, nobody can learn that this replica is waiting for successors.
            if self._protocol.now_ms < leave_by_ms and self._membership.is_held and not self._shards.is_empty:
                self._alarm.set(leave_by_ms)
                return
            self._is_closing = True
            self._shards.leave(at_once=True)
            claims = self._membership, *self._list_parts, *self._name_parts
            for stop in (*[claim.stop for claim in claims], self._planner.stop):
                self._releases += 1
                stop(self._on_released)
        if self._shards.is_empty and not self._releases and not self._has_left:
            self._has_left = True
            self._problems.clear()
            self._host.finish(self._error)

    def _on_released(self) -> None:
        self._releases -= 1
        self._alarm.set()
