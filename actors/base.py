"""The shell around a core: handles each message of a batch, commits once, then sends. One rule, in one place (P2)."""

import logging
import random
import sys
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol, cast

import pykka

from ..core.effects import Effects, Send
from ..core.errors import InvariantBroken
from ..core.wire.messages import Tick
from ..transport.clock import now_ms
from ..transport.ingress.guard import Guard
from ..transport.sockets import Socket
from .inbox import Batch, Inbox, TurnEnded
from .links import Links
from .loop import Loop

log = logging.getLogger("lessor.actors.shell")


class Core(Protocol):
    """The interface of all cores."""

    def step(self, message: Any) -> Effects:
        """Handle one message."""
        ...


class Supervisor:
    """Learns from a node's roles that they have started, ended or failed. If one fails, the whole node must stop."""

    def __init__(self, on_fatal: Callable[[str, BaseException], None]) -> None:
        """Start without roles."""
        self._on_fatal = on_fatal
        self._ready = threading.Event()
        self._error: BaseException | None = None
        self._found: Any = None
        self._ends: list[threading.Event] = []
        self.loop = Loop(partial(self.fail, "loop", starting=False))
        self.guards: list[Guard] = []
        """The guards of all ports."""
        self.ending = False
        """Whether the node is stopping its roles. Before that, a role that stops was stopped by other code."""

    def begin(self) -> threading.Event:
        """Return an event that a role sets when it has ended and closed its files and sockets."""
        self._ends.append(threading.Event())
        return self._ends[-1]

    def wait_ended(self, timeout_s: float) -> None:
        """Wait until every role has ended, at most this long for each."""
        for ended in self._ends:
            ended.wait(timeout_s)

    def ready(self, found: Any) -> None:
        """Report that a role has started, and what it found on its disk that others need."""
        self._found = found
        self._ready.set()

    def wait_ready(self) -> Any:
        """Wait for the role that was started last. Return what it found, or raise why it could not start."""
        self._ready.wait()
        self._ready.clear()
        if self._error is not None:
            raise self._error
        return self._found

    def fail(self, role: str, error: BaseException, *, starting: bool) -> None:
        """Report that a role failed. The node must stop, since without one role it would answer only some requests."""
        if starting:
            self._error = error
            self._ready.set()
        else:
            self._on_fatal(role, error)


class Shell(pykka.ThreadingActor):
    """The actor of one role. Subclasses build the core, write to disk and read from sockets."""

    role_name = "role"
    turn_order = 0
    """Its place in a pass of the loop. One pass takes a response from the learner to the client, and a request from the
    client to the journal."""

    def __init__(self, supervisor: Supervisor, links: Links) -> None:
        """Create the actor. Its core is built when it starts."""
        super().__init__()
        self.inbox = cast(Inbox, self.actor_inbox)
        self.inbox.scheduler = supervisor.loop
        self.supervisor = supervisor
        self.links = links
        self.core: Any = None
        self._guards: list[Guard] = []
        self._ended = supervisor.begin()
        self._complete = True  # False while the core handles a batch, and for ever if that fails

    @staticmethod
    def _create_actor_inbox() -> Any:  # the type of Pykka's inboxes is private
        return Inbox()

    def _start_actor_loop(self) -> None:
        self.supervisor.loop.add(self)

    def begin(self) -> bool:
        """Run the start of Pykka's loop. Return whether the actor is running."""
        self._actor_loop_setup()
        return self.take_turn()

    def take_turn(self) -> bool:
        """Run Pykka's loop until the inbox ends the turn. Return whether the actor is still running."""
        try:
            self._actor_loop_running()
        except TurnEnded:
            return True
        self.inbox.close()
        self._actor_loop_teardown()
        return False

    def guard(self, port: Socket) -> Guard:
        """Watch the connections of a bound port as long as the role lives."""
        self._guards.append(Guard(port, self.links.counters))
        self.supervisor.guards.append(self._guards[-1])
        self.inbox.call_regularly(self._guards[-1].look)
        return self._guards[-1]

    # --- for subclasses ----------------------------------------------------------------------------------------------

    def set_up(self) -> Any:
        """Open the role's files and build its core. Return what other roles need."""
        raise NotImplementedError

    def step_all(self, messages: list[Any]) -> tuple[list[Any], list[Send]]:
        """Let the core handle these messages, and then a `Tick`. Return what to write and what to send."""
        core: Core = self.core
        writes: list[Any] = []
        sends: list[Send] = []
        for message in messages:
            effects = core.step(message)
            writes += effects.writes
            sends += effects.sends
        # read the clock after the whole batch has arrived, so that no time stamp is older than what it stamps
        effects = core.step(Tick(now_ms(), random.random(), time.time_ns() // 1_000_000))  # noqa: S311 - spreads elections
        writes += effects.writes
        sends += effects.sends
        return writes, sends

    def commit(self, writes: Sequence[Any]) -> None:
        """Make all writes durable together, before anything is sent."""
        raise NotImplementedError(f"{self.role_name} writes nothing: {writes}")

    def send_all(self, sends: list[Send]) -> None:
        """Send these messages."""
        self.links.send_all(sends)

    def finish(self) -> None:
        """Save what is not saved yet. Not called after a failure: the core may be wrong then."""

    def tear_down(self) -> None:
        """Close what the role opened."""

    def report_to(self, reader: "Callable[[Shell], None]") -> None:
        """Call `reader`, as a sign of life. Other threads may read single values of this role and its core."""
        reader(self)

    # --- Pykka's hooks -----------------------------------------------------------------------------------------------

    def on_start(self) -> None:
        """Build the core, and report."""
        # a program around an embedded node may call `stop_all`, which must stop only its own actors
        pykka.ActorRegistry.unregister(self.actor_ref)
        try:
            found = self.set_up()
        except BaseException as error:  # noqa: BLE001 - after any error, the node cannot start
            self.actor_stopped.set()
            try:
                self._close()
            finally:
                self.supervisor.fail(self.role_name, error, starting=True)
            return
        self.supervisor.ready(found)

    def on_receive(self, batch: Batch) -> None:
        """Handle each message, commit once, then send: nothing is sent before it is durable (P2)."""
        self._complete = False
        if batch.error is not None:
            raise batch.error
        writes, sends = self.step_all(batch.messages)
        if writes:
            self.commit(writes)
        if sends:
            self.send_all(sends)
        self._complete = True
        core, inbox = self.core, self.inbox
        inbox.wake_at_ms = getattr(core, "wake_at_ms", None)
        inbox.deferrable = getattr(core, "deferrable", ())

    def on_stop(self) -> None:
        """Save what is not saved yet, and close files and sockets.

        Pykka also calls this after errors that are no `Exception`. Then the core may have handled half of a message.
        """
        try:
            if self._complete:
                self.finish()
        finally:
            self._close()
            if not self.supervisor.ending:
                error = InvariantBroken(f"the {self.role_name} was stopped by something else than its node")
                self.supervisor.fail(self.role_name, error, starting=False)

    def on_failure(self, exception_type: Any, exception_value: Any, traceback: Any) -> None:  # noqa: ARG002 - Pykka's
        """Stop the node: it must not run without one of its roles."""
        error = exception_value or sys.exc_info()[1] or RuntimeError("unknown")
        self.supervisor.fail(self.role_name, error, starting=False)
        self._close()

    def _close(self) -> None:
        for guard in self._guards:
            guard.close()
        try:
            self.tear_down()
        finally:
            self.links.close()
            self.inbox.close()
            self._ended.set()
