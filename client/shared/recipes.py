"""What the recipes of both clients share, without any I/O: the names that they use, and what answers mean."""

import enum
import random
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, Generic, Literal, TypeVar

from ...core import limits
from ...core.errors import BadRequest, LessorError
from ...core.value import frozen
from ...core.wire.events import DELETED, OWNERS_CHANGED, Event
from ...core.wire.validation import check_path
from ..durations import Duration, milliseconds, ttl_milliseconds
from ..errors import LockMisused
from ..plain import plain
from ..resources import Name, path_of, several
from ..sansio.watch import WatchEvent
from ..views import LeaseView
from .lease import BaseLease
from .notify import check_on_lost

L = TypeVar("L", bound=BaseLease)

LOOK_S: Final = 1.0
"""How often a party that waits for an event checks that its own lease is still held."""

LEAVE_S: Final = 1.0
"""How long a party that gives up at a barrier waits for the gate, to leave in order. Others hold the gate for moments
only, unless one of them has died or holds the barrier's name."""

TRY_AGAIN_S: Final = 10.0
"""How often tasks are tried without an event: a name may become free without one, for instance after a lock delay."""

GROUP_SIZE_MAX: Final = limits.SEMAPHORE_LIMIT_MAX
"""A group is a semaphore of which each member holds a unit, so that it can exist without members. It never runs out."""

ENDPOINTS: Final = ("LESSOR_ENDPOINTS", "tcp://127.0.0.1:7411")
"""Where a job without a client finds the service: an environment variable, and the endpoint if it is not set."""


class Skipped(enum.Enum):
    """What a singleton returns if it was skipped, because it ran elsewhere or had just run. It is false.

    As an enum, it keeps its identity through pickling, and type checkers understand `result is SKIPPED`.
    """

    SKIPPED = "SKIPPED"

    def __bool__(self) -> Literal[False]:
        return False

    def __repr__(self) -> str:
        return self.name

    __str__ = __repr__


SKIPPED: Final = Skipped.SKIPPED


class LeadershipChanged(LessorError):
    """Another candidate leads now, or nobody. Work that relied on the former leader must stop."""


class NoSuchGroup(LessorError):
    """The group was not created, or was deleted."""


class GroupNotEmpty(LessorError):
    """A group that has members cannot be deleted."""


class MemberExists(LessorError):
    """The group has a member of this name."""


@frozen
class Leader:
    """The leader: its name, its value, and the fencing token of its leadership (0: this candidate waits to lead)."""

    holder: str
    value: bytes
    token: int


@frozen
class Member:
    """A member of a party: its name, its data, and the token of its lease."""

    holder: str
    data: bytes
    token: int


def checked(name: Name, ttl: Duration | None) -> None:
    """Refuse an invalid recipe on the line that makes it.

    Raises:
        BadRequest: the name or the ttl is invalid.
    """
    check_path(path_of(name))
    check_ttl(ttl)


def check_ttl(ttl: Duration | None) -> None:
    """Refuse an invalid ttl.

    Raises:
        BadRequest: it is out of bounds.
    """
    if ttl is not None:
        ttl_milliseconds(ttl)


def check_job(
    name: Name, ttl: Duration | None, timeout: Duration | None, min_hold: Duration, on_lost: object, *, awaited: bool
) -> None:
    """Refuse an invalid job on the line that defines it, instead of when it runs first.

    Raises:
        BadRequest: an argument is out of bounds.
    """
    checked(name, ttl)
    check_path(started(name))
    check_on_lost(on_lost, awaited=awaited)
    if timeout is not None:
        milliseconds(timeout, "timeout", 0, limits.WAIT_MS_MAX)
    if milliseconds(min_hold, "min_hold"):
        milliseconds(min_hold, "min_hold other than 0", limits.TTL_MS_MIN)


def under(name: Name, *parts: str) -> tuple[str, ...]:
    """Return a path under a name."""
    return (*path_of(name), *parts)


def started(name: Name) -> tuple[str, ...]:
    """Return what is held while a job must not start again; it does not overlap the job's name or names below it.

    Raises:
        BadRequest: it is no name.
    """
    path = path_of(name)
    if not path:
        raise BadRequest("a job has a name")
    return (*path[:-1], f"{path[-1]}.started")


