"""What the five actors share: each steps its I/O-free core through a batch of messages, commits once, then sends.

This is the one place that ensures that nothing is sent until the writes it depends on are durable
(P2 in docs/reference/guarantees.md).
"""

import os
import sys
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple, Protocol

import pykka

from ..core.effects import Effects, Send
from ..core.errors import InvariantBroken
from ..core.wire.messages import Membership, Summary, Tick
from ..platforms.clock import now_ms
from ..transport.ingress.guard import IngressGuard
from ..transport.sockets import Socket
from .inbox import Batch
from .links import Links
from .loop import Loop
from .loop_actor import LoopActor


class SavedState(NamedTuple):
    """The state that the learner loads from the lease tables for the other roles."""

    applied_upto: int
    snapshot_upto: int  # the slot of the last installed snapshot
    version: int
    membership: Membership
    summary: Summary


class Core(Protocol):
    """The I/O-free logic of a role."""

    def step(self, message: Any, /) -> Effects: ...

    @property
    def wake_at_ms(self) -> int | None:
        """When the next tick is due, unless a message arrives first."""

    @property
    def deferrable(self) -> tuple[type, ...]:
        """The types of message that can wait for the role's next turn."""


class Supervisor:
    """Tracks a node's roles as they start, stop and fail. If any role fails, the whole node must stop."""

    def __init__(self, on_fatal: Callable[[str, BaseException], None]) -> None:
        self._on_fatal = on_fatal
        self._ready = threading.Event()
        self._startup_error: BaseException | None = None
        self._startup_result: Any = None
        self._stop_events: list[threading.Event] = []
        self.loop = Loop(partial(self.fail, "loop", starting=False))
        self.guards: list[IngressGuard] = []
        self.is_stopping = False
        """Whether the node is shutting down. If a role stops while this is False, outside code has stopped it."""

    def register_role(self) -> threading.Event:
        """Return an event for the role to set once it has stopped and closed its files and sockets."""
        event = threading.Event()
        self._stop_events.append(event)
        return event

    def wait_stopped(self, timeout_s: float | None) -> bool:
        """Wait for all roles to stop, allowing `timeout_s` for each. Return whether they have."""
        for event in self._stop_events:
            event.wait(timeout_s)
        return all(event.is_set() for event in self._stop_events)

    def report_ready(self, result: Any) -> None:
        """Report that a role has started. `result` is the return value of its `set_up`."""
        self._startup_result = result
        self._ready.set()

    def wait_ready(self) -> Any:
        """Wait for the most recently launched role to be ready. Return its result, or raise its startup error."""
        self._ready.wait()
        self._ready.clear()
        if self._startup_error is not None:
            raise self._startup_error
        return self._startup_result

    def fail(self, role: str, error: BaseException, *, starting: bool) -> None:
        """Report that a role has failed. The node must stop, since it could otherwise serve only some requests."""
        if starting:
            self._startup_error = error
            self._ready.set()
        else:
            self._on_fatal(role, error)


class RoleActor(LoopActor):
    """The actor for one role. Subclasses build the core, write to disk and read from sockets."""

    core: Core  # built by `set_up`
    role_name = "role"
    sheds_load = False
    """Whether the core needs `Tick.busy_ms`."""

    def __init__(self, supervisor: Supervisor, links: Links) -> None:
        super().__init__(supervisor.loop, supervisor.register_role())
        self.supervisor = supervisor
        self.links = links
        # An application that embeds the node may have seeded the global generator, and rely on its sequence.
        self.rng = Random(int.from_bytes(os.urandom(16)))  # noqa: S311 - for jitter and IDs, not for secrets
        self._work_clock = supervisor.loop.work_clock
        self._guards: list[IngressGuard] = []
        self._is_consistent = True  # False while a batch is being handled, and stays False if handling fails

    def add_guard(self, port: Socket) -> IngressGuard:
        """Guard a bound port for the lifetime of the role."""
        guard = IngressGuard(port, self.links.counters)
        self._guards.append(guard)
        self.supervisor.guards.append(guard)
        self.inbox.call_periodically(guard.check, waits_when_idle=True)
        return guard

    # --- for subclasses ----------------------------------------------------------------------------------------------

    def set_up(self) -> Any:
        """Open the role's files and build its core. Return any state that later roles depend on."""
        raise NotImplementedError

    def step_all(self, messages: list[Any]) -> tuple[list[Any], list[Send]]:
        """Feed the messages to the core, followed by a `Tick`. Return the resulting writes and sends."""
        core = self.core
        writes: list[Any] = []
        sends: list[Send] = []
        for message in messages:
            effects = core.step(message)
            writes += effects.writes
            sends += effects.sends
        # Read the clock only after the whole batch has arrived, so that no timestamp predates its message.
        wall_ms = time.time_ns() // 1_000_000
        busy_ms = self._work_clock.read_ms() if self.sheds_load else 0
        effects = core.step(Tick(now_ms(), self.rng.random(), wall_ms, busy_ms))
        writes += effects.writes
        sends += effects.sends
        return writes, sends

    def commit(self, writes: Sequence[Any]) -> None:
        """Commit the writes atomically and durably. Called before anything is sent."""
        raise NotImplementedError(f"the {self.role_name} has no storage: {writes}")

    def send_all(self, sends: list[Send]) -> None:
        self.links.send_all(sends)

    def finish(self) -> None:
        """Persist any unsaved state on shutdown. Skipped after a failure, when the core may be inconsistent."""

    def tear_down(self) -> None:
        """Close the role's files and ports."""

    def report_to(self, callback: Callable[[RoleActor], None]) -> None:
        """Respond to a liveness probe. Other threads may read individual attributes of the actor and its core."""
        callback(self)

    # --- Pykka's hooks -----------------------------------------------------------------------------------------------

    def on_start(self) -> None:
        # An application that embeds a node may call `ActorRegistry.stop_all`, which must not stop our actors.
        pykka.ActorRegistry.unregister(self.actor_ref)
        try:
            result = self.set_up()
        except BaseException as error:  # noqa: BLE001 - any error must abort the node's startup
            self.actor_stopped.set()
            try:
                self._close()
            finally:
                self.supervisor.fail(self.role_name, error, starting=True)
            return
        self.supervisor.report_ready(result)

    def on_receive(self, batch: Batch) -> None:
        """Step through the batch, commit once, then send, so that no message precedes its writes (P2)."""
        self._is_consistent = False
        if batch.error is not None:
            raise batch.error
        writes, sends = self.step_all(batch.messages)
        if writes:
            was_working = self._work_clock.stop()
            self.commit(writes)
            if was_working:
                self._work_clock.start()
        if sends:
            self.send_all(sends)
        self._is_consistent = True
        core, inbox = self.core, self.inbox
        inbox.wake_at_ms = core.wake_at_ms
        inbox.deferrable = core.deferrable

    def on_stop(self) -> None:
        try:
            # Pykka also calls this hook after a `BaseException`, which may have interrupted the core mid-message.
            if self._is_consistent:
                self.finish()
        finally:
            self._close()
            if not self.supervisor.is_stopping:
                error = InvariantBroken(f"the {self.role_name} was stopped by something other than its node")
                self.supervisor.fail(self.role_name, error, starting=False)

    def on_failure(self, exception_type: Any, exception_value: Any, traceback: Any) -> None:  # noqa: ARG002 - Pykka's API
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
            self._stop_event.set()
