# Generated from client/aio/lock.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A lock by name: `with` and `acquire` wait for its lease, and any task may release it."""

import functools
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import NoReturn, ParamSpec, Protocol, TypeVar

from ...core.wire.commands import FOREVER
from ...core.wire.resources import Mode, Resource
from ...core.wire.validation import check_flag
from ..durations import Duration
from ..errors import AcquireTimeout, ClientClosed, LockMisused, ServiceBusy, Unavailable
from ..resources import format_resources
from ..shared.acquire_options import AcquireOptions
from ..shared.functions import check_decorated, finished
from ..shared.lease import gone
from ..shared.process import pickling_error
from ..shared.waiting import Wait
from ..shared.with_statement import Place, With, entering, for_each_with
from .connection import BlockingConnection
from .lease import Lease
from .task_id import current_task_id

log = logging.getLogger("lessor.client.lock")

P = ParamSpec("P")
R = TypeVar("R")


class AcquireFunction(Protocol):
    """The client method through which a lock acquires its lease."""

    def __call__(
        self, options: AcquireOptions[Lease], *, on_acquired: Callable[[Lease], object], wait: Wait
    ) -> Lease: ...


class Entered:
    """A lease that was acquired through a lock; `place`: where, if it was by a `with`.

    Such a lease is released when nothing refers to this any more.
    """

    def __init__(self, place: Place | None = None, *, by_hand: bool = False) -> None:
        """Begin in this thread, without the lease. `by_hand`: see `With`."""
        self.task_id = current_task_id()
        self.place = place
        self.by_hand = by_hand
        self.left = False
        self._lease: Lease | None = None
        self._releases = [None]  # one may be taken; whoever takes it is the only one
        self._ends: list[int] = []  # what wanted to end the body; the first one does

    @property
    def scoped(self) -> bool:
        """Whether a `with` has acquired it."""
        return self.place is not None

    @property
    def lease(self) -> Lease:
        """The lease."""
        assert self._lease is not None, "it was entered"
        return self._lease

    @property
    def inside(self) -> bool:
        """Whether it is not left yet, by the end of the body or by `release`."""
        return self._lease is not None and not self.left

    @property
    def to_release(self) -> bool:
        """Whether nobody has released the lease, which may be lost."""
        return self.inside and bool(self._releases) and not gone(self.lease)

    def take_release(self) -> bool:
        """Return whether the caller is to release it; True only once, though several threads may ask at a time."""
        try:
            self._releases.pop()
        except IndexError:
            return False
        return True

    def may_end(self, this: With) -> bool:
        """Return whether nothing else ends the body."""
        return not self._ends or self._ends[0] == id(this)

    def take_end(self, this: With) -> bool:
        """Return whether this is to end the body; True for one only, though several threads may ask at a time."""
        self._ends.append(id(this))
        return self.may_end(this)

    def keep(self, lease: Lease) -> None:
        """Have the lease."""
        self._lease = lease
        if self.scoped:
            lease._connection.release_with(self, lease._record)  # noqa: SLF001 - a part of the lease

    def leave(self) -> None:
        """End with an error: the lease is released in the background, if it is not yet."""
        self.left = True
        if self._lease is not None:
            self._lease._give_back()  # noqa: SLF001 - a part of the lease


