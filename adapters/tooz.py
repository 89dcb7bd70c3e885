"""The tooz backend `lessor://host:port,host:port/namespace?timeout=5`: groups, leaders and locks."""

from __future__ import annotations  # tooz before 9 has no generic classes

import datetime as dt
import logging
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeVar

import tooz
from oslo_utils import netutils
from tooz import coordination, locking, utils

from ..client.durations import milliseconds
from ..client.errors import AcquireTimeout, LessorError, NotHeldError, Unavailable
from ..client.resources import read, write
from ..client.shared.recipes import GroupNotEmpty, Member, MemberExists, NoSuchGroup
from ..client.states import Loss
from ..client.sync.client import Client, Lease, Lock
from ..client.sync.recipes.election import Leadership
from ..client.sync.recipes.group import Group
from ..core import limits

T = TypeVar("T")

TIMEOUT: Final = "10"
"""The default of the option `timeout`, in seconds: as of the drivers for ZooKeeper and of a client's session."""

OPTIONS: Final = ("timeout", "membership_timeout", "leader_timeout", "lock_timeout", "namespace")
"""The options that several drivers of tooz have, apart from those for their own transports."""

log = logging.getLogger("lessor.adapters.tooz")


@contextmanager
def _translated() -> Iterator[None]:
    """Raise errors of lessor as those of tooz."""
    try:
        yield
    except Unavailable as error:
        raise coordination.ToozConnectionError(str(error)) from error
    except AcquireTimeout as error:
        raise coordination.OperationTimedOut(str(error)) from error
    except LessorError as error:
        raise tooz.ToozError(str(error)) from error


def _text(name: str | bytes) -> str:
    """Return the name of a member, group or lock, which tooz has as bytes, as text."""
    try:
        return name.decode() if isinstance(name, bytes) else name
    except UnicodeDecodeError as error:
        raise tooz.ToozError(f"names must be UTF-8, got {name!r:.80}") from error


def _ttl(options: dict[str, Any], name: str, default: float) -> float:
    """Return the option that sets the ttl of one kind of lease."""
    seconds = _seconds(options, name, default)
    with _translated():
        milliseconds(seconds, name, limits.TTL_MS_MIN, limits.TTL_MS_MAX)
    return seconds


def _seconds(options: dict[str, Any], name: str, default: float | str) -> float:
    value = options.get(name, default)
    try:
        return float(value)
    except (TypeError, ValueError) as error:
        raise tooz.ToozError(f"{name} must be a number of seconds, got {value!r}") from error


@dataclass(slots=True)
class _Membership:
    """A group that the coordinator has joined and not left. Its lease is replaced if it is lost."""

    group_id: bytes
    lease: Lease
    rejoined: bool = False


@dataclass(slots=True)
class _ProcessState:
    """What a forked child must not inherit: its parent has the threads, the memberships and the leaderships."""

    executor: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1))  # one: calls stay in order
    members: dict[str, _Membership] = field(default_factory=dict)
    members_lock: threading.Lock = field(default_factory=threading.Lock)  # a heartbeat must not undo a `leave_group`
    leaderships: dict[str, Leadership] = field(default_factory=dict)


class LessorLock(locking.Lock):
    """A lock of tooz, exclusive or shared. It is renewed in the background, without heartbeats."""

    def __init__(self, name: bytes, client: Client | Callable[[], Client], ttl: float) -> None:
        """Made by `LessorDriver.get_lock`, with a function: a coordinator that is started again has a new client."""
        super().__init__(name)
        self._client = client if callable(client) else lambda: client
        self._path = ("tooz", "locks", _text(name))
        self._ttl = ttl
        self._locks: list[Lock] = []  # one for each call of `acquire` that waits or was not released

    @property
    def acquired(self) -> bool:
        """Whether there is something to release."""
        return self._last() is not None

    def is_still_owner(self) -> bool:
        """Return whether the lock is certainly held."""
        return any(lock.owned() for lock in list(self._locks))

    def acquire(self, blocking: bool = True, shared: bool = False, timeout: float | None = None) -> bool:  # noqa: FBT001, FBT002
        """Acquire it, alone or together with others who share it; False if it was not free in time."""
        blocking, timeout = utils.convert_blocking(blocking, timeout)
        with _translated():
            lock = self._client().lock((read if shared else write)(*self._path), self._ttl)
            self._locks.append(lock)
            try:
                return lock.acquire(blocking=blocking, timeout=timeout if blocking else 0)
            finally:
                if lock.lease is None:
                    with suppress(ValueError):
                        self._locks.remove(lock)

    def release(self) -> bool:
        """Release what was acquired last; False if that is nothing, or was lost."""
        lock = self._last()
        if lock is None or (lease := lock.lease) is None:
            return False
        if not lease.held:  # a `with` of tooz ignores the result
            log.warning("the lock %r was lost before it was released", self._path[-1])
        try:
            with _translated():
                return lease.release()
        finally:
            with suppress(ValueError):
                self._locks.remove(lock)

    def break_(self) -> bool:
        """End the lock of whoever holds it; False if nobody does."""
        with _translated():
            held = [view for view in self._client().describe(self._path) if not view.waiting]
            for view in held:
                with suppress(NotHeldError):
                    self._client().break_lease(view.token, "it was broken through tooz")
        return bool(held)

    def _last(self) -> Lock | None:
        return next((lock for lock in reversed(list(self._locks)) if lock.lease is not None), None)