def leader_of(views: Iterable[LeaseView], name: Name) -> Leader | None:
    """Return who leads, from the description of a name."""
    for view in _held(views, path_of(name)):
        return Leader(view.holder, view.data, view.token)
    return None


def candidates_of(views: Iterable[LeaseView], name: Name) -> list[Leader]:
    """Return who leads and then who waits, in order, from the description of a name."""
    path = path_of(name)
    return [Leader(view.holder, view.data, view.token) for view in views if view.path == path]


def same_leader(one: Leader | None, other: Leader | None) -> bool:
    """Return whether the same one leads, whatever value it has proclaimed; nobody is the same as nobody."""
    return (one.token if one else 0) == (other.token if other else 0)


def changed(before: Leader | None) -> LeadershipChanged:
    """Return the error that says that the leader has changed."""
    return LeadershipChanged(f"{before.holder!r} does not lead any more" if before else "there is a leader now")


def untold(error: Exception) -> LeadershipChanged:
    """Return the error that says that the scope can no longer notice a change."""
    why = LeadershipChanged(f"who leads cannot be told any more: {error!r}")
    why.__cause__ = error
    return why


def members_of(views: Iterable[LeaseView], name: Name) -> list[Member]:
    """Return the members, in the order in which they joined, from the description of a name."""
    return [Member(view.holder, view.data, view.token) for view in _held(views, path_of(name))]


def _held(views: Iterable[LeaseView], path: tuple[str, ...]) -> list[LeaseView]:
    return [view for view in views if not view.waiting and view.path == path]


def owners_may_differ(told: WatchEvent) -> bool:
    """Return whether the holders may have changed, so that they must be read again."""
    return not isinstance(told, Event) or told.kind in OWNERS_CHANGED


def may_open(told: WatchEvent | None) -> bool:
    """Return whether the gate of a barrier may have opened, so that it must be read again."""
    return told is not None and (not isinstance(told, Event) or told.kind in DELETED)


def arrived(views: Iterable[LeaseView], name: Name, round_: bytes) -> int:
    """Return how many have come in this round of a barrier."""
    return sum(member.data == round_ for member in members_of(views, name))


def check_count(what: str, number: object) -> int:
    if not isinstance(number, int) or isinstance(number, bool) or number < 1:
        raise BadRequest(f"{what} a whole number from 1 on, not {number!r}")
    return plain(number)


class Deadline:
    """A deadline for several waits in a row."""

    def __init__(self, now: Callable[[], float], timeout: Duration | None) -> None:
        """Begin now; None: without end."""
        self._now = now
        self._at = None if timeout is None else now() + milliseconds(timeout) / 1000

    def left(self) -> float | None:
        """Return the seconds that are left, None: without end."""
        return None if self._at is None else max(0.0, self._at - self._now())

    @property
    def over(self) -> bool:
        """Whether nothing is left."""
        return self.left() == 0.0

    def left_at_most(self, seconds: float) -> float:
        """Return for how long to wait now."""
        left = self.left()
        return seconds if left is None else min(seconds, left)


class Entry(Generic[L]):
    """A lease that a thread or task has taken; `scoped`: until the end of a `with`."""

    __slots__ = ("__weakref__", "lease", "left", "releasers", "scoped", "task_id")

    def __init__(self, task_id: int, lease: L, *, scoped: bool) -> None:
        self.task_id = task_id
        self.lease = lease
        self.scoped = scoped
        self.left = False
        self.releasers: list[object] = []

    def take_release(self, releaser: object) -> bool:
        """Return whether the caller is to release it; True for one only, though several threads may ask at a time."""
        self.releasers.append(releaser)
        return self.releasers[0] is releaser


