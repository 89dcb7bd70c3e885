"""Supervises the nodes of a cluster on this machine: tracks them, signals them and waits for a leader.

`LocalCluster` uses it to run `lessor serve` processes, and `Cluster` to run nodes behind a fault-injecting proxy.
"""

import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, Protocol, Self

from ..client.ops.status import ClusterStatus, query_endpoints
from ..client.runtime.interpreter import build_environment
from ..core.ballot import quorum
from ..core.errors import LessorError
from ..core.wire.requests import StatusResponse
from ..transport.security.keys import make_keys

HOST: Final = "127.0.0.1"
STATUS_TIMEOUT_S: Final = 1.0
STOP_TIMEOUT_S: Final = 30.0
WAIT_TIMEOUT_S: Final = 120.0
"""Generous, because interpreters start slowly on a loaded machine. If a node crashes, the wait fails immediately."""
LOG_TAIL_LINES: Final = 5


class ClusterFailed(LessorError):
    """A node crashed or failed to start, or a wait timed out. The message includes the tail of any node logs."""

    __module__ = "lessor.testing"


class NodeHandle(Protocol):
    """Controls one node, which runs either in this process or in a child process."""

    endpoint: str
    """The node's own endpoint, which bypasses any proxy."""

    @property
    def failure(self) -> str:
        """Why the node exited unexpectedly, or "" if it did not."""

    def kill(self) -> None:
        """Crash the node, like SIGKILL. Uncommitted writes are lost."""

    def stop(self) -> bool:
        """Shut the node down gracefully. Return False if that timed out and the node had to be killed."""

    def pause(self) -> None:
        """Suspend the node, like SIGSTOP."""

    def resume(self) -> None:
        """Resume the node, like SIGCONT."""


class ProcessHandle:
    """A `NodeHandle` for a node in a child process."""

    def __init__(self, endpoint: str, process: subprocess.Popen[bytes]) -> None:
        self.endpoint = endpoint
        self.process = process
        self._killed = False

    @property
    def failure(self) -> str:
        code = None if self._killed else self.process.poll()
        return "" if code is None else f"its process exited with code {code}"

    def kill(self) -> None:
        self._killed = True
        self.process.kill()
        self.wait()

    def stop(self) -> bool:
        self.resume()
        self.process.terminate()
        return self.wait()

    def pause(self) -> None:
        """Send SIGSTOP and wait until it has taken effect."""
        self.process.send_signal(signal.SIGSTOP)
        if self.process.returncode is None:
            _, status = os.waitpid(self.process.pid, os.WUNTRACED)
            if not os.WIFSTOPPED(status):
                self.process.returncode = os.waitstatus_to_exitcode(status)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def wait(self) -> bool:
        """Wait for the process to exit. On timeout, kill it and return False."""
        with self.process:  # closes its pipes and reaps it
            try:
                self.process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                return False
            finally:
                self.process.kill()
        return True


