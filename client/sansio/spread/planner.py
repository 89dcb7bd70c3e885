"""The planner's role: whichever replica holds its lock reads the members and their lists, and writes the plan."""

from collections import deque
from collections.abc import Callable, Generator
from dataclasses import replace
from functools import partial
from typing import Any, Final

from ....core.errors import LessorError, Malformed
from ....core.wire.commands import Describe, Operation
from ....core.wire.results import ClaimInfo, ClaimPage
from ... import operations
from ...errors import NotHeldError, Unavailable, expect
from ...operations import PreparedRequest
from ..extensions.alarm import Alarm
from ..extensions.standing_claim import StandingClaim
from ..protocol import Protocol
from ..records import LeaseRecord
from . import formats
from .agreement import Agreement
from .formats import NO_PLAN, REPLICAS_MAX, SHARDS_MAX, Key, MemberData, NewerFormat, ReplicaId
from .host import Host, Terms
from .plan import Assignment, Member, make_plan
from .problems import Problems

type Steps[T] = Generator[Operation, Any, T]
"""Yields requests, and is sent their results or errors."""

TTL_MS: Final = 5_000
"""The TTL of the planner's lock. It is short, because nothing moves while a dead planner holds it."""

POLL_MS: Final = 5_000
"""How often the members are read without an event. There is none for a member that responds again."""

RETRY_MS: Final = 500
"""The delay after a round that has failed, or that has found a list in the middle of a change."""

REST_MS_MAX: Final = 1_000
"""How long the planner of the largest spreads rests after a plan, so that the next one covers many changes at once."""

SIZE_PER_REST_MS: Final = 1_000
"""A spread's size is its replicas times its shards, since each replica reads every plan. A small one needs no rest."""


