"""A lease as its holder sees it: until when it is held, what became of it, and whom to tell."""

import datetime as dt
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, Self, TypeVar

from ...core.errors import BadRequest, LessorError
from ...core.wire.resources import Mode, Resource
from ...core.wire.results import ClaimPhase, ClaimStatus, NotHeld
from .. import clock
from ..durations import checked_gap
from ..errors import LeaseLost
from ..plain import plain
from ..sansio.records import LeaseRecord
from ..sansio.requests import ResultCallback, ignore_result
from ..states import LeaseState, Loss
from ..ticket import Ticket
from .connection import BaseConnection, SettableEvent
from .functions import check_callback
from .notify import SIGNALS, LeaseNotifier, LossAction, on_loss, post
from .process import check_fork

if TYPE_CHECKING:
    from .keeper import Keeper  # it needs much that few programs load otherwise

_OF_OTHERS: Final = (Loss.FORK, Loss.TAKEN_OVER, Loss.STOLEN, Loss.REPLACED)


def _sentence(loss: Loss | None, reason: str) -> str:
    return f"an operator broke it: {reason}" if loss is Loss.BROKEN else reason


class BaseLease:
    """What the leases of both clients have in common."""

    def __init__(
        self,
        connection: BaseConnection,
        record: LeaseRecord,
        *,
        on_lost: LossAction[Self] | None = None,
        keeper: bool = False,
    ) -> None:
        """Made by the client. `on_lost` says what to do when it is lost; a `keeper` process renews it too."""
        self._connection = connection
        self._protocol = connection.protocol
        self._own_record = record
        self._lost: SettableEvent | None = None
        self._ended: SettableEvent | None = None
        self._given_back = False
        self._let_go = False  # released while it was held, though the protocol may not know that yet
        self._keeper: Keeper | None = None
        if on_lost is not None:
            self._tell_first(on_loss(connection, on_lost=on_lost, make_lease=type(self)))
        if keeper:
            self._start_keeper(SIGNALS[plain(on_lost)] if isinstance(on_lost, str) else 0)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} token={self.token} {self.state.value}>"

    @property
    def _record(self) -> LeaseRecord:
        """The state of the lease in this process: in a forked child it is lost."""
        check_fork()
        return self._own_record

    @property
    def name(self) -> str:
        """The name of what is held."""
        return "/".join(self._record.path)

    @property
    def path(self) -> tuple[str, ...]:
        """The path of what is held, of the first resource if there are several."""
        return self._record.path

    @property
    def resources(self) -> tuple[Resource, ...]:
        """Everything that is held: paths, each to read, to write, or with a number of units."""
        return self._record.resources

    @property
    def namespace(self) -> str:
        """The namespace that the name is in."""
        return self._record.namespace

    @property
    def token(self) -> int:
        """The fencing token: larger than that of every grant before it in this cluster (P5)."""
        return self._record.token

    @property
    def holder(self) -> str:
        """The holder's name, as others see it."""
        return self._record.holder

    @property
    def data(self) -> bytes:
        """The data kept with the lease."""
        return self._record.data

    @property
    def held(self) -> bool:
        """Whether the lease is certainly still held: not released, not lost, and before its deadline."""
        return self.remaining() > 0

    @property
    def state(self) -> LeaseState:
        """HELD, JEOPARDY (held, but less than a third of its ttl is left unrenewed), LOST or RELEASED: as of now.

        RELEASED also while a request of this client is under way that may end it, such as a transaction; should that be
        declined, it is held again.
        """
        state = self._record.state
        if (self._record.laid_down or self._let_go) and not self._record.over:
            return LeaseState.RELEASED
        return LeaseState.LOST if not self._record.over and not self.held else state

    @property
    def lost_reason(self) -> str:
        """Why the lease was lost, "" while it is held or if it was released."""
        return self._how_lost()[1]

    @property
    def why_lost(self) -> str:
        """The same for use in a sentence; it says when the words are those of an operator."""
        return _sentence(*self._how_lost())

    @property
    def loss(self) -> Loss | None:
        """The kind of the loss, None while it is held or if it was released."""
        return self._how_lost()[0]

    def _how_lost(self) -> tuple[Loss | None, str]:
        if self._record.state is LeaseState.LOST:
            return self._record.loss, self._record.reason
        if self.state is not LeaseState.LOST:
            return None, ""
        # the client's thread has not noticed yet; if it has not even sent a renewal, the service is not the reason
        loss, reason = self._protocol.why_over(self._record, clock.now_ms())
        blameless = loss is Loss.UNREACHABLE and not self._record.renewing
        return (Loss.EXPIRED, "it expired") if blameless else (loss, reason)

    @property
    def renewal_lateness(self) -> float:
        """How many seconds too late the last renewal in the background began, or how long the next one is overdue."""
        late_ms = self._record.lateness_ms
        if self._record.auto_renew and self._record.ttl_ms and self.held and not self._record.renewing:
            late_ms = max(late_ms, clock.now_ms() - self._record.renew_at_ms)
        return late_ms / 1000

    @property
    def renewed_ago(self) -> float:
        """How many seconds ago the service said that the lease was granted or renewed."""
        return max(0, clock.now_ms() - self._record.renewed_ms) / 1000

    def remaining(self) -> float:
        """Return for how many seconds from now the lease is certainly held; 0.0 if it is not.

        It is measured by this machine's clock from when the request was sent, less a margin for clock drift. Each
        renewal extends it.
        """
        record = self._record
        if record.over or record.laid_down or self._let_go:
            return 0.0
        return max(0, self._protocol.safe_until_ms(record) - clock.now_ms()) / 1000

    def check(self) -> None:
        """Return if the lease is held.

        Raises:
            LeaseLost: it was lost or released; `loss` says which loss.

        >>> with client.lock("x") as lease:
        ...     lease.check()
        >>> lease.check()
        Traceback (most recent call last):
            ...
        lessor.client.errors.LeaseLost: 'x' is not held any more: it was released
        """
        if not self.held:
            raise self._is_lost()

    def progress(self) -> None:
        """Report that the work makes progress. With `progress_timeout`, a lease without progress is no longer renewed.

        >>> with client.lock("import", progress_timeout=60) as lease:
        ...     for file in ("a", "b"):
        ...         lease.progress()
        """
        if self._is_of_a_parent():
            return
        self._connection.do(lambda: self._protocol.progress(self._record))
        if self._keeper is not None:
            self._keeper.share_progress()

    def ticket(self) -> str:
        """Return a short text with which another thread, process or host can take over the lease: `client.resume`."""
        record = self._record
        place = (record.namespace, record.path, record.token, record.claim)
        return str(Ticket(*place, record.ttl_ms, record.holder, record.detached))

    def _take_status(self, status: ClaimStatus) -> None:
        """Take the new state of the claim after an amendment."""
        if status.phase == ClaimPhase.HELD:
            self._record.expires_at_ms = max(self._record.expires_at_ms, status.expires_at_ms)

    @contextmanager
    def _shrinking(self, count: int | None, *, to_read: bool) -> Iterator[None]:
        """Count less as held as soon as the request is sent, and as much as before only if it was certainly refused."""
        record, before, count = self._record, self._record.resources, plain(count)
        if count is not None:
            record.resources = tuple(
                [replace(each, count=min(count, each.count)) if each.mode == Mode.COUNT else each for each in before]
            )
        if to_read:
            record.resources = tuple(
                [replace(each, mode=Mode.READ) if each.mode == Mode.WRITE else each for each in before]
            )
        try:
            yield
        except LessorError as error:
            if not error.indefinite:
                record.resources = before
            raise

    def _on_change(self, callback: Callable[[Self, LeaseState], object]) -> None:
        if not callable(callback):
            raise BadRequest(f"the callback must be a function, got {callback!r:.80}")
        check_callback(callback, awaited=self._connection.awaits_callbacks, arguments=2)
        self._subscribe(
            register=lambda notifier: notifier.tell(callback),
            if_ended=lambda: post(self._connection, [partial(callback, self, self.state)]),
        )

    def _tell_first(self, step: Callable[[LeaseRecord], None]) -> None:
        """Call a step with each change as soon as it is noticed; the step must neither wait nor fail."""
        self._subscribe(register=lambda notifier: notifier.tell_first(step), if_ended=lambda: step(self._record))

    def _event(self) -> SettableEvent:
        """Return the event, for threads or for tasks, that is set when the lease is lost."""
        check_fork()
        if self._lost is None:
            event = self._lost = self._connection.make_event()
            self._subscribe(
                register=lambda notifier: notifier.set_on_loss(event), if_ended=lambda: self._set_if_lost(event)
            )
        return self._lost

    def _end_event(self) -> SettableEvent:
        """Return the event, for threads or for tasks, that is set when the lease is lost or released."""
        check_fork()
        if self._ended is None:
            event = self._ended = self._connection.make_event()
            self._subscribe(register=lambda notifier: notifier.set_on_end(event), if_ended=event.set)
        return self._ended

    def _begin_release(self, *, on_done: ResultCallback) -> None:
        """Begin to release the lease, without waiting; `on_done` is called once, with the answer or an error."""
        self._given_back = True
        if self._record.over or self._is_not_ours():
            on_done(NotHeld())
            return
        connection, protocol = self._connection, self._protocol
        connection.do(
            lambda: protocol.release(self._record, on_done=on_done, deadline_ms=connection.request_deadline_ms())
        )

    def _start_keeper(self, signal: int) -> None:
        """Start a helper process that also renews the lease, and sends this signal (0: none) if it is lost."""
        from .keeper import Keeper  # noqa: PLC0415 - few need it, and it needs much

        try:
            keeper = self._keeper = Keeper(self._protocol, self.ticket(), self._record, signal)
        except BaseException:  # for instance because no process can be started; nobody would ever release the lease
            self._begin_release(on_done=ignore_result)
            raise
        self._tell_first(keeper.changed)
        self._record.kept_until = keeper.until

    def _set_if_lost(self, event: SettableEvent) -> None:
        if self._record.state is LeaseState.LOST:
            event.set()

    def _subscribe(self, *, register: "Callable[[LeaseNotifier[Self]], None]", if_ended: Callable[[], None]) -> None:
        def step() -> None:
            if self._record.over:
                if_ended()
            else:
                register(LeaseNotifier.of(self._connection, self._record, make_lease=type(self)))

        self._connection.do(step)

    def _is_not_ours(self) -> bool:
        """Return whether there is nothing to release: it was released before, or belongs to another client now."""
        record = self._own_record
        return self._is_of_a_parent() or record.loss in _OF_OTHERS or record.state is LeaseState.RELEASED

    def _is_of_a_parent(self) -> bool:
        """Return whether this process was forked after the lease was acquired: its protocol does not run here."""
        return self._protocol is not self._connection.protocol

    def _check_ours(self) -> None:
        """Return if this process may send requests about the lease.

        Raises:
            LeaseLost: it belongs to the parent process.
        """
        if self._is_of_a_parent():
            raise self._is_lost()

    def _lost_before(self, what: str) -> LeaseLost | None:
        loss, reason = self._how_lost()
        text = f"{self.name!r} was lost before {what}: {_sentence(loss, reason)}"
        return LeaseLost(text, loss) if reason else None

    def _is_lost(self) -> LeaseLost:
        loss, reason = self._how_lost()
        return LeaseLost(f"{self.name!r} is not held any more: {_sentence(loss, reason) or 'it was released'}", loss)

    def expire_time_unsafe(self) -> int:
        """Return the deadline in milliseconds since the epoch on *this machine's wall clock*.

        It is unsafe because the wall clock may be set at any time, and because the process may pause between reading
        the clock and acting on it. (After TrexLock's call of this name.)
        """
        return clock.wall_ms(self._protocol.safe_until_ms(self._record))

    def expire_time_with_safety_gap(self, gap: dt.timedelta) -> dt.datetime:
        """Return the deadline minus `gap`. Work only before that time.

        It is an aware datetime, so that it cannot be compared with a number from another clock. Choose a gap that is at
        least as long as the longest step of work between two checks. (After TrexLock's call of this name.)

        >>> with client.lock("x", ttl=30) as lease:
        ...     dt.datetime.now(dt.UTC) < lease.expire_time_with_safety_gap(dt.timedelta(seconds=5))
        True
        """
        return clock.as_datetime(self.expire_time_unsafe()) - checked_gap(gap)


