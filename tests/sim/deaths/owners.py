"""Which process owns each session and claim. It follows commands and events, and never reads a verifier."""

from typing import TYPE_CHECKING

from lessor.core.wire import causes
from lessor.core.wire.events import Event

if TYPE_CHECKING:
    from ..world import World


class Owners:
    def __init__(self, world: "World") -> None:
        self.world = world
        self.process_of: dict[int, str] = {}  # by session
        self.session_of: dict[int, int] = {}  # by claim, even after that session has ended
        self.detached: dict[int, None] = {}  # the claims that were requested as detached

    def follow(self, event: Event) -> None:
        executions = self.world.referee.executions
        operation = next((one.command.operation for one in executions if one.start < event.revision <= one.end), None)
        if event.kind in ("session_opened", "session_attached"):
            self.process_of[event.session] = operation.description
        elif event.kind == "adopted":
            self.session_of[event.claim] = event.session
        elif event.kind in ("queued", "granted") and event.claim not in self.session_of:
            self.session_of[event.claim] = event.session
            if getattr(operation, "detached", False):
                self.detached[event.claim] = None

    def find_process(self, event: Event) -> str:
        return self.process_of.get(self.session_of.get(event.claim, event.session), "")

    def may_end_early(self, event: Event) -> bool:
        """Return whether an event ends a lease because of a death that has really happened, and that may end it."""
        is_dead = event.cause == causes.HOLDER_DIED and self.find_process(event) in self.world.died_us
        return is_dead and event.claim not in self.detached