class Launcher[Handle: NodeHandle]:
    """Owns the directory, keys and handles of nodes 1 to `size`. Callers add started nodes to `handles`."""

    def __init__(
        self,
        size: int,
        directory: Path | None = None,
        *,
        secure: bool,
        poll_interval: float,
        is_reachable: Callable[[int, int], bool] | None = None,
    ) -> None:
        """Prepare the directory and, if `secure` is set, keys for the nodes and one client. No node is started.

        Data and logs go to `directory`, or by default to a temporary directory that `close` removes. `is_reachable`
        reports whether messages from one node reach another; by default they always do.
        """
        self.nodes = list(range(1, size + 1))
        self.handles: dict[int, Handle] = {}
        self.paused: set[int] = set()
        self._poll_interval = poll_interval
        self._is_reachable = is_reachable
        self._is_temporary = directory is None
        self.directory = directory or Path(tempfile.mkdtemp(prefix="lessor-testing-"))
        self.key_dir = self.directory / "keys" if secure else None
        try:
            self.client_key = str(make_keys(self.key_dir, self.nodes)) if self.key_dir else ""
        except BaseException:
            self._remove_temporary_directory()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill all nodes and remove the temporary directory. Idempotent."""
        with ExitStack() as stack:  # runs every step in reverse order, even if one fails
            stack.callback(self._remove_temporary_directory)
            while self.handles:
                stack.callback(self.handles.popitem()[1].kill)

    def _remove_temporary_directory(self) -> None:
        if self._is_temporary:
            shutil.rmtree(self.directory, ignore_errors=True)

    def data_dir(self, node: int) -> Path:
        return self.directory / f"node{node}"

    def log_path(self, node: int) -> Path:
        return self.directory / f"node{node}.log"

    def log_tail(self, *nodes: int) -> str:
        """Return the last lines of these nodes' logs, formatted for appending to an error message."""
        return "".join(
            f"\n  node {node}: {line}"
            for node in nodes
            if self.log_path(node).exists()
            for line in self.log_path(node).read_text(encoding="utf-8", errors="replace").splitlines()[-LOG_TAIL_LINES:]
        )

    # --- signals -----------------------------------------------------------------------------------------------------

    def kill(self, node: int) -> None:
        self.handles[node].kill()
        self._forget(node)

    def stop(self, node: int) -> None:
        """Shut a node down gracefully. If that times out, kill it and raise ClusterFailed."""
        graceful = self.handles[node].stop()
        self._forget(node)
        if not graceful:
            raise ClusterFailed(f"node {node} did not stop within {STOP_TIMEOUT_S:g} s{self.log_tail(node)}")

    def pause(self, node: int) -> None:
        """Suspend a node. Its connections stay open."""
        if node not in self.paused:
            self.paused.add(node)
            self.handles[node].pause()

    def resume(self, node: int) -> None:
        self.handles[node].resume()
        self.paused.discard(node)

    def _forget(self, node: int) -> None:
        del self.handles[node]
        self.paused.discard(node)

    # --- status ------------------------------------------------------------------------------------------------------

    def status(self, *nodes: int) -> ClusterStatus:
        """Query the given nodes, or by default all running nodes that are not paused."""
        endpoints = [self.handles[node].endpoint for node in nodes or sorted(self.handles.keys() - self.paused)]
        return query_endpoints(endpoints, STATUS_TIMEOUT_S, key=self.client_key)

    @property
    def leader(self) -> int:
        """The leader that a majority currently follows, or 0 if there is none."""
        return find_leader(self.status().responses, quorum(len(self.nodes)), self._is_reachable)

    def wait_for_leader(self, timeout: float = WAIT_TIMEOUT_S, *, other_than: int = 0) -> int:
        """Wait until a majority follows a leader, and return its node ID. Ignore node `other_than`."""

        def new_leader() -> int:
            leader = self.leader
            return leader if leader != other_than else 0

        return self.wait_until(new_leader, "a leader that a majority follows", timeout)

    def wait_until_caught_up(self, node: int, timeout: float = WAIT_TIMEOUT_S) -> None:
        """Wait until a node knows the leader and has applied every entry that had been applied when the wait began."""
        target = max((status.applied_upto for status in self.status().responses), default=0)

        def has_caught_up() -> bool:
            return any(status.leader and status.applied_upto >= target for status in self.status(node).responses)

        self.wait_until(has_caught_up, f"node {node} to catch up", timeout)

    def wait_until[T](self, condition: Callable[[], T], description: str, timeout: float = WAIT_TIMEOUT_S) -> T:
        """Poll `condition` until it returns a true value, and return that value.

        Raises:
            ClusterFailed: the wait timed out, or a node exited unexpectedly.
        """
        deadline = time.monotonic() + timeout
        while not (result := condition()):
            if failures := self.describe_failures(f" (while waiting for {description})"):
                raise ClusterFailed(failures)
            if time.monotonic() >= deadline:
                details = f"running nodes: {sorted(self.handles)}{self.log_tail(*self.nodes)}"
                raise ClusterFailed(f"timed out after {timeout:g} s waiting for {description}; {details}")
            time.sleep(self._poll_interval)
        return result

    def describe_failures(self, context: str = "") -> str:
        """Describe the nodes that exited unexpectedly, followed by `context` and their logs. Empty if none did."""
        reasons = {node: handle.failure for node, handle in self.handles.items() if handle.failure}
        if not reasons:
            return ""
        summary = "; ".join(f"node {node} died: {reason}" for node, reason in reasons.items())
        return f"{summary}{context}{self.log_tail(*reasons)}"


def find_leader(
    statuses: Sequence[StatusResponse], min_followers: int, is_reachable: Callable[[int, int], bool] | None = None
) -> int:
    """Return the leader if at least `min_followers` nodes follow it, counting itself. Otherwise return 0."""
    for leader in statuses:
        followers = [
            status.node for status in statuses if (status.leader, status.ballot) == (leader.node, leader.ballot)
        ]
        if is_reachable is not None:
            followers = [
                node for node in followers if is_reachable(leader.node, node) and is_reachable(node, leader.node)
            ]
        if leader.role == "leader" and len(followers) >= min_followers:
            return leader.node
    return 0


def spawn(
    command: list[str],
    log_path: Path,
    *,
    env: Mapping[str, str] | None = None,
    stdin: int = subprocess.PIPE,
    stdout: int | None = None,
) -> subprocess.Popen[bytes]:
    """Start a child process that appends its output to a log file.

    The child gets its own process group, so Ctrl-C reaches only the parent, which then cleans up its children.
    """
    with log_path.open("ab") as log:
        return subprocess.Popen(  # noqa: S603 - trusted command
            command, env=env or build_environment(), stdin=stdin, stdout=stdout or log, stderr=log, process_group=0
        )
