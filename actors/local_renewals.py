"""Renews the overdue leases of a local directory whose holders are alive, and tells those holders their deadlines."""

import threading
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Final

import pykka

from ..core.effects import Role
from ..core.gateway.host_reports import HostReport
from ..core.state.machine import StateMachine
from ..core.state.overdue import HeldLease, OverdueLeases, list_held, measure_promises
from ..transport.local import kept_leases
from ..transport.local.kernel_clock import KernelClock
from .base import RoleActor
from .gateway import GatewayActor
from .learner import LearnerActor
from .node import Node

INTERVAL_S: Final = 0.1
APPLIED_POLL_S: Final = 0.002
CLEAN_UP_MS: Final = 10_000

CLOCK_NOISE_MS: Final = 3
"""Two processes may disagree by this much, since each rounds the time, and measures for itself how long it slept."""


class _Stopped(Exception):
    pass


class LocalRenewals:
    """Runs on its own thread, because it waits for the node's roles, and they must never wait for a file."""

    def __init__(self, folder: Path, node: Node, clock: KernelClock) -> None:
        self._folder = folder
        self._node = node
        self._clock = clock
        self._overdue = OverdueLeases()
        self._deadlines = dict(kept_leases.DeadlineReader(folder).read())  # a holder may not have seen them yet
        self._is_published = False
        self._stopping = threading.Event()

    def find_survivors(self) -> list[HeldLease]:
        """Return the leases to keep through the downtime, once the journal has been replayed."""
        held = self._read_state(list_held)
        tokens = {lease.token for lease in held}
        self._deadlines = {key: until_ms for key, until_ms in self._deadlines.items() if key[0] in tokens}
        return self._select_kept(held)

    def _select_kept(self, leases: list[HeldLease]) -> list[HeldLease]:
        """Ask the kernel which of these leases a live process wants to keep."""
        tokens, now_ms = defaultdict[kept_leases.Holder, list[int]](list), self._clock.now_ms()
        for lease in leases:
            tokens[lease.session, lease.attach].append(lease.token)
        return [
            HeldLease(token, *holder)
            for holder in tokens
            for token in kept_leases.find_kept(self._folder, holder, tokens[holder], now_ms)
        ]

    def start(self, survivors: list[HeldLease]) -> None:
        threading.Thread(target=self._run, args=(survivors,), name="lessor-renewals", daemon=True).start()

    def stop(self) -> None:
        self._stopping.set()

    def _run(self, leases: list[HeldLease]) -> None:
        clean_up_at_ms = 0
        with suppress(_Stopped, pykka.ActorDeadError):
            while True:
                if kept := self._select_kept(leases):
                    self._renew(kept)
                self._publish()
                if (now_ms := self._clock.now_ms()) >= clean_up_at_ms:
                    clean_up_at_ms = now_ms + CLEAN_UP_MS
                    kept_leases.remove_unused(self._folder)
                self._sleep(INTERVAL_S)
                leases = self._read_state(lambda state: self._overdue.take(state, self._clock.now_ms()))

    def _renew(self, leases: list[HeldLease]) -> None:
        # As for a client's request, the time of sending comes before the entry's, so the deadlines are early enough.
        sent_ms = self._clock.now_ms() - CLOCK_NOISE_MS
        self._node.report(HostReport((), kept=tuple(leases)))
        while not self._ask(Role.GATEWAY, _has_applied_reports):  # the question cannot overtake the report
            self._sleep(APPLIED_POLL_S)
        for lease, left_ms in self._read_state(lambda state: measure_promises(state, leases)).items():
            key = lease.token, lease.session, lease.attach
            self._deadlines[key] = max(self._deadlines.get(key, 0), sent_ms + left_ms)
        self._is_published = False

    def _publish(self) -> None:
        now_ms = self._clock.now_ms()
        current = {key: until_ms for key, until_ms in self._deadlines.items() if until_ms > now_ms}
        if self._is_published and (current or not self._deadlines):
            return
        self._deadlines = current
        with suppress(OSError):  # the next round tries again
            kept_leases.write_deadlines(self._folder, current)
            self._is_published = True

    def _read_state[T](self, read: Callable[[StateMachine], T]) -> T:
        def call(actor: RoleActor) -> T:
            assert isinstance(actor, LearnerActor)
            return read(actor.core.state)

        return self._ask(Role.LEARNER, call)

    def _ask[T](self, role: Role, question: Callable[[RoleActor], T]) -> T:
        answers: SimpleQueue[T] = SimpleQueue()
        self._node.request_report(role, lambda actor: answers.put(question(actor)))
        while not self._stopping.is_set():
            with suppress(Empty):
                return answers.get(timeout=INTERVAL_S)
        raise _Stopped

    def _sleep(self, seconds: float) -> None:
        if self._stopping.wait(seconds):
            raise _Stopped


def _has_applied_reports(actor: RoleActor) -> bool:
    return isinstance(actor, GatewayActor) and actor.core.has_applied_reports
