"""P5 for fenced registers: each write needs a held token that covers the register, and versions never repeat."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry
from lessor.core.wire.resources import Mode

from ...checkers.base import Checker
from .view import PathKey, View, slot_views

if TYPE_CHECKING:
    from lessor.core.wire.events import Event

    from ...world import World

ENDS = ("released", "expired", "broken")


def _covers(purge: "Event", erasure: "Event") -> bool:
    return not erasure.token and purge.namespace == erasure.namespace and erasure.path[: len(purge.path)] == purge.path


class FencedRegisters(Checker):
    """Follows the events in order: grants, writes and ends."""

    guarantee = "P5"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.held: dict[int, None] = {}
        self.versions: dict[PathKey, tuple[int, int]] = {}  # with the token of the write
        self.highest: dict[PathKey, int] = {}  # highest version ever of a register at this path

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Follow the events of a slot and compare them with the registers."""
        before, after = slot_views(self.world)
        written: dict[PathKey, int] = {}  # by which token
        purges = [event for event in outcome.events if event.kind == "registers_purged"]
        for event in outcome.events:
            location = (event.namespace, event.path)
            if event.kind == "granted":
                self.held[event.token] = None
            elif event.kind in ENDS and event.token:
                self.held.pop(event.token, None)
            elif event.kind in ("written", "erased"):
                if not (event.kind == "erased" and any(_covers(purge, event) for purge in purges)):
                    self._check_covered(event, before, after)
                self.versions.pop(location, None)
                written.pop(location, None)
                if event.kind == "written":
                    written[location] = event.token
            elif event.kind == "namespace_dropped":
                self.versions = {key: actual for key, actual in self.versions.items() if key[0] != event.namespace}
                written = {key: token for key, token in written.items() if key[0] != event.namespace}
        actual = {location: (record.version, record.token) for location, record in after.registers.items()}
        for location, token in written.items():
            self.versions[location] = (self._new_version(location, actual), token)
        if actual != self.versions:
            raise self.fail(f"after slot {slot} the registers are {actual}, expected {self.versions}")

    def _new_version(self, location: PathKey, actual: dict[PathKey, tuple[int, int]]) -> int:
        """Return the written version, which must be larger than all before it, even those of erased registers."""
        version, _ = actual.get(location, (0, 0))
        highest = self.highest.get(location, 0)
        if version <= highest:
            raise self.fail(f"a register of {location} is written as version {version} after version {highest}")
        self.highest[location] = version
        return version

    def _check_covered(self, event: "Event", before: View, after: View) -> None:
        if event.token not in self.held:
            raise self.fail(
                f"the register of {event.path} is {event.kind} under token {event.token}, which is not held"
            )
        resources = [
            (claim.namespace, resource)
            for view in (before, after)
            for claim in view.claims.values()
            if claim.token == event.token
            for resource in claim.resources
        ]
        covered = any(
            namespace == event.namespace
            and resource.mode == Mode.WRITE
            and event.path[: len(resource.path)] == resource.path
            for namespace, resource in resources
        )
        if resources and not covered:
            raise self.fail(f"token {event.token} for {resources} does not cover the register of {event.path}")
        self.world.mark("a register written")
