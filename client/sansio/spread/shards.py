"""The shards of one replica: claims their leases, and decides when their handlers start and stop.

Invariants:
- A handler starts only while its lease is held, and is told to stop as soon as that is in jeopardy.
- A lease is released only while no handler of its shard is running, and a shard has at most one running handler.
- The shards with a claim or a lease never outnumber the capacity.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from ....core.errors import LessorError
from ....core.text import format_command, format_name
from ....core.wire.commands import Describe
from ....core.wire.results import ClaimPage
from ...errors import expect
from ...states import LeaseState
from ..calls import ResultOrError
from ..causes import NESTING_RULE
from ..extensions.alarm import Alarm
from ..extensions.standing_claim import RELEASE_TIMEOUT_MS
from ..protocol import Protocol
from ..records import Acquire, AcquireResult, LeaseRecord
from .failing import FailingHandlers
from .formats import NO_PLAN, Key, Plan
from .host import Failure, Host, Item, Run, Terms
from .problems import REPEAT_MS, Problem, Problems

CLAIMS_AT_ONCE: Final = 64
"""A claim makes the old owner stop, so a large hand-over is paced to keep each shard idle only briefly."""

UNANSWERED_PER_SPREAD: Final = 512
UNANSWERED_MIN: Final = 2
"""How many claims may await the service's first response: for all replicas in the plan together, and at least for each.

More would not be granted sooner, but other clients would wait behind them, and the leader would refuse many as busy."""

REVIEWS_PER_TICK: Final = 128
"""Waking thousands of threads in one tick would hold up the client's renewals for seconds. It also bounds the releases
in flight."""

SWEEP_MS: Final = 250
"""The resolution of the shards' timers. A claim that has waited this long no longer counts in `CLAIMS_AT_ONCE`."""

RETRY_MS_MIN: Final = 1_000
RETRY_MS_MAX: Final = 30_000
"""The delay after a handler has ended unasked or a claim was refused. It doubles, until a run outlasts the maximum."""

REFUSAL_SPACING_MS: Final = 10
"""After a refused claim, the delay grows only to this much for each of the replica's shards."""

PATIENCE_MS: Final = 10_000
"""How long a handler may take to stop, or a lease to be granted, without a warning."""

CLAIM_PROBLEMS: Final = ("claim", "conflict", "wait")


@dataclass(slots=True, eq=False)
class _Slot:
    """A shard that the plan gives to this replica, or that it has yet to give up."""

    key: Key
    item: Item
    acquire: Acquire | None = None
    lease: LeaseRecord | None = None
    run: Run | None = None
    is_stopping: bool = False  # the running handler has been told to stop
    is_in_conflict: bool = False  # a parent or a child was held when that was last checked
    is_checking: bool = False
    awaits_successor: bool = False  # this lease's contention is being watched
    since_ms: int = 0  # when the claim was made, or the handler was started or told to stop
    retry_at_ms: int = 0
    retry_ms: int = RETRY_MS_MIN


