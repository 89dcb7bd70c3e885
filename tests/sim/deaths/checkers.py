"""A report ends everything that a dead client had bound to its file, and nothing of a live client."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire import causes
from lessor.core.wire.commands import BindSession, ReportDeaths
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import DeathsReported, Done

from ..backlog import is_pinned
from ..checkers.base import Checker

if TYPE_CHECKING:
    from ..world import World


class TrueDeaths(Checker):
    """A session or lease ends with `holder_died` only if the world has killed its owner."""

    guarantee = "P4"

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        world = self.world
        for event in outcome.events:
            if event.cause == causes.HOLDER_DIED:
                if (process := world.ledger.owners.find_process(event)) not in world.died_us:
                    what = f"token {event.token}" if event.token else f"session {event.session}"
                    raise self.fail(f"{what} ended with holder_died, but its owner {process!r} is alive")
                if event.token:
                    world.mark("a dead client's lease freed")
                    if not event.session:
                        world.mark("a dead client's lease freed after its session")
            elif event.kind == "renewed" and world.options.session_dir:
                lease = world.referee.state.claims.record(event.claim)
                if lease and lease.verifier and world.ledger.owners.find_process(event) not in world.died_us:
                    world.mark("a live client's bound lease renewed after its session")


class FreedLeases(Checker):
    """Once a client may delete a dead one's file, the sessions that were bound to it and their leases are gone."""

    guarantee = "P13"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.bound: dict[int, str] = {}  # the process, by session
        self.reported: dict[str, None] = {}
        self.spared: dict[int, None] = {}  # claims

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        world, owners = self.world, self.world.ledger.owners
        if not world.options.session_dir:
            return
        attached = {event.session: event.revision for event in outcome.events if event.kind == "session_attached"}
        for session in attached:
            self.bound.pop(session, None)
        for command, result, start, *_ in world.referee.executions:
            if isinstance(command.operation, ReportDeaths) and isinstance(result, DeathsReported):
                self.reported |= {world.directory.process_of[secret]: None for secret in command.operation.secrets}
            elif isinstance(command.operation, BindSession) and isinstance(result, Done):
                process = owners.process_of[command.session]
                # If a report overtakes a dead client's last request, the TTL applies.
                if process not in self.reported and start >= attached.get(command.session, 0):
                    self.bound[command.session] = process
        self._spare(outcome)

    def _spare(self, outcome: Outcome) -> None:
        """A pin outlasts a death, and a lease that is adopted after its session has ended stays detached."""
        state, owners = self.world.referee.state, self.world.ledger.owners
        unpinned = [(event.namespace, event.path) for event in outcome.events if event.kind == "unpinned"]
        adopted = [event.claim for event in outcome.events if event.kind == "adopted"]
        for number, claim in state.claims.by_number.items():
            if number in adopted and claim.detached:
                self.spared[number] = None
            elif self.bound.get(owners.session_of.get(number, 0)) in self.reported:
                was_pinned = any((claim.namespace, resource.path) in unpinned for resource in claim.resources)
                if was_pinned or is_pinned(state, claim):
                    self.spared[number] = None

    def death_reported(self, process: str) -> None:
        state, owners = self.world.referee.state, self.world.ledger.owners
        sessions = [session for session, owner in self.bound.items() if owner == process]
        if left := [session for session in sessions if state.open_sessions.get(session)]:
            raise self.fail(f"the death of {process} has been reported, but its sessions {left} remain")
        for number, claim in state.claims.by_number.items():
            if owners.session_of.get(number) in sessions and not (number in owners.detached or number in self.spared):
                raise self.fail(f"the death of {process} has been reported, but it still holds token {claim.token}")