class LessorDriver(coordination.CoordinationDriverCachedRunWatchers):
    """Groups, leaders and locks of tooz, on a lessor cluster.

    Members and leaders stay only as long as `heartbeat` is called, as by `start(start_heart=True)`. One heartbeat
    renews all groups in one request, and rejoins those whose membership has expired.
    """

    CHARACTERISTICS = (
        coordination.Characteristics.DISTRIBUTED_ACROSS_THREADS,
        coordination.Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        coordination.Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        coordination.Characteristics.LINEARIZABLE,
        coordination.Characteristics.SEQUENTIAL,
        coordination.Characteristics.CAUSAL,
        coordination.Characteristics.SERIALIZABLE,
        coordination.Characteristics.SAME_VIEW_UNDER_PARTITIONS,
        coordination.Characteristics.SAME_VIEW_ACROSS_CLIENTS,
    )

    def __init__(self, member_id: bytes, parsed_url: netutils.SplitResult, options: dict[str, Any]) -> None:
        """Check the URL; `start` connects."""
        super().__init__(member_id, parsed_url, options)
        given = utils.collapse(options)
        if unknown := sorted(given.keys() - set(OPTIONS)):
            raise tooz.ToozError(f"unknown option {', '.join(unknown)}; the options are {', '.join(OPTIONS)}")
        self._timeout = _seconds(given, "timeout", TIMEOUT)
        self._member = _text(member_id)
        self._endpoints = [f"tcp://{place}" for place in parsed_url.netloc.split(",")]
        in_path = parsed_url.path.strip("/")
        self._namespace = _text(given.get("namespace", in_path or "default"))
        if in_path not in ("", self._namespace):
            raise tooz.ToozError(f"the URL names two namespaces, {in_path!r} and {self._namespace!r}; give one")
        self._connection = self._connect()  # so that a wrong argument is refused here
        self._membership_ttl = _ttl(given, "membership_timeout", self._timeout)
        self._leader_ttl = _ttl(given, "leader_timeout", self._timeout)
        self._lock_ttl = _ttl(given, "lock_timeout", self._timeout)
        self._states = {os.getpid(): _ProcessState()}
        self._start_heart = False
        self._stopping = False

    @property
    def _state(self) -> _ProcessState:
        """The state of this process. A fork is detected by the process ID, since uWSGI runs no hooks."""
        pid = os.getpid()
        if pid not in self._states:
            state = _ProcessState()
            if self._states.setdefault(pid, state) is state:  # atomic, where an inherited lock might be held
                self._states = {pid: state}
                self._joined_groups = set()
                self.heart = coordination.Heart(self)
                if self._start_heart and not self._stopping:
                    self.heart.start()
        return self._states[pid]

    def _connect(self) -> Client:
        with _translated():
            return Client(
                self._endpoints,
                self._namespace,
                holder=self._member,
                session_timeout=self._timeout,
                request_timeout=self._timeout,
                description="tooz",
            )

    def start(self, start_heart: bool = False) -> None:  # noqa: FBT001, FBT002
        """Connect; `start_heart`: send heartbeats in a thread, also in forked children that use groups."""
        super().start(start_heart)
        self._start_heart = start_heart

    def _start(self) -> None:
        if self._stopping:  # otherwise the client stays: it may hold locks already, which `stop` has to release
            self._connection, self._stopping = self._connect(), False
        self._states = {os.getpid(): _ProcessState()}
        with _translated():
            self._connection.ping()

    def stop(self) -> None:
        """Leave all groups, and give back leaderships and locks."""
        if self._started:
            self._stopping = True
            _ = self._state  # after a fork this replaces the parent's heart, whose thread tooz would wait for
            self._joined_groups.clear()  # they need not be left one by one: closing the connection ends everything
        super().stop()

    def _stop(self) -> None:
        state = self._state
        state.executor.shutdown()
        self._joined_groups.clear()
        self._connection.close()
        state.members.clear()
        state.leaderships.clear()

    def heartbeat(self) -> float:
        """Renew all memberships and leaderships, and rejoin groups; return after how many seconds they would end.

        Raises:
            ToozError: the service does not respond, or this member is missing from a group and cannot rejoin it.
        """
        state = self._state
        leases = [each.lease for each in list(state.members.values())]
        leases += [each.lease for each in list(state.leaderships.values())]
        held = [lease for lease in leases if lease.held]
        try:
            with _translated():
                self._connection.renew_all(held) if held else self._connection.ping()
            self._rejoin_groups()
        except tooz.ToozError:
            if not self._stopping:  # else the thread that sends heartbeats would repeat it, and `stop` wait for that
                raise
        return min(self._membership_ttl, self._leader_ttl)

    def _rejoin_groups(self) -> None:
        """Rejoin every group whose lease is lost. One that fails does not keep this member out of the others."""
        state = self._state
        errors: list[tooz.ToozError] = []
        for name, membership in list(state.members.items()):
            if membership.lease.held or self._stopping:
                continue
            with state.members_lock:
                if state.members.get(name) is not membership:
                    continue
                try:
                    with _translated():
                        self._with_group(membership.group_id, partial(self._rejoin, membership))
                except tooz.ToozError as error:
                    errors.append(error)
                    if isinstance(error, coordination.GroupNotCreated | coordination.MemberNotJoined):
                        log.warning("%r is no member of the group %r any more: %s", self._member, name, error)
                        del state.members[name]
                        self._joined_groups.discard(membership.group_id)
        if errors:
            raise errors[0]

    def _rejoin(self, membership: _Membership, group: Group) -> None:
        lost = membership.lease
        released = lost.loss is Loss.ENDED and lost.renewed_ago < self._membership_ttl  # too early for an expiry
        if released or lost.loss in (Loss.BROKEN, Loss.TAKEN_OVER):  # somebody removed this member on purpose
            raise coordination.MemberNotJoined(membership.group_id, self._member)
        reason = lost.why_lost
        self._join(group, membership.group_id, lost.data).rejoined = True
        log.warning("%r has rejoined the group %r after a loss: %s", self._member, _text(membership.group_id), reason)

    def _join(self, group: Group, group_id: bytes, data: bytes) -> _Membership:
        members, name = self._state.members, _text(group_id)
        if name in members and not members[name].lease.held:
            members[name].lease.release()  # the service may still have it: its clock stands still in an outage
        members[name] = _Membership(group_id, group.join(self._member, data, auto_renew=False))
        self._joined_groups.add(group_id)
        return members[name]

    # --- groups ------------------------------------------------------------------------------------------------------

    def create_group(self, group_id: bytes) -> coordination.CoordAsyncResult[None]:
        """Create a group."""

        def create(group: Group) -> None:
            if not group.create():
                raise coordination.GroupAlreadyExist(group_id)

        return self._about(group_id, create)

    def delete_group(self, group_id: bytes) -> coordination.CoordAsyncResult[None]:
        """Delete a group without members."""
        return self._about(group_id, Group.delete)

    def get_groups(self) -> coordination.CoordAsyncResult[list[bytes]]:
        """Return the names of all groups."""

        def find() -> list[bytes]:
            paths = [semaphore.path for semaphore in self._connection.semaphores()]
            return [path[2].encode() for path in paths if len(path) == 4 and path[:2] == ("tooz", "groups")]

        return self._begin(find)

    def join_group(
        self, group_id: bytes, capabilities: coordination.Capabilities | None = None
    ) -> coordination.CoordAsyncResult[None]:
        """Become a member of a group."""

        def join(group: Group) -> None:
            state = self._state
            with state.members_lock:
                membership = state.members.get(_text(group_id))
                if membership is not None and membership.rejoined and membership.lease.held:
                    # A caller that has noticed the loss and joins again cannot know that a heartbeat was faster.
                    membership.lease.update(utils.dumps(capabilities))
                    membership.rejoined = False
                else:
                    self._join(group, group_id, utils.dumps(capabilities))

        return self._about(group_id, join)

    def leave_group(self, group_id: bytes) -> coordination.CoordAsyncResult[None]:
        """End the membership, also if another process has joined under this name."""

        def leave(group: Group) -> None:
            with self._state.members_lock:
                self._joined_groups.discard(group_id)
                self._state.members.pop(_text(group_id), None)
            if not self._connection.release(self._find(group, group_id, self._member).token):
                raise coordination.MemberNotJoined(group_id, self._member)

        return self._about(group_id, leave)

    def get_members(self, group_id: bytes) -> coordination.CoordAsyncResult[set[bytes]]:
        """Return the names of the members."""
        return self._about(group_id, lambda group: {member.holder.encode() for member in group.members()})

    def get_members_with_capabilities(
        self, group_id: bytes
    ) -> coordination.CoordAsyncResult[dict[bytes, coordination.Capabilities | None]]:
        """Return the capabilities of all members, by name."""
        return self._about(
            group_id, lambda group: {member.holder.encode(): utils.loads(member.data) for member in group.members()}
        )

    def get_member_capabilities(
        self, group_id: bytes, member_id: bytes
    ) -> coordination.CoordAsyncResult[coordination.Capabilities | None]:
        """Return the capabilities of a member."""
        return self._about(group_id, lambda group: utils.loads(self._find(group, group_id, member_id).data))

    def get_member_info(self, group_id: bytes, member_id: bytes) -> coordination.CoordAsyncResult[dict[str, Any]]:
        """Return the capabilities of a member, since when it is there, and when it was last heard."""

        def look(group: Group) -> dict[str, Any]:
            view = self._connection.validate(self._find(group, group_id, member_id).token)
            if view is None:
                raise coordination.MemberNotJoined(group_id, member_id)
            now = dt.datetime.now()  # noqa: DTZ005 - as those of the other drivers
            return {
                "capabilities": utils.loads(view.data),
                "created_at": now - dt.timedelta(seconds=view.held_for),
                "updated_at": now - dt.timedelta(seconds=view.renewed_ago or 0.0),
            }

        return self._about(group_id, look)

    def update_capabilities(
        self, group_id: bytes, capabilities: coordination.Capabilities
    ) -> coordination.CoordAsyncResult[None]:
        """Replace the capabilities of this member."""

        def update(_: Group) -> None:
            membership = self._state.members.get(_text(group_id))
            if membership is None or not membership.lease.held:
                raise coordination.MemberNotJoined(group_id, self._member)
            membership.lease.update(utils.dumps(capabilities))

        return self._about(group_id, update)

    def _find(self, group: Group, group_id: bytes, member_id: bytes | str) -> Member:
        for member in group.members():
            if member.holder == _text(member_id):
                return member
        raise coordination.MemberNotJoined(group_id, member_id)

    def _about(self, group_id: bytes, work: Callable[[Group], T]) -> coordination.CoordAsyncResult[T]:
        return self._begin(partial(self._with_group, group_id, work))

    def _with_group(self, group_id: bytes, work: Callable[[Group], T]) -> T:
        """Do something with a group, and name the group in the errors."""
        try:
            return work(self._connection.group(("tooz", "groups", _text(group_id)), ttl=self._membership_ttl))
        except NoSuchGroup as error:
            raise coordination.GroupNotCreated(group_id) from error
        except GroupNotEmpty as error:
            raise coordination.GroupNotEmpty(group_id) from error
        except MemberExists as error:
            raise coordination.MemberAlreadyExist(group_id, self._member) from error

    def _begin(self, step: Callable[[], T]) -> coordination.CoordAsyncResult[T]:
        if not self._started:
            raise tooz.ToozError("the coordinator must be started first")
        return coordination.CoordinatorResult(self._state.executor.submit(step), _translated)

    # --- leaders and locks -------------------------------------------------------------------------------------------

    def run_watchers(self, timeout: float | None = None) -> list[Any]:
        """Call the hooks for members that have come or gone, and for groups that this member leads from now on."""
        results = super().run_watchers(timeout)
        self.run_elect_coordinator()
        return results

    def run_elect_coordinator(self) -> None:
        """Lead each group that has a hook for it, if nobody else leads it."""
        for group_id, hooks in list(self._hooks_elected_leader.items()):
            name = _text(group_id)
            former = self._state.leaderships.get(name)
            if former is not None and former.held:
                continue
            with _translated():
                election = self._connection.election(("tooz", "leaders", name), ttl=self._leader_ttl)
                leadership = election.try_campaign(auto_renew=False)
            if leadership is not None:
                self._state.leaderships[name] = leadership
                hooks.run(coordination.LeaderElected(group_id, self._member_id))

    def stand_down_group_leader(self, group_id: bytes) -> bool:
        """Stop leading a group; False if this member does not lead it."""
        leadership = self._state.leaderships.pop(_text(group_id), None)
        with _translated():
            return leadership is not None and leadership.resign()

    def get_leader(self, group_id: bytes) -> coordination.CoordAsyncResult[Any]:
        """Return the name of who leads a group, None if nobody does."""

        def look() -> bytes | None:
            leader = self._connection.election(("tooz", "leaders", _text(group_id))).leader()
            return None if leader is None else leader.holder.encode()

        return self._begin(look)

    def get_lock(self, name: bytes) -> LessorLock:
        """Return a lock by name."""
        return LessorLock(name, lambda: self._connection, self._lock_ttl)