class Shards:
    """Follows the plan. Events only mark a shard for review, and `_step` acts on it in the next tick."""

    def __init__(
        self,
        protocol: Protocol,
        terms: Terms,
        host: Host,
        problems: Problems,
        failing: FailingHandlers,
        *,
        on_empty: Callable[[], None],
    ) -> None:
        self._protocol = protocol
        self._terms = terms
        self._host = host
        self._problems = problems
        self._failing = failing
        self._on_empty = on_empty
        self._alarm = Alarm(protocol, self._step)
        self._items: Mapping[Key, Item] = {}
        self._plan = NO_PLAN
        self._share: dict[Key, None] = {}  # the listed shards that the plan gives to this replica
        self._may_claim = False
        self._is_leaving = self._is_closing = False
        self._slots: dict[Key, _Slot] = {}
        self._changed: dict[_Slot, None] = {}
        self._due_ms: dict[_Slot, int] = {}
        self._sweep_at_ms = 0
        self._unclaimed: dict[_Slot, None] = {}  # those that wait for their turn to be claimed
        self._recent_claims: dict[_Slot, None] = {}
        self._unanswered: set[_Slot] = set()  # those whose claim is neither granted nor queued yet
        self._outgoing: dict[_Slot, None] = {}  # those that run on until a successor is waiting
        self._occupied = 0  # how many have a claim or a lease
        self._releases = 0  # how many are in flight
        self._are_releases_failing = False

    @property
    def is_empty(self) -> bool:
        return not self._slots and not self._releases

    def list_unplanned(self) -> list[tuple[str, ...]]:
        """Return the listed shards that the plan gives to nobody, if it asks this replica to name them."""
        items = self._items if self._terms.replica in self._plan.namers else {}
        return [item.path for key, item in items.items() if self._plan.find_owner(key) is None]

    def set_items(self, items: Mapping[Key, Item]) -> None:
        self._items = items
        self._update_share()

    def set_plan(self, plan: Plan) -> None:
        self._plan, self._may_claim = plan, True
        self._update_share()

    def suspend_claims(self) -> None:
        """Make no claims until the next plan, because this one may be outdated."""
        self._may_claim = False

    def leave(self, *, at_once: bool) -> None:
        """Take no more shards. Stop each handler when its successor is waiting or the plan has none, or `at_once`."""
        self._is_leaving, self._is_closing = True, self._is_closing or at_once
        self._review_all()

    def on_handler_ended(self, run: Run, problem: Problem | None, failure: Failure | None) -> None:
        """Note that a handler has ended or could not start, and report the problem if there is one."""
        slot, now_ms = self._slots[run.key], self._protocol.now_ms
        assert slot.run is run
        self._problems.discard(("stop", "overlap"), slot.item.path)
        if problem is not None:
            self._problems.add(*problem, slot.item.path)
        self._failing.on_end(run, None if slot.is_stopping else failure)
        if not slot.is_stopping:
            if now_ms - slot.since_ms > RETRY_MS_MAX:
                slot.retry_ms = RETRY_MS_MIN
            self._back_off(slot)
        slot.run, slot.is_stopping = None, False
        self._mark(slot)

    # --- events ------------------------------------------------------------------------------------------------------

    def _update_share(self) -> None:
        self._share = dict.fromkeys(self._plan.select(self._terms.replica, self._items))
        for key in self._share:
            if key not in self._slots and self._is_wanted(key):
                self._slots[key] = _Slot(key, self._items[key])
        self._review_all()

    def _review_all(self) -> None:
        self._changed = dict.fromkeys(self._slots.values())
        self._alarm.set()

    def _mark(self, slot: _Slot) -> None:
        self._changed[slot] = None
        self._alarm.set()

    def _on_queued(self, slot: _Slot) -> None:
        self._unanswered.discard(slot)
        self._alarm.set()

    def _on_acquired(self, slot: _Slot, result: AcquireResult | LessorError) -> None:
        slot.acquire = None
        self._unanswered.discard(slot)
        self._recent_claims.pop(slot, None)
        try:
            slot.lease = expect(result, LeaseRecord)
        except LessorError as error:
            self._occupied -= 1
            self._problems.add("claim", f"the lease was refused: {error}; still trying", slot.item.path)
            self._retry_claim_later(slot)
        else:
            self._problems.discard(CLAIM_PROBLEMS, slot.item.path)
            slot.awaits_successor = False
            self._host.subscribe(slot.lease, partial(self._on_lease_change, slot))
        self._mark(slot)

    def _on_lease_change(self, slot: _Slot, lease: LeaseRecord) -> None:
        if lease is slot.lease:
            if lease.state is LeaseState.HELD:
                self._failing.on_resumed(slot.key)
            else:
                self._stop_handler(slot)  # now, because a client that has failed runs no further tick
            if lease.state is LeaseState.RELEASED:
                self._back_off(slot)  # by the handler itself, which may do so every time
            self._mark(slot)

    def _on_described(self, slot: _Slot, result: ResultOrError) -> None:
        """Take a claim out of the queue if a parent or a child is held, as when another replica lists one.

        It might never be granted. Meanwhile it would block the successors of the shards that are running.
        """
        slot.is_checking = False
        if self._slots.get(slot.key) is not slot or slot.lease is not None:
            return
        path, claims = self._terms.paths.shard(slot.item.path), result.claims if isinstance(result, ClaimPage) else ()
        relatives = [info for info in claims if info.token and all(each.path != path for each in info.resources)]
        slot.is_in_conflict = bool(relatives)
        if relatives:
            self._withdraw(slot)
            self._retry_claim_later(slot)
            text = (
                f"cannot run while {relatives[0].holder!r} holds {format_name(relatives[0].path)}, because "
                f"{NESTING_RULE}; do the replicas' lists conflict?"
            )
            self._problems.add("conflict", text, slot.item.path)
        self._mark(slot)

    def _on_released(self, result: ResultOrError) -> None:
        """The handler has ended, so a refusal changes nothing. The client logs a loss that it reveals."""
        self._releases -= 1
        self._are_releases_failing = isinstance(result, LessorError)
        self._alarm.set()

    # --- decisions ---------------------------------------------------------------------------------------------------

    def _step(self) -> None:
        now_ms = self._protocol.now_ms
        if now_ms >= self._sweep_at_ms:
            self._sweep_at_ms = now_ms + SWEEP_MS
            self._changed |= dict.fromkeys([slot for slot, due_ms in self._due_ms.items() if due_ms <= now_ms])
        for _ in range(min(len(self._changed), self._review_budget)):
            slot, _ = self._changed.popitem()
            if self._slots.get(slot.key) is slot:
                self._review(slot)
        while self._unclaimed and self._may_claim and self._has_room and not self._must_pace:
            slot, _ = self._unclaimed.popitem()
            if self._is_wanted(slot.key):  # otherwise its review is still to come
                self._claim(slot)
        if self._is_crowded:
            self._changed |= self._outgoing
        if self._changed and self._review_budget > 0:
            self._alarm.set(now_ms + 1)
        if self._due_ms:
            self._alarm.set(self._sweep_at_ms)
        if self.is_empty:
            self._on_empty()

    @property
    def _review_budget(self) -> int:
        """In an outage, waiting for each round of releases to time out would keep the other handlers running."""
        return REVIEWS_PER_TICK - (0 if self._are_releases_failing else self._releases)

    @property
    def _must_pace(self) -> bool:
        unanswered_max = max(UNANSWERED_MIN, UNANSWERED_PER_SPREAD // max(1, self._plan.replica_count))
        return len(self._recent_claims) >= CLAIMS_AT_ONCE or len(self._unanswered) >= unanswered_max

    @property
    def _has_room(self) -> bool:
        return self._occupied < self._terms.capacity

    @property
    def _is_crowded(self) -> bool:
        """Whether an incoming shard needs an outgoing one's place. Two full replicas could otherwise never swap."""
        return bool(self._unclaimed) and not self._has_room

    def _is_wanted(self, key: Key) -> bool:
        return not self._is_leaving and key in self._share

    def _review(self, slot: _Slot) -> None:
        self._outgoing.pop(slot, None)
        self._unclaimed.pop(slot, None)
        due_ms = self._due_ms.pop(slot, 0)
        if slot.lease is not None:
            self._review_holder(slot, slot.lease, due_ms)
        if slot.lease is not None:
            return
        if not self._is_wanted(slot.key):
            self._forget(slot)
        elif slot.acquire is not None:
            self._review_waiter(slot, slot.acquire, due_ms)
        elif self._protocol.now_ms < slot.retry_at_ms:
            self._due_ms[slot] = slot.retry_at_ms
        elif slot.is_in_conflict:
            self._check_for_conflict(slot)
        else:
            self._unclaimed[slot] = None

    def _review_holder(self, slot: _Slot, lease: LeaseRecord, due_ms: int) -> None:
        now_ms, must_give_up = self._protocol.now_ms, self._must_give_up(slot, lease)
        if slot.run is not None:
            if must_give_up:
                self._stop_handler(slot)
            if slot.is_stopping:
                effect = "another replica may now run it too" if lease.has_ended else "no other replica can run it"
                text = f"the handler was told to stop but is still running, so {effect}; it must check `shard.active`"
                self._warn_if_late(slot, due_ms, PATIENCE_MS, "overlap" if lease.has_ended else "stop", text)
        elif must_give_up:
            self._release(slot, lease)
        elif now_ms < slot.retry_at_ms:
            self._due_ms[slot] = slot.retry_at_ms
        elif lease.state is LeaseState.HELD:
            slot.item = self._items[slot.key]
            slot.run, slot.since_ms = Run(slot.key, slot.item, lease), now_ms
            self._failing.on_start(slot.run)
            self._host.start_handler(slot.run)

    def _must_give_up(self, slot: _Slot, lease: LeaseRecord) -> bool:
        if lease.has_ended or self._is_closing or slot.key not in self._items:
            return True
        if self._is_leaving and (slot.run is None or self._plan.find_owner(slot.key) is None):
            return True
        if slot.key in self._share:
            return False
        # The plan may name a replica that has died, or none at all, so keep working until a successor is in the queue.
        if lease.contended or self._is_crowded:
            return True
        if not slot.awaits_successor:
            slot.awaits_successor = True
            self._protocol.watch_contention(lease, partial(self._mark, slot))
        self._outgoing[slot] = None
        return False

    def _review_waiter(self, slot: _Slot, acquire: Acquire, due_ms: int) -> None:
        if slot in self._recent_claims:
            if self._protocol.now_ms < slot.since_ms + SWEEP_MS:
                self._due_ms[slot] = slot.since_ms + SWEEP_MS
                return
            del self._recent_claims[slot]
        if not acquire.claim:  # the service has not responded, which the client reports by itself
            self._due_ms[slot] = self._protocol.now_ms + RETRY_MS_MIN
            return
        if due_ms <= self._protocol.now_ms:
            self._check_for_conflict(slot)
        show = format_command("show", acquire.operation.resources[0].path, namespace=self._terms.namespace)
        text = f"still waiting for the lease; its holder may not have stopped, or may have crashed; see `{show}`"
        # A crashed replica's leases can outlast its membership by a third of their TTL.
        patience_ms = max(PATIENCE_MS, self._terms.ttl_ms // 2)
        self._warn_if_late(slot, due_ms, patience_ms, "wait", text)
        if self._protocol.now_ms >= slot.since_ms + patience_ms:
            self._failing.forget(slot.key)  # no run could clear the report

    def _warn_if_late(self, slot: _Slot, due_ms: int, patience_ms: int, kind: str, text: str) -> None:
        now_ms, due_ms = self._protocol.now_ms, max(due_ms, slot.since_ms + patience_ms)
        if now_ms >= due_ms:
            self._problems.add(kind, text, slot.item.path)
            due_ms = now_ms + REPEAT_MS
        self._due_ms[slot] = due_ms

    # --- actions -----------------------------------------------------------------------------------------------------

    def _claim(self, slot: _Slot) -> None:
        slot.since_ms = now_ms = self._protocol.now_ms
        self._occupied += 1
        self._recent_claims[slot] = None
        self._due_ms[slot] = now_ms + SWEEP_MS
        claim = self._terms.make_claim(self._terms.paths.shard(slot.item.path))
        acquire = self._protocol.acquire(claim, on_done=partial(self._on_acquired, slot))
        if not acquire.finished:
            slot.acquire, acquire.on_queued = acquire, partial(self._on_queued, slot)
            self._unanswered.add(slot)

    def _stop_handler(self, slot: _Slot) -> None:
        if slot.run is not None and not slot.is_stopping:
            slot.is_stopping, slot.since_ms = True, self._protocol.now_ms
            self._host.stop_handler(slot.run)

    def _release(self, slot: _Slot, lease: LeaseRecord) -> None:
        slot.lease = None
        self._occupied -= 1
        self._outgoing.pop(slot, None)
        if not lease.has_ended:
            self._releases += 1
            deadline_ms = self._protocol.now_ms + RELEASE_TIMEOUT_MS
            self._protocol.release(lease, on_done=self._on_released, deadline_ms=deadline_ms)

    def _forget(self, slot: _Slot) -> None:
        del self._slots[slot.key]
        self._failing.forget(slot.key)
        self._problems.discard(CLAIM_PROBLEMS, slot.item.path)
        self._withdraw(slot)

    def _withdraw(self, slot: _Slot) -> None:
        acquire, slot.acquire = slot.acquire, None
        if acquire is not None:
            self._occupied -= 1
            self._unanswered.discard(slot)
            self._recent_claims.pop(slot, None)
            self._protocol.abandon(acquire)

    def _check_for_conflict(self, slot: _Slot) -> None:
        if not slot.is_checking:
            slot.is_checking = True
            query = Describe(self._terms.namespace, self._terms.paths.shard(slot.item.path))
            self._protocol.call(query, on_done=partial(self._on_described, slot))

    def _retry_claim_later(self, slot: _Slot) -> None:
        """The shard is idle, so notice soon when it can run, but keep the rate of all the retries low."""
        self._back_off(slot, max(2 * RETRY_MS_MIN, REFUSAL_SPACING_MS * len(self._slots)))

    def _back_off(self, slot: _Slot, longest_ms: int = RETRY_MS_MAX) -> None:
        slot.retry_at_ms = self._protocol.now_ms + min(slot.retry_ms, longest_ms)
        slot.retry_ms = min(2 * slot.retry_ms, RETRY_MS_MAX)
