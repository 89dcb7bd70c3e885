"""A scope that ends when the leadership changes."""

import asyncio
from types import TracebackType
from typing import Protocol, Self

from ...errors import ServiceBusy, Unavailable
from ...shared.recipes import Leader, LeadershipChanged, changed, same_leader, untold
from .observation import Observation


class Observable(Protocol):
    """An election, as far as this scope needs it."""

    def observe(self) -> Observation[Leader | None]:
        """Return an iterator over who leads."""


class StableLeadership:
    """A scope that notices when another candidate leads, or nobody (Juju's WithStableLeadership).

    Then `changed` is set, `check` raises LeadershipChanged, the task that runs the body is cancelled, and the `async
    with` raises LeadershipChanged. A new value that the leader proclaims is no change. The scope needs the service to
    notice a change; the leader itself has `lost`, which works without it.

    >>> async def example(client):
    ...     leadership = await client.election("primary").campaign()
    ...     async with client.stable_leadership("primary") as scope:
    ...         print(scope.leader.token == leadership.token, scope.changed.is_set())
    >>> run(example)
    True False
    """

    def __init__(self, election: Observable) -> None:
        """Made by `Election.stable`."""
        self._election = election
        self._observation: Observation[Leader | None] | None = None
        self._why: LeadershipChanged | None = None
        self.changed = asyncio.Event()
        self.leader: Leader | None = None
        self._follower: asyncio.Task[None] | None = None
        self._body: asyncio.Task[object] | None = None
        self._before = 0
        self._fired = False

    def check(self) -> None:
        """Return if the same candidate leads.

        Raises:
            LeadershipChanged: another one leads, or nobody, or the service can no longer be asked.
        """
        if self._why is not None:
            raise self._why

    async def __aenter__(self) -> Self:
        """Find out who leads now."""
        observation = self._election.observe()
        self._why, self.changed, self._fired = None, asyncio.Event(), False
        try:
            self.leader = await anext(observation)
        except BaseException:
            await observation.close()
            raise
        self._observation = observation
        self._body = asyncio.current_task()
        self._before = self._body.cancelling() if self._body else 0
        self._follower = asyncio.create_task(self._follow(observation))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End the scope.

        Raises:
            LeadershipChanged: the leadership changed while the body ran; an error of the body takes precedence.
        """
        body, self._body = self._body, None  # from now on nothing cancels it
        if self._follower is not None:
            self._follower.cancel()
        if self._observation is not None:
            await self._observation.close()
        # a cancellation from elsewhere at the same time is not swallowed
        alone = self._fired and body is not None and body.uncancel() <= self._before
        if alone and isinstance(error, asyncio.CancelledError):
            raise self._why or changed(self.leader) from error
        if error is None:
            self.check()

    async def _follow(self, observation: Observation[Leader | None]) -> None:
        while self._why is None:
            try:
                found = await anext(observation)
            except (Unavailable, ServiceBusy):
                continue
            except StopAsyncIteration:
                return
            except Exception as error:  # noqa: BLE001 - the scope says so
                self._end(untold(error))
                return
            if not same_leader(found, self.leader):
                self._end(changed(self.leader))

    def _end(self, why: LeadershipChanged) -> None:
        self._why = why
        self.changed.set()
        if self._body is not None:
            self._fired = True
            self._body.cancel(str(why))