L = TypeVar("L", bound=BaseLease)


def leases_of(connection: BaseConnection, leases: Iterable[L]) -> list[L]:
    """Return several leases of one client as a list.

    Raises:
        BadRequest: something else than leases of this client was given.
    """
    wrong = "leases must be a list of leases of this client, got"
    if not isinstance(leases, Iterable):
        raise BadRequest(f"{wrong} {leases!r:.80}")
    found = list(leases)
    for each in list[object](found):
        if not isinstance(each, BaseLease) or each._connection is not connection:  # noqa: SLF001 - for our client, not users
            raise BadRequest(f"{wrong} {each!r:.80}")
    return found


def records_to_renew(leases: Iterable[BaseLease]) -> list[LeaseRecord]:
    """Return the records of leases, without those that are over or belong to a parent process."""
    return [lease._record for lease in leases if not (lease._is_of_a_parent() or lease._record.over)]  # noqa: SLF001 - for our client


def gone(lease: BaseLease) -> bool:
    """Return whether the lease was released, even if it had been lost before."""
    return lease._given_back or lease._record.state is LeaseState.RELEASED  # noqa: SLF001 - for our recipes, not users


def ends_by_max_hold(lease: BaseLease) -> bool:
    """Return whether `max_hold` ends the lease at its deadline, so that no renewal can extend it."""
    record, protocol = lease._record, lease._protocol  # noqa: SLF001 - for our own command, not users
    kind, _ = protocol.why_over(record, protocol.safe_until_ms(record))
    return kind is Loss.MAX_HOLD
