"""A party: a group whose present members are known, such as the servers that are up."""

from ...durations import Duration
from ...resources import Name, read
from ...shared.recipes import Member, checked, members_of, under
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from .observation import Observation


class Party:
    """The members that are present.

    >>> async def example(client):
    ...     party = client.party("web-servers")
    ...     async with await party.join(b"10.0.0.1:80"):
    ...         print([member.data for member in await party.members()])
    ...     print(await party.members())
    >>> run(example)
    [b'10.0.0.1:80']
    []
    """

    def __init__(self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0) -> None:
        """Make a party, to join or to look at."""
        checked(name, ttl)
        self._client = client
        self._name, self._ttl = name, ttl

    async def join(self, data: bytes = b"", *, on_lost: OnLost | None = None) -> Lease:
        """Become a member, with data for others to see, until the lease is released or lost."""
        return await self._client.acquire(read(*under(self._name)), self._ttl, data=data, on_lost=on_lost)

    async def members(self) -> list[Member]:
        """Return the present members, in the order in which they joined."""
        return members_of(await self._client.describe(self._name), self._name)

    def observe(self) -> Observation[list[Member]]:
        """Return an iterator over the lists of members from now on; close it after use."""
        return Observation(self._client, self._name, fetch=self.members)