class LeaseStack(Generic[L]):
    """The leases that threads or tasks have taken through one object, each task its own.

    Those of a `with` are kept until its end. Others no longer count once they were released in another way, such as by
    the lease's own `with` or `release`.
    """

    def __init__(self, *, is_released: Callable[[L], bool]) -> None:
        self._is_released = is_released
        self._entries: list[Entry[L]] = []

    def push(self, task_id: int, lease: L, *, scoped: bool = False) -> None:
        """Keep a lease; `scoped`: until the end of a `with`."""
        self.add(Entry(task_id, lease, scoped=scoped))

    def add(self, entry: Entry[L]) -> None:
        """Keep a lease until the entry is marked as left, or taken from here."""
        self._forget()
        self._entries.append(entry)

    def top(self, task_id: int) -> L | None:
        """Return the last lease of a task that it has not released."""
        entries = [entry for entry in self._entries if entry.task_id == task_id and not entry.left]
        leases = [entry.lease for entry in entries if not self._is_released(entry.lease)]
        return leases[-1] if leases else None

    def acquired(self, task_id: int) -> Entry[L]:
        """Return what a task has acquired last, other than by a `with`, which releases its own.

        Raises:
            BadRequest: it has acquired nothing here.
        """
        self._forget()
        return _last([entry for entry in self._entries if entry.task_id == task_id and not entry.scoped])

    def releasable(self) -> list[Entry[L]]:
        """Return what any task has acquired, other than by a `with`, and nobody has begun to release."""
        self._forget()
        return [entry for entry in list(self._entries) if not entry.scoped and not entry.releasers]

    def leave(self, entry: Entry[L]) -> bool:
        """Mark an entry as left. Return whether to release its lease, because its task has no other entry for it."""
        entry.left = True
        return self.top(entry.task_id) is not entry.lease

    def entered(self, task_id: int) -> Entry[L]:
        """Return the entry of the `with` that this task leaves now; if it has none, one of another task."""
        scoped = [entry for entry in list(self._entries) if entry.scoped and not entry.left]
        return _last([entry for entry in scoped if entry.task_id == task_id] or scoped)

    def _forget(self) -> None:
        gone = [entry for entry in self._entries if entry.left or (self._is_released(entry.lease) and not entry.scoped)]
        for entry in gone:
            with suppress(ValueError):  # in place, since other threads change the list at the same time
                self._entries.remove(entry)


def _last(entries: list[Entry[L]]) -> Entry[L]:
    if not entries:
        raise LockMisused("nothing was acquired here that could be released")
    return entries[-1]


class Share(Generic[L]):
    """Decides which tasks to try for, to hold up to `capacity` of them, and which grants are too many."""

    def __init__(self, names: Iterable[Name], capacity: int, rng: random.Random | None = None) -> None:
        """Start with nothing. The tasks are tried in random order, so that workers get different ones."""
        self.capacity = check_count("the capacity of a worker is", capacity)
        self._names = {path_of(name): name for name in several(names)}
        if not self._names:
            raise BadRequest("name at least one task")
        for path in self._names:
            check_path(path)
        order = list(self._names)
        (rng or random.SystemRandom()).shuffle(order)
        self._open = deque(order)  # as far as is known, nobody holds them
        self.held: list[L] = []
        self.won: deque[L] = deque()

    def prune(self) -> None:
        """Forget what is not held any more."""
        for lease in [lease for lease in self.held if not lease.held]:
            self.held.remove(lease)
            if lease in self.won:
                self.won.remove(lease)
            self._reopen(lease.path)

    def to_try(self) -> list[Name]:
        """Return the tasks to try for now, all at the same time; none while the capacity is used up."""
        if len(self.held) >= self.capacity:
            return []
        mine = {lease.path for lease in self.held}
        paths = [path for path in self._open if path not in mine]
        self._open.clear()
        return [self._names[path] for path in paths]

    def take(self, leases: Sequence[L]) -> list[L]:
        """Keep grants up to the capacity, and return the others."""
        extra = []
        for lease in leases:
            if len(self.held) < self.capacity:
                self.held.append(lease)
                self.won.append(lease)
            else:
                extra.append(lease)
                self._reopen(lease.path)
        return extra

    def told(self, told: WatchEvent | None) -> None:
        """Take what the watch has told, and note which tasks may be free now; None: any of them may be."""
        if not isinstance(told, Event):
            for path in self._names:
                self._reopen(path)
        elif told.kind in OWNERS_CHANGED and told.kind != "granted":
            for path in (told.path, *told.others):
                self._reopen(path)

    def _reopen(self, path: tuple[str, ...]) -> None:
        if path in self._names and path not in self._open:
            self._open.append(path)
