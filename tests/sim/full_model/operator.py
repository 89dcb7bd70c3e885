"""Cleans up a full-model world after it heals. Otherwise leftovers such as pins would block waiters forever."""

from typing import TYPE_CHECKING, Any

from lessor.core.wire.commands import CreateNamespace, DropNamespace, NamespaceConfig

from ..application import Application
from ..client import SimClient
from ..clock import MS
from ..history import Op
from .shared_state import NAMESPACES

if TYPE_CHECKING:
    from ..world import World


class Operator(Application):
    """An application that drops every namespace, retrying until it succeeds."""

    def _schedule_action(self) -> None:
        """Take no random actions."""

    def sweep(self) -> None:
        """Create each namespace if necessary and drop it with its contents."""
        for name in dict.fromkeys(NAMESPACES):
            self._call_until_done(self._begin("sweep", name), CreateNamespace(name, NamespaceConfig()))

    def _call_until_done(self, op: Op, operation: CreateNamespace | DropNamespace) -> None:
        client = self.client
        client.protocol.now_ms = client.now_ms

        def done(outcome: Any) -> None:
            if isinstance(operation, CreateNamespace):
                self._call_until_done(op, DropNamespace(operation.name, force=True))  # it may exist
            elif isinstance(outcome, BaseException):
                after_us = self.world.now_us + 20 * MS
                self.world.call_at(
                    after_us, self._call_until_done, op, CreateNamespace(operation.name, NamespaceConfig())
                )
            else:
                self._end(op, outcome)

        client.protocol.call(operation, on_done=done, deadline_ms=self._deadline())
        client.wake()


class Sweeper:
    """Runs an `Operator` until the lease state is empty."""

    def __init__(self, world: "World", number: int) -> None:
        self.world = world
        program, world.program = world.program, Operator
        self.client = SimClient(world, number)
        world.program = program
        self.app = self.client.app
        assert isinstance(self.app, Operator)
        self.app.sweep()

    def finish(self, timeout_ms: int) -> None:
        """Sweep again after all other applications have finished."""
        app, world = self.app, self.world

        def others_ended() -> bool:  # with them, late copies of their requests
            return world.referee.state.open_sessions.by_number.keys() <= {self.client.protocol._requests.session}

        world.wait_until("every other session ends", others_ended, timeout_ms)
        world.wait_until("the operator is done", lambda: not app.open_calls, timeout_ms)
        assert isinstance(app, Operator)
        app.sweep()
        world.wait_until("the operator is done again", lambda: not app.open_calls, timeout_ms)
        tombstones = world.referee.state.tombstones
        all_open = lambda: not any(record.closed_until_ms for record in tombstones.records())  # noqa: E731
        world.wait_until("no name is closed any more", all_open, timeout_ms)
        app.close()
        world.wait_until("the operator has closed", lambda: not app.open_calls, timeout_ms)
