"""Notices that an event loop is running but late, as in a blocking call, so that its leases can be renewed without it.

A loop that has stopped or closed gets no such help, because its tasks may never run again. Its leases are marked, so
that nobody else keeps them either.

One thread checks all of a process's clients. It reads their protocols but never drives them, so a loop that is on time
has nothing to wait for.
"""

import asyncio
import typing
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ...platforms import native
from ..clock import now_ms
from ..runtime.process import register_fork_hook
from ..sansio.protocol import Protocol
from ..sansio.records import LeaseRecord
from .late_renewals import LateRenewals
from .loop import call_soon

CHECK_INTERVAL_S: Final = 0.1

REVIEW_INTERVAL_MS: Final = 2_000
"""How often the leases of a loop that is on time are looked at, only to see whether it still needs checking."""

LINGER_MS: Final = 10_000
"""How long a client without leases is still checked, so that a series of locks does not start a thread for each."""

_checks: set[weakref.ref["LateLoopCheck"]] = set()  # unlike a `WeakSet`, it can be copied while other threads add to it
_has_thread = native.allocate_lock()


class Engine(typing.Protocol):
    """The part of an engine that the check reads."""

    protocol: Protocol
    loop: asyncio.AbstractEventLoop
    ended: bool


class LateLoopCheck:
    """Looks after the leases of one engine. Each turn that finds a lease must call `start`, unless it `is_started`."""

    def __init__(self, engine: Engine, make_protocol: Callable[[], Protocol]) -> None:
        self.is_started = False
        self._engine = engine
        self._renewals = LateRenewals(engine.protocol, make_protocol, self._list_neglected)
        self._reference = weakref.ref(self, _checks.discard)
        self._needed_at_ms = 0
        self._awaits_loop = False  # it has stopped, and calls `start` if it runs again

    def start(self) -> None:
        """Have the thread check this engine, whose loop is running."""
        self._needed_at_ms, self._awaits_loop = now_ms(), False
        _checks.add(self._reference)
        self.is_started = _ensure_thread()  # otherwise the next turn tries again
        self.note_loop(is_stopped=not self.is_started)  # without the thread, nobody would notice a stop

    def note_loop(self, *, is_stopped: bool) -> None:
        """Record in each lease whether the loop has stopped."""
        for lease in self._list_leases():
            if lease.is_loop_stopped != is_stopped:
                lease.is_loop_stopped = is_stopped
                lease.announce_keep_change()
        if is_stopped:
            self.is_started = False  # the next turn undoes this

    def check(self, now: int) -> None:
        """Do what the thread has to do for this engine. That is next to nothing while its loop is on time."""
        engine = self._engine
        is_working = self.is_started and not engine.ended and engine.loop.is_running()
        if is_working and now - self._needed_at_ms < REVIEW_INTERVAL_MS and not self._is_late(now):
            return
        if self._has_live_lease():
            self._needed_at_ms = now
            self._follow_loop()
            self._renewals.start_if_due()
        elif engine.ended or now - self._needed_at_ms >= LINGER_MS:
            _checks.discard(self._reference)
            self.is_started = False
            if self._has_live_lease():  # a turn has brought one since the first look
                _checks.add(self._reference)

    def _follow_loop(self) -> None:
        loop = self._engine.loop
        if not loop.is_running():
            self.note_loop(is_stopped=True)
            # A loop that resumes has to undo that by itself, since its first task may keep the GIL from this thread.
            self._awaits_loop = self._awaits_loop or call_soon(loop, self.start)
        elif not self.is_started:
            self.note_loop(is_stopped=False)

    def _list_leases(self) -> list[LeaseRecord]:
        """Return the leases, including those that only wait for their marks."""
        protocol = self._engine.protocol
        return [] if self._engine.ended else protocol.list_leases() + protocol.unset_marks.list_due(now_ms())

    def _has_live_lease(self) -> bool:
        """Look at the deadlines, because a loop that is not running never ends its leases."""
        now, protocol = now_ms(), self._engine.protocol
        return any(now < protocol.safe_until_ms(lease) for lease in self._list_leases())

    def _list_neglected(self) -> list[LeaseRecord]:
        """Return the leases that are worth keeping if the loop is running but late, and otherwise none."""
        if not self._is_late(now_ms()) or not self._engine.loop.is_running():
            return []
        return [lease for lease in self._list_leases() if lease.is_worth_keeping]

    def _is_late(self, now: int) -> bool:
        wake_at_ms = self._engine.protocol.wake_at_ms()
        return wake_at_ms is not None and now > wake_at_ms


def _ensure_thread() -> bool:
    """Return whether the thread is running. A green one will not do, since it would block the loop while it sleeps."""
    if _has_thread.locked():
        return True
    with suppress(RuntimeError):  # out of threads, or exiting
        if native.can_start_threads():
            native.start_thread(_run, "lessor-late-loop")
            return True
    return False


def _run() -> None:
    while _checks and _has_thread.acquire(blocking=False):  # it repeats if a check was added while it was leaving
        try:
            while _checks:
                native.sleep(CHECK_INTERVAL_S)
                with suppress(MemoryError):  # the next round may have enough
                    _check_all()
        finally:
            _has_thread.release()


def _check_all() -> None:
    now = now_ms()
    for reference in _checks.copy():
        if (check := reference()) is not None:
            check.check(now)


def _reset_after_fork() -> None:
    global _has_thread  # noqa: PLW0603 - the parent's thread does not exist here
    _checks.clear()
    _has_thread = native.allocate_lock()


register_fork_hook(_reset_after_fork)
