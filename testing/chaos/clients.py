"""Starts, pauses, kills and stops the client and observer processes of a chaos run."""

import errno
import json
import os
import signal
import subprocess
import time
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from ...client.runtime.interpreter import build_command
from ..launcher import spawn
from .client_process import DRAIN_TIMEOUT_S
from .config import (
    CLIENT_PREFIX,
    CRASH_HOLDER,
    CRASH_WAITER,
    HOLDER_PREFIX,
    HOLDER_SESSION_S,
    HOLDER_TTL_S,
    OBSERVER_PREFIX,
    PAUSE_CLIENT,
    TTL_S,
    WAITER_PREFIX,
    ProcessConfig,
)
from .history import UNKNOWN, Acquire, ClaimedResource, ProcessExit, Recorder, Release, now, read_history, select
from .nemesis import FaultType, Victim
from .observer_process import CATCH_UP_TIMEOUT_S

OBSERVER_COUNT: Final = 2
GRACE_S: Final = 15.0
"""Time allowed for a process to start up and exit, on top of its own timeouts."""

Processes = dict[str, subprocess.Popen[bytes]]
"""Child processes by name."""


class ClientProcesses:
    """The clients and observers of a run. They exit when this process does."""

    def __init__(self, config: ProcessConfig, recorder: Recorder) -> None:
        self._config, self._recorder = config, recorder
        self._clients: Processes = {}
        self._observers: Processes = {}
        self._waiters: Processes = {}
        self._waiter_started: dict[int, float] = {}
        self._holders: Processes = {}
        self._holder_started = 0.0

    def start(self, client_count: int) -> None:
        for number in range(1, client_count + 1):
            self._spawn(self._clients, "client_process", f"{CLIENT_PREFIX}{number}", has_session_dir=number % 3 > 0)
        for number in range(1, OBSERVER_COUNT + 1):
            self._spawn(self._observers, "observer_process", f"{OBSERVER_PREFIX}{number}")

    def fault_types(self) -> list[FaultType]:
        # The pause outlasts the TTL, so the client wakes up as a stale holder.
        return [
            FaultType(PAUSE_CLIENT, Victim.CLIENT, self._pause, self._resume, (TTL_S + 0.5, TTL_S + 2.0)),
            FaultType(
                CRASH_WAITER, Victim.CLIENT, self._start_waiter, self._end_waiter, (TTL_S, TTL_S + 1.0), exclusive=True
            ),
            # About half of these pauses outlast the session, but none the lease.
            FaultType(
                CRASH_HOLDER,
                Victim.CLIENT,
                self._pause_holder,
                self._kill_holder,
                (0.5, 2 * HOLDER_SESSION_S),
                exclusive=True,
            ),
        ]

    def announce_healing(self) -> None:
        for process in self._clients.values():
            assert process.stdin is not None
            with suppress(BrokenPipeError):  # it has exited, which `stop_clients` reports
                os.write(process.stdin.fileno(), b"\n")

    def stop_clients(self) -> None:
        """Shut the clients down and wait for them. Raise OSError if one of them could not write its history."""
        self._stop(self._clients, "", DRAIN_TIMEOUT_S + GRACE_S)

    def stop_observers(self, final_revision: int) -> None:
        """Wait for the observers to reach `final_revision` and exit."""
        self._stop(self._observers, f"{final_revision}\n", CATCH_UP_TIMEOUT_S + GRACE_S)

    def kill(self) -> None:
        """Kill any processes that are still running."""
        for process in (self._clients | self._observers | self._waiters | self._holders).values():
            process.kill()
            process.wait()
            if process.stdin is not None:
                process.stdin.close()

    def _spawn(self, processes: Processes, module: str, name: str, *, has_session_dir: bool = False) -> None:
        session_dir = str(Path(self._config.directory, "sessions").absolute()) if has_session_dir else ""
        config = replace(self._config, name=name, session_dir=session_dir)
        command = build_command(f"lessor.testing.chaos.{module}", json.dumps(asdict(config)))
        processes[name] = spawn(command, Path(config.directory, f"{name}.log"))

    def _stop(self, processes: Processes, final_input: str, timeout: float) -> None:
        for process in processes.values():
            assert process.stdin is not None
            with suppress(BrokenPipeError):  # already exited; its exit code is checked below
                process.stdin.write(final_input.encode())
                process.stdin.close()
        for name, process in processes.items():
            try:
                code = process.wait(timeout)
            except subprocess.TimeoutExpired:
                self._recorder.add(ProcessExit(name, f"did not exit within {timeout:g} s"))
            else:
                if code == os.EX_IOERR:
                    path = replace(self._config, name=name).history_path
                    raise OSError(errno.EIO, "write failed in a child process (the disk may be full)", str(path))
                if code:
                    self._recorder.add(ProcessExit(name, f"failed with exit code {code}; see {name}.log"))

    def _start_waiter(self, number: int) -> None:
        self._waiter_started[number] = now()
        self._spawn(self._waiters, "waiter_process", f"{WAITER_PREFIX}{number}")

    def _end_waiter(self, number: int) -> None:
        """Kill a waiter that never got into a queue, and record its requests, whose outcomes nobody knows."""
        name, started = f"{WAITER_PREFIX}{number}", self._waiter_started.pop(number)
        with self._waiters.pop(name) as process:
            with suppress(subprocess.TimeoutExpired):
                process.wait(GRACE_S)
            process.kill()
        for path in self._config.waiter_paths:
            self._recorder.add(Acquire(name, (ClaimedResource(path),), TTL_S, started, now(), UNKNOWN, error="killed"))

    def _pause_holder(self, _number: int) -> None:
        """Start a process, and pause it once it has its lock. The other clients must not take that for its death."""
        name, self._holder_started = f"{HOLDER_PREFIX}{len(self._holders) + 1}", now()
        self._spawn(self._holders, "holder_process", name, has_session_dir=True)
        while not self._read_acquires(name) and now() < self._holder_started + GRACE_S:
            time.sleep(0.02)
        self._holders[name].send_signal(signal.SIGSTOP)

    def _kill_holder(self, _number: int) -> None:
        """Record the kill as a release, since the lease may end from then on, and no sooner."""
        name, killed = next(reversed(self._holders)), now()
        with self._holders[name] as process:
            process.kill()
        if not (acquires := self._read_acquires(name)):
            wanted = (ClaimedResource(self._config.holder_path),)
            self._recorder.add(
                Acquire(name, wanted, HOLDER_TTL_S, self._holder_started, now(), UNKNOWN, error="killed")
            )
        elif token := acquires[0].token:
            self._recorder.add(Release(name, token, killed, now(), UNKNOWN))

    def _read_acquires(self, name: str) -> list[Acquire]:
        path = replace(self._config, name=name).history_path
        return select(read_history([path]), Acquire) if path.exists() else []

    def _pause(self, number: int) -> None:
        os.kill(self._clients[f"{CLIENT_PREFIX}{number}"].pid, signal.SIGSTOP)

    def _resume(self, number: int) -> None:
        os.kill(self._clients[f"{CLIENT_PREFIX}{number}"].pid, signal.SIGCONT)
