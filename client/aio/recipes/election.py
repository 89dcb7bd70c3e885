"""An election: one of many candidates leads at a time."""

import asyncio
from types import TracebackType
from typing import Self

from ...durations import Duration
from ...resources import Name
from ...shared.recipes import Leader, candidates_of, checked, leader_of, under
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from .observation import Observation
from .stable_leadership import StableLeadership


class Leadership:
    """The leadership of one candidate, until it resigns or loses it. `async with` raises at its end if it was lost."""

    def __init__(self, lease: Lease) -> None:
        """Made by `Election.campaign`."""
        self.lease = lease

    @property
    def token(self) -> int:
        """The fencing token: larger than that of every leader before."""
        return self.lease.token

    @property
    def held(self) -> bool:
        """Whether this candidate is certainly still the leader."""
        return self.lease.held

    @property
    def lost(self) -> asyncio.Event:
        """An event that is set when the leadership is lost; not when it is resigned."""
        return self.lease.lost

    def check(self) -> None:
        """Return if this candidate is the leader.

        Raises:
            LeaseLost: it no longer is.
        """
        self.lease.check()

    async def proclaim(self, value: bytes) -> None:
        """Replace the value that others see.

        Raises:
            NotHeldError: this candidate no longer leads.
        """
        await self.lease.update(value)

    async def resign(self) -> bool:
        """Let the next candidate lead; False if the leadership was lost before."""
        return await self.lease.release()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Resign.

        Raises:
            LeaseLost: the leadership was lost while the body ran.
        """
        await self.lease.__aexit__(kind, error, trace)


class Election:
    """One of many candidates leads: the first in the queue, until it resigns, dies, or loses its lease.

    >>> async def example(client):
    ...     election = client.election("primary")
    ...     async with await election.campaign(b"10.0.0.1:80") as leadership:
    ...         await leadership.proclaim(b"10.0.0.1:81")
    ...         print((await election.leader()).value)
    ...     print(await election.leader())
    >>> run(example)
    b'10.0.0.1:81'
    None
    """

    def __init__(self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0) -> None:
        """Make an election, in which all who use its name take part."""
        checked(name, ttl)
        self._client = client
        self._name, self._ttl = name, ttl

    def __repr__(self) -> str:
        return f"<Election {'/'.join(under(self._name))!r}>"

    async def campaign(
        self,
        value: bytes = b"",
        *,
        timeout: Duration | None = None,  # noqa: ASYNC109 - the service is told of it
        holder: str | None = None,
        auto_renew: bool = True,
        on_lost: OnLost | None = None,
    ) -> Leadership:
        """Wait in the queue to lead, with `value` for others to see. The errors are those of `Client.acquire`."""
        lease = await self._client.acquire(
            self._name, self._ttl, timeout=timeout, data=value, holder=holder, auto_renew=auto_renew, on_lost=on_lost
        )
        return Leadership(lease)

    async def try_campaign(
        self,
        value: bytes = b"",
        *,
        holder: str | None = None,
        auto_renew: bool = True,
        on_lost: OnLost | None = None,
    ) -> Leadership | None:
        """Lead if nobody else leads or waits to; else return None at once.

        >>> async def example(client):
        ...     election = client.election("primary")
        ...     async with await election.try_campaign(holder="one"):
        ...         print(await election.try_campaign(holder="two"))
        >>> run(example)
        None
        """
        lease = await self._client.try_acquire(
            self._name, self._ttl, data=value, holder=holder, auto_renew=auto_renew, on_lost=on_lost
        )
        return None if lease is None else Leadership(lease)

    async def leader(self) -> Leader | None:
        """Return who leads now, None if nobody does."""
        return leader_of(await self._client.describe(self._name), self._name)

    async def candidates(self) -> list[Leader]:
        """Return who leads, and then who waits to lead, in order; the `token` of those who wait is 0."""
        return candidates_of(await self._client.describe(self._name), self._name)

    def observe(self) -> Observation[Leader | None]:
        """Return an iterator over the leaders and their values from now on (None: nobody leads); close it after use."""
        return Observation(self._client, self._name, fetch=self.leader)

    def stable(self) -> StableLeadership:
        """Return a scope in which the leadership does not change: see `StableLeadership`."""
        return StableLeadership(self)
