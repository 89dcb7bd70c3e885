"""A scope that ends when the leadership changes."""

import threading
from functools import partial
from types import TracebackType
from typing import Protocol, Self

from ....transport import native
from ...errors import ServiceBusy, Unavailable
from ...shared import green
from ...shared.recipes import Leader, LeadershipChanged, changed, same_leader, untold
from .observation import Observation


class Observable(Protocol):
    """An election, as far as this scope needs it."""

    def observe(self) -> Observation[Leader | None]:
        """Return an iterator over who leads."""


class StableLeadership:
    """A scope that notices when another candidate leads, or nobody (Juju's WithStableLeadership).

    Then `changed` is set, and `check` and the end of the `with` raise LeadershipChanged. A new value that the leader
    proclaims is no change. The scope needs the service to notice a change; the leader itself has `lost`, which works
    without it.

    >>> leadership = client.election("primary").campaign()
    >>> with client.stable_leadership("primary") as scope:
    ...     print(scope.leader.token == leadership.token, scope.changed.is_set())
    True False
    """

    def __init__(self, election: Observable) -> None:
        """Made by `Election.stable`."""
        self._election = election
        self._observation: Observation[Leader | None] | None = None
        self._why: LeadershipChanged | None = None
        self.changed: threading.Event = green.Event()
        self.leader: Leader | None = None

    def check(self) -> None:
        """Return if the same candidate leads.

        Raises:
            LeadershipChanged: another one leads, or nobody, or the service can no longer be asked.
        """
        if self._why is not None:
            raise self._why

    def __enter__(self) -> Self:
        """Find out who leads now."""
        observation = self._election.observe()
        self._why, self.changed = None, green.Event()
        try:
            self.leader = next(observation)
        except BaseException:
            observation.close()
            raise
        self._observation = observation
        native.start_thread(partial(self._follow, observation), "lessor-stable")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End the scope.

        Raises:
            LeadershipChanged: the leadership changed while the body ran; an error of the body takes precedence.
        """
        if self._observation is not None:
            self._observation.close()
        if error is None:
            self.check()

    def _follow(self, observation: Observation[Leader | None]) -> None:
        while observation is self._observation:
            try:
                found = next(observation)
            except (Unavailable, ServiceBusy):
                continue
            except StopIteration:
                return
            except Exception as error:  # noqa: BLE001 - the scope says so
                why = untold(error)
            else:
                if same_leader(found, self.leader):
                    continue
                why = changed(self.leader)
            if observation is self._observation:  # otherwise that scope has ended
                self._why = why
                self.changed.set()
            return
