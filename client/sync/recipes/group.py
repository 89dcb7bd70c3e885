# Generated from client/aio/recipes/group.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Group membership with unique member names."""

from typing import Final

from ....core import limits
from ....core.text import format_name
from ...durations import Duration
from ...errors import AcquireTimeout, NoSuchSemaphore, SemaphoreExists, SemaphoreInUse
from ...normalization import normalize
from ...resources import Name, units, write
from ...shared.acquire_options import parse_acquire_options
from ...shared.arguments import check_name_and_ttl, subpath
from ...shared.connection import to_deadline
from ...shared.participants import list_members
from ...shared.recipes import GroupNotEmpty, Member, MemberExists, NoSuchGroup
from ...shared.waiting import Wait
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from .base import Recipe
from .observation import Observation

GROUP_SIZE_MAX: Final = limits.SEMAPHORE_LIMIT_MAX
"""A group is a semaphore, so that it can exist while empty. Each member holds one unit, and the limit is never hit."""


class Group(Recipe):
    """A group of uniquely named members. It exists from `create` until `delete`, even while it is empty.

    If you only need to know who is present, use a `Party`.

    >>> group = client.group("web-servers")
    >>> print(group.create())
    True
    >>> with group.join("web-1", b"10.0.0.1:80"):
    ...     print([(member.holder, member.data) for member in group.members()])
    [('web-1', b'10.0.0.1:80')]
    >>> print(group.members())
    []
    >>> group.delete()
    """

    def __init__(self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0) -> None:
        self._client = client
        self._members, self._names = subpath(name, "members"), subpath(name, "names")
        check_name_and_ttl(self._members, ttl)
        self._ttl = ttl

    def __repr__(self) -> str:
        return f"<Group {format_name(self._members[:-1])}>"

    def create(self, *, timeout: Duration | None = None) -> bool:
        """Create the group. Return False if it already exists."""
        try:
            self._client.create_semaphore(self._members, GROUP_SIZE_MAX, timeout=timeout)
        except SemaphoreExists:
            return False
        return True

    def delete(self, *, timeout: Duration | None = None) -> None:
        """Delete the group.

        Raises:
            NoSuchGroup: the group does not exist.
            GroupNotEmpty: the group still has members.
        """
        try:
            self._client.delete_semaphore(self._members, timeout=timeout)
        except NoSuchSemaphore:
            raise NoSuchGroup(f"{self!r} does not exist") from None
        except SemaphoreInUse:
            raise GroupNotEmpty(f"{self!r} still has members") from None

    def join(
        self,
        member: str,
        data: bytes = b"",
        *,
        auto_renew: bool = True,
        on_lost: OnLost | None = None,
        timeout: Duration | None = None,
    ) -> Lease:
        """Join the group as `member`, and publish `data`. Membership lasts until the lease is released or lost.

        Raises:
            NoSuchGroup: the group does not exist.
            MemberExists: the member name is taken. A dead member's name stays taken for up to one TTL.
            AcquireTimeout: a conflicting lease, such as a lock, is held on the group's name.
        """
        member, deadline_ms = normalize(member), to_deadline(timeout)
        resources = [units(self._members), write(*self._names, member)]
        options = parse_acquire_options(
            resources, self._ttl, 0, data=data, holder=member, auto_renew=auto_renew, on_lost=on_lost, allow_async=False
        )
        try:
            lease = self._client._acquire(options, wait=Wait(deadline_ms))
        except NoSuchSemaphore:
            raise NoSuchGroup(f"{self!r} does not exist") from None
        except AcquireTimeout as error:
            if error.indefinite:
                raise
            views = self._client._describe((*self._names, member), deadline_ms)
            if all(other.holder != member for other in list_members(views, self._members)):
                raise
            raise MemberExists(f"{member!r} is already a member of {self!r}") from None
        else:  # no calls follow, so a signal handler cannot raise and leak the lease
            lease._guards = ()  # it guards only the member's name
            return lease

    def members(self, *, timeout: Duration | None = None) -> list[Member]:
        """Return the current members in the order in which they joined. A member's name is its `holder`.

        Raises:
            NoSuchGroup: the group does not exist.
        """
        about = self._client.about(self._members, timeout=timeout)
        if not about.created:
            raise NoSuchGroup(f"{self!r} does not exist")
        return list_members(about.leases, self._members)

    def observe(self) -> Observation[list[Member]]:
        """Return an iterator that yields the current member list and then each new one. Close it after use."""
        return Observation(self._client, self._members, fetch=self.members)