class Planner:
    """Waits for the planner's lock, and plans in rounds while it has it.

    Attributes:
        own_list: the digest and the keys of this replica's list, which need not be fetched.
    """

    def __init__(
        self,
        protocol: Protocol,
        terms: Terms,
        host: Host,
        problems: Problems,
        *,
        on_error: Callable[[LessorError], None],
    ) -> None:
        self.own_list: tuple[bytes, tuple[Key, ...]] = b"", ()
        self._protocol = protocol
        self._terms = terms
        self._host = host
        self._problems = problems
        self._on_error = on_error
        self._alarm = Alarm(protocol, self._step)
        self._lock: StandingClaim | None = None
        self._resume_at_ms: int | None = None
        self._next_round_ms = self._rest_until_ms = 0
        self._is_in_round = self._is_watching = self._is_stopped = False
        self._rejoin_at_ms = 0
        self._lists: dict[bytes, tuple[Key, ...]] = {}  # by digest
        self._last_round: tuple[list[Member], bytes] | None = None
        self._unowned_count = 0
        self._agreement = Agreement()
        self._adopted: frozenset[Key] = frozenset()  # the shards of the last replica that has crashed

    def pause(self, until_ms: int | None) -> None:
        """Make no plan before this time, or until the next call if it is None."""
        self._resume_at_ms = until_ms
        self._alarm.set()

    def plan_soon(self) -> None:
        self._next_round_ms = 0
        self._alarm.set()

    def stop(self, on_done: Callable[[], None]) -> None:
        self._is_stopped = True
        self._give_up_lock(on_done)

    def _give_up_lock(self, on_done: Callable[[], None]) -> None:
        lock, self._lock = self._lock, None
        self._set_watching(is_wanted=False)
        if lock is None:
            on_done()
        else:
            lock.stop(on_done)

    def _set_watching(self, *, is_wanted: bool) -> None:
        if is_wanted != self._is_watching:
            self._is_watching = is_wanted
            self._lists, self._last_round, self._unowned_count = {}, None, 0
            self._agreement, self._adopted = Agreement(), frozenset()
            self._host.watch_members(is_wanted=is_wanted)

    def _step(self) -> None:
        now_ms = self._protocol.now_ms
        if self._is_stopped:
            return
        if self._lock is None:
            if now_ms < self._rejoin_at_ms:
                self._alarm.set(self._rejoin_at_ms)
                return
            self._lock = self._claim_lock()
        self._set_watching(is_wanted=self._lock.is_held)
        if not self._lock.is_held or self._is_in_round or self._resume_at_ms is None:
            return
        if now_ms < (at_ms := max(self._resume_at_ms, self._next_round_ms, self._rest_until_ms)):
            self._alarm.set(at_ms)
            return
        assert self._lock.lease is not None
        self._is_in_round, self._next_round_ms = True, now_ms + POLL_MS
        self._advance(self._run_round(self._lock.lease), None)

    def _claim_lock(self) -> StandingClaim:
        terms = self._terms
        claim = replace(terms.make_claim(terms.paths.planner), ttl_ms=min(terms.ttl_ms or TTL_MS, TTL_MS))
        lock = StandingClaim(
            self._protocol,
            claim,
            subscribe=self._host.subscribe,
            on_change=lambda _: self.plan_soon(),
            on_error=self._on_error,
        )
        lock.start()
        return lock

    def _advance(self, steps: Steps[None], result: object) -> None:
        try:
            operation = steps.send(result)
        except StopIteration:
            pass
        except Unavailable, NotHeldError:  # the client reports outages and lost leases by itself
            self._retry_soon()
        except LessorError as error:
            self._problems.add("plan", f"no shard can move, because planning has failed: {error}; still trying")
        else:
            self._protocol.call(operation, on_done=partial(self._advance, steps))
            return
        self._is_in_round = False
        self._alarm.set()

    def _retry_soon(self) -> None:
        self._next_round_ms = min(self._next_round_ms, self._protocol.now_ms + RETRY_MS)

    # --- one round ---------------------------------------------------------------------------------------------------

    def _run_round(self, lease: LeaseRecord) -> Steps[None]:
        namespace, path = self._terms.namespace, self._terms.paths.plan
        try:
            members = yield from self._read_members()
        except NewerFormat:
            self._problems.add("newer", "a replica has a newer release of lessor, so this one leaves the plan to it")
            self._rejoin_at_ms = self._protocol.now_ms + POLL_MS
            self._give_up_lock(lambda: None)
            return
        register = yield from _request(operations.read_register(namespace, path))
        if lease.has_ended or self._resume_at_ms is None or self._protocol.now_ms < self._resume_at_ms:
            self._retry_soon()
            return
        members = self._agreement.hold_back(members, self._protocol.now_ms)
        if self._agreement.due_ms is not None:
            self._next_round_ms = min(self._next_round_ms, self._agreement.due_ms)
        if (members, register.data) == self._last_round:
            return
        try:
            previous = formats.decode_plan(register.data)
        except Malformed:  # no member could have written it
            previous = NO_PLAN
        assignment = make_plan(previous.find_owner, members, first_to_move=self._adopted)
        listed = [*assignment.owners, *assignment.unowned]
        data = formats.encode_plan(assignment.owners, listed, _choose_namers(members, assignment))
        if data != register.data:
            yield from _request(operations.write_register(namespace, path, lease.token, data, register.version))
        self._last_round = members, data
        rest_ms = min(len(members) * len(assignment.owners) // SIZE_PER_REST_MS, REST_MS_MAX)
        self._rest_until_ms = self._protocol.now_ms + rest_ms
        self._adopted = assignment.orphans or self._adopted
        self._report_unowned(assignment)

    def _read_members(self) -> Steps[list[Member]]:
        path = self._terms.paths.members
        page = expect((yield Describe(self._terms.namespace, path)), ClaimPage)
        found: dict[bytes, tuple[MemberData, ClaimInfo]] = {}  # one that has joined again may be listed twice
        for info in sorted(page.claims, key=lambda info: info.token):
            if info.token and info.path == path:
                try:
                    data = formats.decode_member(info.data)
                except NewerFormat:
                    raise
                except Malformed:
                    self._problems.add("stranger", f"ignoring {info.holder!r}, which is in the party but is no replica")
                else:
                    found[data.replica] = data, info
        if len(found) > REPLICAS_MAX or page.cursor:
            self._problems.add("replicas", f"only the first {REPLICAS_MAX} replicas can get shards")
        entries = list(found.values())[:REPLICAS_MAX]
        known, self._lists = self._lists | dict([self.own_list]), {}
        for data, _ in entries:
            if (keys := known.get(data.list_digest)) is None:
                keys = yield from self._fetch_list(data)
            if keys is not None:
                known[data.list_digest] = self._lists[data.list_digest] = keys
        replacements = _find_replacements([info for _, info in entries])
        return [
            Member(
                data.replica,
                data.phase,
                data.capacity,
                known.get(data.list_digest),
                is_responsive=not info.unresponsive_since_ms,
                follows_crash=info.claim in replacements,
            )
            for data, info in entries
        ]

    def _fetch_list(self, member: MemberData) -> Steps[tuple[Key, ...] | None]:
        """Return a member's list, or None if its leases do not have it. The member reports it if they are refused."""
        parts = []
        for part in range(member.list_parts):
            path = self._terms.paths.list_part(member.replica, part)
            page = expect((yield Describe(self._terms.namespace, path)), ClaimPage)
            parts += [info.data for info in page.claims if info.token and info.path == path]
        if formats.digest_list(parts) == member.list_digest:
            return formats.decode_list(parts)
        self._retry_soon()
        return None

    def _report_unowned(self, assignment: Assignment) -> None:
        count = len(assignment.unowned)
        if count == self._unowned_count:
            return
        self._unowned_count = count
        if not count:
            self._host.warn("every shard has an owner again")
            return
        if len(assignment.owners) < SHARDS_MAX:
            cause = "the replicas that list them are full or unresponsive; raise `capacity`, or add replicas"
        else:
            cause = f"the replicas' lists together have more than {SHARDS_MAX} shards"
        self._host.warn(f"{count} of {count + len(assignment.owners)} shards have no owner, because {cause}")


def _choose_namers(members: list[Member], assignment: Assignment) -> set[ReplicaId]:
    """Return one replica for each list that has shards without an owner. Only one with a share can be told."""
    unowned, owners = set(assignment.unowned), set(assignment.owners.values())
    candidates = [each for each in members if unowned and each.is_responsive and each.replica in owners]
    by_list = {each.keys: each.replica for each in reversed(candidates)}  # the oldest, which changes least often
    return {replica for keys, replica in by_list.items() if not unowned.isdisjoint(keys or ())}


def _find_replacements(members: list[ClaimInfo]) -> set[int]:
    """Return the claims of the members that follow a crash, given all members in the order in which they joined.

    Each crash explains only the first to join after it, which may have crashed too. If many replicas are replaced at
    once, the survivors would otherwise get all orphans.
    """
    crashes_ms = deque(sorted([info.unresponsive_since_ms for info in members if info.unresponsive_since_ms]))
    found = set()
    for info in members:
        if crashes_ms and info.since_ms >= crashes_ms[0] != info.unresponsive_since_ms:
            crashes_ms.popleft()
            found.add(info.claim)
    return found


def _request[T](request: PreparedRequest[T]) -> Steps[T]:
    result = yield request.operation
    if isinstance(result, LessorError):
        raise result
    return request.parse(result)
