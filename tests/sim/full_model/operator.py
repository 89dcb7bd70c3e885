"""The operator of a wide world, who empties it when it heals: otherwise a pin, say, would block others forever."""

from typing import TYPE_CHECKING, Any

from lessor.core.wire.commands import CreateNamespace, DropNamespace, NamespaceConfig

from ..application import Application
from ..client import SimClient
from ..clock import MS
from ..history import Op
from .board import NAMESPACES

if TYPE_CHECKING:
    from ..world import World


class Operator(Application):
    """A program that drops every namespace and retries until it succeeds."""

    def _think(self) -> None:
        """Do nothing by itself."""

    def sweep(self) -> None:
        """Create each namespace if necessary and drop it with its contents."""
        for name in dict.fromkeys(NAMESPACES):
            self._insist(self._begin("sweep", name), CreateNamespace(name, NamespaceConfig()))

    def _insist(self, op: Op, operation: CreateNamespace | DropNamespace) -> None:
        client = self.client
        client.protocol.now_ms = client.now_ms

        def done(outcome: Any) -> None:
            if isinstance(operation, CreateNamespace):
                self._insist(op, DropNamespace(operation.name, force=True))  # it may exist
            elif isinstance(outcome, BaseException):
                after_us = self.world.now_us + 20 * MS
                self.world.at(after_us, self._insist, op, CreateNamespace(operation.name, NamespaceConfig()))
            else:
                self._end(op, outcome)

        client.protocol.call(operation, on_done=done, deadline_ms=self._deadline())
        client.wake()


class Sweeper:
    """Runs an operator when a wide world heals, until everything is empty."""

    def __init__(self, world: "World", number: int) -> None:
        """Start the operator."""
        self.world = world
        program, world.program = world.program, Operator
        self.client = SimClient(world, number)
        world.program = program
        self.app = self.client.app
        assert isinstance(self.app, Operator)
        self.app.sweep()

    def finish(self, patience_ms: int) -> None:
        """Empty everything once more after all other programs have ended."""
        app, world = self.app, self.world

        def others_ended() -> bool:  # with them, late copies of their requests
            return world.referee.state.sessions_open._sessions.keys() <= {self.client.protocol._requests.session}

        world.demand("every other session ends", others_ended, patience_ms)
        world.demand("the operator is done", lambda: not app.open_calls, patience_ms)
        assert isinstance(app, Operator)
        app.sweep()
        world.demand("the operator is done again", lambda: not app.open_calls, patience_ms)
        lapses = world.referee.state.ended_leases
        opened = lambda: not any(record.closed_until_ms for record in lapses.records())  # noqa: E731
        world.demand("no name is closed any more", opened, patience_ms)
        app.close()
        world.demand("the operator has closed", lambda: not app.open_calls, patience_ms)
