"""A context manager that detects leader changes."""

import asyncio
from types import TracebackType
from typing import Protocol, Self

from ...errors import ServiceBusy, Unavailable
from ...shared.recipes import Leader, LeadershipChanged, is_same_leader, leader_changed_error, leader_unknown_error
from .observation import Observation


class Observable(Protocol):
    """The part of `Election` that `StableLeadership` depends on."""

    def observe(self) -> Observation[Leader | None]:
        """Return an iterator over the leaders."""


class StableLeadership:
    """A context manager that detects when the leader changes or disappears, like Juju's WithStableLeadership.

    When that happens, `changed` is set, `check` raises LeadershipChanged, and the block is cancelled, so that the
    `async with` statement raises LeadershipChanged too.

    A new value proclaimed by the same leader does not count as a change. Changes are detected only while the service is
    reachable. The leader itself should use `Leadership.lost`, which works even when the service is unreachable.

    >>> async def example(client):
    ...     leadership = await client.election("primary").campaign()
    ...     async with client.stable_leadership("primary") as scope:
    ...         print(scope.leader.token == leadership.token, scope.changed.is_set())
    >>> run(example)
    True False
    """

    def __init__(self, election: Observable) -> None:
        self._election = election
        self._observation: Observation[Leader | None] | None = None
        self._change: LeadershipChanged | None = None
        self.changed = asyncio.Event()
        self.leader: Leader | None = None
        self._monitor_task: asyncio.Task[None] | None = None
        self._body_task: asyncio.Task[object] | None = None
        self._initial_cancelling = 0
        self._cancelled = False

    def check(self) -> None:
        """Raise LeadershipChanged if the leader has changed or can no longer be determined."""
        if self._change is not None:
            raise self._change

    async def __aenter__(self) -> Self:
        """Record the current leader and start watching for changes."""
        observation = self._election.observe()
        self._change, self.changed, self._cancelled = None, asyncio.Event(), False
        try:
            self.leader = await anext(observation)
        except BaseException:
            await observation.close()
            raise
        self._observation = observation
        self._body_task = asyncio.current_task()
        self._initial_cancelling = self._body_task.cancelling() if self._body_task else 0
        self._monitor_task = asyncio.create_task(self._monitor(observation))
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Stop watching.

        Raises:
            LeadershipChanged: the leader changed during the block. An exception from the block takes precedence.
        """
        task, self._body_task = self._body_task, None  # prevents any further cancellation
        if self._monitor_task is not None:
            self._monitor_task.cancel()
        if self._observation is not None:
            await self._observation.close()
        # Do not swallow a concurrent cancellation from another source.
        cancelled_only_here = self._cancelled and task is not None and task.uncancel() <= self._initial_cancelling
        if cancelled_only_here and isinstance(error, asyncio.CancelledError):
            raise self._change or leader_changed_error(self.leader) from error
        if error is None:
            self.check()

    async def _monitor(self, observation: Observation[Leader | None]) -> None:
        while self._change is None:
            try:
                leader = await anext(observation)
            except (Unavailable, ServiceBusy):
                continue
            except StopAsyncIteration:
                return
            except Exception as error:  # noqa: BLE001 - reported as LeadershipChanged
                self._report_change(leader_unknown_error(error))
                return
            if not is_same_leader(leader, self.leader):
                self._report_change(leader_changed_error(self.leader))

    def _report_change(self, change: LeadershipChanged) -> None:
        self._change = change
        self.changed.set()
        if self._body_task is not None:
            self._cancelled = True
            self._body_task.cancel(str(change))
