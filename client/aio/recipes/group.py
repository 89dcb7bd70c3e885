"""A group: it exists until it is deleted, also without members, and no two members have the same name."""

from ...durations import Duration
from ...errors import AcquireTimeout, NoSuchSemaphore, SemaphoreExists, SemaphoreInUse
from ...plain import plain
from ...resources import Name, units, write
from ...shared.recipes import (
    GROUP_SIZE_MAX,
    GroupNotEmpty,
    Member,
    MemberExists,
    NoSuchGroup,
    checked,
    members_of,
    under,
)
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from .observation import Observation


class Group:
    """The members of a group that was created. Whoever only wants to know who is here can use a party.

    >>> async def example(client):
    ...     group = client.group("web-servers")
    ...     print(await group.create())
    ...     async with await group.join("web-1", b"10.0.0.1:80"):
    ...         print([(member.holder, member.data) for member in await group.members()])
    ...     print(await group.members())
    ...     await group.delete()
    >>> run(example)
    True
    [('web-1', b'10.0.0.1:80')]
    []
    """

    def __init__(self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0) -> None:
        """Make an object for a group, which may not exist yet."""
        self._client = client
        self._members, self._names = under(name, "members"), under(name, "names")
        checked(self._members, ttl)
        self._ttl = ttl

    def __repr__(self) -> str:
        return f"<Group {'/'.join(self._members[:-1])!r}>"

    async def create(self) -> bool:
        """Create the group; False if it exists already."""
        try:
            await self._client.create_semaphore(self._members, GROUP_SIZE_MAX)
        except SemaphoreExists:
            return False
        return True

    async def delete(self) -> None:
        """Delete the group.

        Raises:
            NoSuchGroup: it does not exist.
            GroupNotEmpty: it has members.
        """
        try:
            await self._client.delete_semaphore(self._members)
        except NoSuchSemaphore:
            raise NoSuchGroup(f"{self!r} does not exist") from None
        except SemaphoreInUse:
            raise GroupNotEmpty(f"{self!r} has members") from None

    async def join(
        self,
        member: str,
        data: bytes = b"",
        *,
        auto_renew: bool = True,
        on_lost: OnLost | None = None,
    ) -> Lease:
        """Become the member of this name, with data for others to see, until the lease is released or lost.

        Raises:
            NoSuchGroup: the group does not exist.
            MemberExists: there is a member of this name. That of a process that has died stays for up to a ttl.
            AcquireTimeout: somebody holds the name of the group, such as by a lock.
        """
        member = plain(member)
        wanted = [units(self._members), write(*self._names, member)]
        try:
            return await self._client.acquire(
                wanted, self._ttl, timeout=0, data=data, holder=member, auto_renew=auto_renew, on_lost=on_lost
            )
        except NoSuchSemaphore:
            raise NoSuchGroup(f"{self!r} does not exist") from None
        except AcquireTimeout as error:
            if error.indefinite or all(each.holder != member for each in await self.members()):
                raise
            raise MemberExists(f"{member!r} is a member of {self!r} already") from None

    async def members(self) -> list[Member]:
        """Return the present members, in the order in which they joined; `holder` is the name of each.

        Raises:
            NoSuchGroup: the group does not exist.
        """
        about = await self._client.about(self._members)
        if not about.created:
            raise NoSuchGroup(f"{self!r} does not exist")
        return members_of(about.leases, self._members)

    def observe(self) -> Observation[list[Member]]:
        """Return an iterator over the lists of members from now on; close it after use."""
        return Observation(self._client, self._members, fetch=self.members)
