# Generated from client/aio/recipes/party.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A party: an ad hoc set of live members, such as the servers that are up."""

from ...durations import Duration
from ...resources import Name, read
from ...shared.acquire_options import AcquireOptions, parse_acquire_options
from ...shared.arguments import check_name_and_ttl, subpath
from ...shared.participants import list_members
from ...shared.recipes import Member
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from .announcement import Announcement
from .base import Recipe
from .observation import Observation


class Party(Recipe):
    """Tracks which members are currently present.

    >>> party = client.party("web-servers")
    >>> with party.join(b"10.0.0.1:80"):
    ...     print([member.data for member in party.members()])
    [b'10.0.0.1:80']
    >>> print(party.members())
    []
    """

    def __init__(self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0) -> None:
        check_name_and_ttl(name, ttl)
        self._client = client
        self._name, self._ttl = name, ttl

    def join(self, data: bytes = b"", *, on_lost: OnLost | None = None, timeout: Duration | None = None) -> Lease:
        """Join the party and publish `data`. Membership lasts until the lease is released or lost."""
        return self._client.acquire(
            read(*subpath(self._name)), ttl=self._ttl, data=data, on_lost=on_lost, timeout=timeout
        )

    def announce(self, data: bytes = b"", *, timeout: Duration | None = None) -> Announcement:
        """Return a context manager that joins the party, and joins again after each loss until its block ends.

        Prefer this to `join` for a server that should be listed for as long as it runs. `timeout` limits only the wait
        to enter the block, as in `join`. After that, it keeps trying, and logs when it is dropped and when it is back.

        >>> party = client.party("web-servers")
        >>> with party.announce(b"10.0.0.1:80"):
        ...     print([member.data for member in party.members()])
        [b'10.0.0.1:80']
        """
        options: AcquireOptions[Lease] = parse_acquire_options(
            read(*subpath(self._name)), self._ttl, timeout, data=data, allow_async=False
        )
        return Announcement(self._client, options)

    def members(self, *, timeout: Duration | None = None) -> list[Member]:
        """Return the current members in the order in which they joined."""
        return list_members(self._client.describe(self._name, timeout=timeout), self._name)

    def observe(self) -> Observation[list[Member]]:
        """Return an iterator that yields the current member list and then each new one. Close it after use."""
        return Observation(self._client, self._name, fetch=self.members)
