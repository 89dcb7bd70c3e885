# Generated from client/aio/recipes/stable_leadership.py by tools/make_blocking.py: edit that file, then run `make
# format`.
"""A context manager that detects leader changes."""

from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Protocol, Self

from ...errors import LessorError, ServiceBusy, Unavailable
from ...shared.participants import is_same_leader, leader_changed_error, leader_unknown_error
from ...shared.recipes import Leader, LeadershipChanged
from .monitor import Event, Monitor, make_event
from .observation import Observation


class Observable(Protocol):
    """The part of `Election` that `StableLeadership` depends on."""

    def observe(self) -> Observation[Leader | None]:
        """Return an iterator over the leaders."""


class StableLeadership:
    """A context manager that detects when the leader changes or disappears, like Juju's WithStableLeadership.

    When that happens, `changed` is set, and LeadershipChanged is raised by `check` and at the end of the block.

    A new value proclaimed by the same leader does not count as a change. Changes are detected only while the service is
    reachable. The leader itself should use `Leadership.lost`, which works even when the service is unreachable.

    >>> leadership = client.election("primary").campaign()
    >>> with client.stable_leadership("primary") as scope:
    ...     print(scope.leader.token == leadership.token, scope.changed.is_set())
    True False
    """

    def __init__(self, election: Observable) -> None:
        self._election = election
        self._observation: Observation[Leader | None] | None = None
        self._change: LeadershipChanged | None = None
        self.changed: Event = make_event()
        self.leader: Leader | None = None
        self._monitor: Monitor | None = None

    def check(self) -> None:
        """Raise LeadershipChanged if the leader has changed or can no longer be determined."""
        if self._change is not None:
            raise self._change

    def __enter__(self) -> Self:
        """Record the current leader and start watching for changes."""
        observation = self._election.observe()
        self._change, self.changed = None, make_event()
        try:
            self.leader = next(observation)
        except BaseException:
            observation.close()
            raise
        self._observation = observation
        self._monitor = Monitor(partial(self._detect_change, observation))
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Stop watching, and ask the service for the leader once more. In an outage, wait no longer than a release.

        Raises:
            LeadershipChanged: the leader changed during the block, or before the service responded. An exception from
                the block takes precedence.
        """
        if self._observation is not None:
            self._observation.close()
        if error is None:
            if self._change is None and self._observation is not None:
                self._confirm(self._observation)
            self.check()

    def _confirm(self, observation: Observation[Leader | None]) -> None:
        """The watcher learns of a change only after a delay, and not at all while this process is paused."""
        with suppress(LessorError):  # without a response, no change is known
            if not is_same_leader(observation._fetch(), self.leader):
                self._change = leader_changed_error(self.leader)
                self.changed.set()

    def _detect_change(self, observation: Observation[Leader | None]) -> None:
        while observation is self._observation:
            try:
                leader = next(observation)
            except Unavailable, ServiceBusy:
                continue
            except StopIteration:
                return
            except Exception as error:  # noqa: BLE001 - reported as LeadershipChanged
                change = leader_unknown_error(error)
            else:
                if is_same_leader(leader, self.leader):
                    continue
                change = leader_changed_error(self.leader)
            if observation is self._observation:  # otherwise the object has been reused for a new block
                self._change = change
                self.changed.set()
            return