class Lock:
    """A lock by name. Use it in `with`, which returns the lease, or call `acquire` and `release`.

    >>> lock = client.lock("x", ttl=30)
    >>> with lock as lease:
    ...     print(lease.held)
    True
    >>> print(lock.acquire(timeout=5), lock.owned(), lock.lease.token > lease.token)
    True True True
    >>> lock.release()
    >>> print(lock.locked())
    False
    """

    def __init__(
        self,
        connection: BlockingConnection,
        options: AcquireOptions[Lease],
        *,
        acquire: AcquireFunction,
        is_held: Callable[[Sequence[Resource]], bool],
        wait_for_release: bool = True,
    ) -> None:
        """Made by `Client.lock`."""
        self._connection = connection
        self._acquire = acquire
        self._is_held = is_held
        self._options = options
        self._wait_for_release = wait_for_release
        self._entered: list[Entered] = []
        self._waits: list[Wait] = []

    def __repr__(self) -> str:
        return f"<Lock {format_resources(self._options.resources)}>"

    def __reduce__(self) -> NoReturn:
        raise pickling_error(self, "make it in the other process, with client.lock(...) of a client there")

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        """Decorate a function, so that each call runs in a `with` of this lock.

        Raises:
            BadRequest: the body of the function would not run within the call, as that of a generator.

        >>> @client.lock("x")
        ... def holders():
        ...     return len(client.describe("x"))
        >>> print(holders())
        1
        """
        check_decorated(function, awaited=False)

        @functools.wraps(function)
        def locked(*arguments: P.args, **options: P.kwargs) -> R:
            with self:
                return finished(function, function(*arguments, **options))

        return locked

    @property
    def lease(self) -> Lease | None:
        """The lease that `release` would release, with its fencing token; None if there is none."""
        entered = self._last()
        return None if entered is None else entered.lease

    def acquire(  # the arguments of `threading.Lock`
        self,
        blocking: bool = True,  # noqa: FBT001, FBT002
        timeout: Duration | None = -1,
    ) -> bool:
        """Wait for the lease; return whether it was acquired. It is renewed in the background until `release`.

        If the program forgets this object without a release, the lease is held until the client is closed.

        Args:
            blocking: False: do not wait for a holder.
            timeout: how long to wait; None: forever; -1: as long as `Client.lock` was told, by default forever.

        Raises:
            LockMisused: this thread holds the lock already, and would wait for itself forever.
            AcquireTimeout: the service did not answer in time, so the claim may still be granted: `indefinite` is true.
            AcquireCancelled: `cancel` was called meanwhile.
            Unavailable, ServiceBusy, BadRequest: as `Client.acquire`.

        >>> lock, other = client.lock("x"), client.lock("x")
        >>> print(lock.acquire(), other.acquire(blocking=False), other.acquire(timeout=0.1))
        True False False
        >>> lock.release()
        """
        options = self._options.with_timeout(blocking=blocking, timeout=timeout)
        self._check_not_held_here(forever=options.wait_ms == FOREVER)
        entered, wait = Entered(), Wait()
        try:
            self._enter(entered, wait, options)
        except BaseException as error:
            self._leave(entered, wait)
            if isinstance(error, AcquireTimeout) and not error.indefinite:
                return False
            raise
        else:  # nothing is called after this, so no signal handler can run in between
            return True

    def release(self, *, wait: bool | None = None) -> None:
        """Release what was acquired last through this object, and not released yet.

        What this thread has acquired comes first; if it has nothing, what another one has.

        If the service does not answer, the client keeps trying in the background, or the lease ends by itself.
        `wait` is as for `Lease.release`; by default, what `Client.lock` was told.

        Raises:
            LockMisused: nothing is acquired that was not released.
            LeaseLost: it had been lost, so some of the work was done without it.
        """
        if wait is not None:
            check_flag("wait", wait)
        entered: Entered | None = None
        try:
            entered = self._to_release()
            while not entered.take_release():  # another thread was faster
                entered = self._to_release()
            if entered.scoped and entered.task_id != current_task_id():
                log.warning("%r was released while somebody else is in its `with`, which goes on without it", self)
            lost = entered.lease._lost_before("it was released")  # noqa: SLF001 - a part of the lease
            with suppress(Unavailable, ServiceBusy, ClientClosed):
                entered.lease.release(wait=self._wait_for_release if wait is None else wait)
        except BaseException:  # it may come from a signal handler, before anything was done
            if entered is not None:
                entered.lease._give_back()  # noqa: SLF001 - a part of the lease
            raise
        finally:
            self._forget()
        if lost is not None:
            raise lost

    def locked(self) -> bool:
        """Return whether anybody holds the lock now, in whatever way: a reader or one unit of a semaphore counts too.

        Raises:
            Unavailable: as `Client.acquire`.
        """
        return self._is_held(self._options.resources)

    def owned(self) -> bool:
        """Return whether a lease acquired through this object is certainly held now. The service is not asked."""
        return any(entered.inside and entered.lease.held for entered in list(self._entered))

    def cancel(self) -> bool:
        """End the waits of this object, from any thread; False if nobody waits now.

        Whoever waits gets AcquireCancelled. What was granted just before is held, and a later `with` waits again.

        >>> lock = client.lock("x")
        >>> print(lock.cancel())
        False
        """
        waits = [wait for wait in list(self._waits) if not wait.over]
        for wait in waits:
            self._connection.tell(wait.cancel)
        return bool(waits)

    def __enter__(self) -> Lease:
        """Wait for the lease, and return it.

        Raises:
            LockMisused: this thread holds the lock already, and would wait for itself forever.
            AcquireTimeout, Unavailable, ServiceBusy, BadRequest: as `Client.acquire`; the body is not entered.
            AcquireCancelled: `cancel` was called meanwhile.
        """
        return self._begin(*entering())

    def _begin(self, this: With, place: Place) -> Lease:
        self._check_not_held_here(forever=self._options.wait_ms == FOREVER, scoped=True)
        entered, wait = Entered(place, by_hand=this.by_hand), Wait()
        this.begun = entered
        try:
            lease = self._enter(entered, wait, self._options)
        except BaseException:
            self._leave(entered, wait)
            raise
        else:  # nothing is called after this, so no signal handler can run in between
            return lease

    def _end(
        self, _kind: type[BaseException] | None, error: BaseException | None, _trace: TracebackType | None, this: With
    ) -> None:
        """Release the lease.

        Raises:
            LeaseLost: it was lost while the body ran.
            LockMisused: without a `with`, it is unclear which lease is meant; nothing is released.
        """
        try:
            entered = self._body(this)
            entered.lease._end_body(error, wait=self._wait_for_release)  # noqa: SLF001 - a part of the lease
        except BaseException as problem:  # it may come from a signal handler, before anything was done
            if this.begun is not None or not isinstance(problem, LockMisused):
                self._body(this).leave()
                self._forget()
            raise
        finally:
            this.begun = None  # it may be called again, if not by a `with`
        entered.left = True
        self._forget()

    __exit__ = for_each_with(_end)

    def _enter(self, entered: Entered, wait: Wait, options: AcquireOptions[Lease]) -> Lease:
        self._waits.append(wait)
        self._entered.append(entered)
        lease = self._acquire(options, on_acquired=entered.keep, wait=wait)
        self._forget()
        return lease

    def _leave(self, entered: Entered, wait: Wait) -> None:
        wait.over = True
        entered.leave()
        self._forget()

    def _body(self, this: With) -> Entered:
        """Return what this `with` has entered.

        Without one: what this thread has entered last without one; if it has nothing, what another one has.

        Raises:
            LockMisused: there is nothing, or several others have entered.
        """
        while this.begun is None:
            bodies = [each for each in list(self._entered) if each.by_hand and each.inside and each.may_end(this)]
            mine = [each for each in bodies if each.task_id == current_task_id()]
            if not mine and len(bodies) != 1:
                name = format_resources(self._options.resources)
                raise LockMisused(
                    f"{name} was entered {len(bodies)} times without a `with`, and "
                    "not by whoever leaves it now, so nothing was released; use a lock object for each time"
                )
            last = (mine or bodies)[-1]
            if last.take_end(this):
                this.begun = last
        entered: Entered = this.begun
        return entered

    def _to_release(self) -> Entered:
        """Return what `release` releases.

        Raises:
            LockMisused: there is nothing.
        """
        found = self._last()
        if found is None:
            name = format_resources(self._options.resources)
            raise LockMisused(f"{name} is not acquired through this lock, or was released before")
        return found

    def _last(self) -> Entered | None:
        """Return what can be released: the last entry of this thread, else of another one, bodies last."""
        found = [each for each in list(self._entered) if each.to_release]
        mine = [each for each in found if each.task_id == current_task_id()]
        return next(reversed(mine or [each for each in found if not each.scoped] or found), None)

    def _check_not_held_here(self, *, forever: bool, scoped: bool = False) -> None:
        """Refuse to wait for this thread itself; `scoped`: by a `with`.

        That one may wait for a body that this thread has begun but does not run now, since another one may end it.

        Raises:
            LockMisused: it would wait forever.
        """
        mine = [each for each in list(self._entered) if each.to_release and each.task_id == current_task_id()]
        alone = Mode.WRITE in [resource.mode for resource in self._options.resources]
        for entered in mine:
            if not entered.lease.held:
                if not entered.scoped and not scoped:
                    entered.leave()  # it was lost, and this thread begins anew
            elif alone and forever and not (scoped and entered.place and not entered.place.is_around()):
                name = format_resources(self._options.resources)
                raise LockMisused(
                    f"{name} is acquired already by whoever asks, who would wait forever; "
                    "release it first, or use client.reentrant_lock if the same caller is to enter again"
                )

    def _forget(self) -> None:
        # one by one, since other threads may add theirs at the same time
        for entered in [each for each in self._entered if each.left or _is_released(each)]:
            with suppress(ValueError):
                self._entered.remove(entered)
        for wait in [each for each in self._waits if each.over]:
            with suppress(ValueError):
                self._waits.remove(wait)


def _is_released(entered: Entered) -> bool:
    return not entered.scoped and entered.inside and not entered.to_release
