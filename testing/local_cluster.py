"""A cluster of `lessor serve` processes on the loopback interface, for the demo, the bench and system tests."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from types import TracebackType
from typing import Final, Self, TypeVar

from ..client.interpreter import environment as here
from ..client.interpreter import python
from ..client.shared.credentials import KEY
from ..client.status import ClusterStatus, ask_status
from ..core.errors import LessorError
from ..transport.ports import ReservedPorts
from ..transport.security.keys import make_keys

HOST: Final = "127.0.0.1"
POLL_S: Final = 0.01
STOP_TIMEOUT_S: Final = 30.0
START_TIMEOUT_S: Final = 120.0
"""Long, for machines on which three interpreters start very slowly. A node that ends is noticed at once."""

LOG_LINES_SHOWN: Final = 5

T = TypeVar("T")


class ClusterFailed(LessorError):
    """A node did not start, or the cluster does not work. The message includes the last lines of the logs."""


class LocalCluster:
    """Nodes 1 to `size`, each a process with its own data directory and log. They end with this process.

    The kernel ends a node together with the *thread* that started it. So start nodes from a thread that lives as long.
    """

    def __init__(
        self, size: int = 3, directory: Path | None = None, name: str = "lessor", *, secure: bool = False
    ) -> None:
        """Choose free ports, but start no node yet.

        Args:
            size: the number of nodes.
            directory: for their data and logs; None for a temporary directory, which `close` removes.
            name: the name of the cluster.
            secure: make keys for the nodes and a client. Until `close`, this process and those that it starts use the
                client's key.
        """
        self._temporary = tempfile.mkdtemp(prefix="lessor-") if directory is None else None
        self.directory = Path(self._temporary or directory or ".")
        self.name = name
        self._ports = ReservedPorts(size, HOST)
        self.endpoint_of = {node: f"tcp://{HOST}:{base}" for node, base in enumerate(self._ports.bases, start=1)}
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        self._paused: set[int] = set()
        self._key = os.environ.pop(KEY, None)  # of another service
        self._keys = self.directory / "keys" if secure else None
        if self._keys is not None:
            os.environ[KEY] = str(make_keys(self._keys, self.nodes))

    @property
    def nodes(self) -> list[int]:
        """The numbers of all nodes, running or not."""
        return list(self.endpoint_of)

    @property
    def running(self) -> list[int]:
        """The nodes whose process runs."""
        return [node for node, process in self._running.items() if process.poll() is None]

    @property
    def endpoints(self) -> str:
        """The endpoints for `lessor.connect`."""
        return ",".join(self.endpoint_of.values())

    def data_of(self, node: int) -> Path:
        """Return the data directory of a node."""
        return self.directory / f"node{node}"

    def log_of(self, node: int) -> Path:
        """Return the log file of a node. Each start appends to it."""
        return self.directory / f"node{node}.log"

    def pid_of(self, node: int) -> int:
        """Return the process number of a node."""
        return self._running[node].pid

    # --- starting and stopping nodes ---------------------------------------------------------------------------------

    def start(self, *nodes: int, environment: Mapping[str, str] | None = None, options: tuple[str, ...] = ()) -> None:
        """Start these nodes, or all, without waiting until they answer.

        Args:
            nodes: the nodes to start; none for all.
            environment: variables to add to the environment of this process. Its own LESSOR_… variables are removed.
            options: options of `lessor serve`.

        Raises:
            ClusterFailed: this machine cannot connect to itself.
        """
        _check_loopback()
        inherited = {name: value for name, value in here().items() if not name.startswith("LESSOR_")}
        members = ",".join(f"{node}={endpoint}" for node, endpoint in self.endpoint_of.items())
        keys = [] if self._keys is None else ["--keys", str(self._keys)]
        for node in nodes or self.nodes:
            assert node not in self.running, f"node {node} is running"
            command = python("lessor", "serve", "--node-id", str(node), "--cluster", members)
            command += ["--data", str(self.data_of(node)), "--cluster-name", self.name, "--parent", str(os.getpid())]
            with self.log_of(node).open("ab") as log:
                self._running[node] = subprocess.Popen(  # noqa: S603 - our own command
                    [*command, *keys, *options],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env=inherited | dict(environment or {}),
                    # Its own process group: Ctrl-C reaches only this process, which then ends its nodes.
                    process_group=0,
                )

    def kill(self, node: int) -> None:
        """Kill a node, as in a crash."""
        self._running[node].kill()
        self._running[node].wait()
        self._paused.discard(node)

    def stop(self, node: int) -> int:
        """Stop a node in order, and return its exit code."""
        process = self._running[node]
        process.terminate()
        try:
            return process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill(node)
            problem = f"node {node} did not stop within {STOP_TIMEOUT_S:g} s"
            raise ClusterFailed(f"{problem}{self.ends_of_logs(node)}") from None

    def restart(self, node: int, environment: Mapping[str, str] | None = None) -> None:
        """Start a killed or stopped node again, with its old data."""
        self.start(node, environment=environment)

    def pause(self, node: int) -> None:
        """Suspend a node. Its connections stay open."""
        os.kill(self.pid_of(node), signal.SIGSTOP)
        self._paused.add(node)

    def resume(self, node: int) -> None:
        """Continue a paused node."""
        os.kill(self.pid_of(node), signal.SIGCONT)
        self._paused.discard(node)

    def close(self) -> None:
        """End every node, and remove the temporary directory. Can be called twice."""
        # A node that stops in order writes its lease state to disk. That is useful only if the directory is kept.
        for node, process in self._running.items():
            if self._temporary is not None or node in self._paused:
                process.kill()
            else:
                process.terminate()
        for process in self._running.values():
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self._running.clear()
        self._ports.close()
        if self._keys is not None:
            os.environ.pop(KEY, None)
        if self._key is not None:
            os.environ[KEY], self._key = self._key, None
        if self._temporary is not None:
            shutil.rmtree(self.directory, ignore_errors=True)

    def __enter__(self) -> Self:
        """Return the cluster itself."""
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End every node."""
        self.close()

    # --- status ------------------------------------------------------------------------------------------------------

    def status(self, timeout: float = 1.0, nodes: list[int] | None = None) -> ClusterStatus:
        """Return the status of these nodes, or of all that run and are not paused."""
        asked = [node for node in self.running if node not in self._paused] if nodes is None else nodes
        return ask_status([self.endpoint_of[node] for node in asked], timeout)

    def wait_for_leader(self, timeout: float = START_TIMEOUT_S, *, other_than: int = 0) -> int:
        """Wait until a node leads and a majority of all nodes follows it; return its number.

        Raises:
            ClusterFailed: there was no such leader in time, or a node has ended.
        """

        def found() -> int:
            answers = self.status().answers
            for answer in answers:
                followers = [other for other in answers if (other.leader, other.ballot) == (answer.node, answer.ballot)]
                if answer.role == "leader" and answer.node != other_than and len(followers) > len(self.nodes) // 2:
                    return answer.node
            return 0

        return self.wait_until(found, "a leader that a majority follows", timeout)

    def wait_until_caught_up(self, node: int, timeout: float = START_TIMEOUT_S) -> None:
        """Wait until a node knows the leader, and has applied everything that any node has applied by now.

        Raises:
            ClusterFailed: the node did not catch up in time, or a node has ended.
        """
        target = max((answer.applied_upto for answer in self.status().answers), default=0)

        def found() -> bool:
            answers = self.status(nodes=[node]).answers
            return any(answer.leader and answer.applied_upto >= target for answer in answers)

        self.wait_until(found, f"node {node} to catch up", timeout)

    def wait_until(self, ask: Callable[[], T], what: str, timeout: float = START_TIMEOUT_S) -> T:
        """Call `ask` until its result is true, and return the result.

        Raises:
            ClusterFailed: that took too long, or a node has ended that was not killed or stopped on purpose.
        """
        deadline = time.monotonic() + timeout
        running = self.running
        while not (answer := ask()):
            ended = [node for node in running if node not in self.running]
            if ended or time.monotonic() >= deadline:
                problem = f"node {ended[0]} ended while" if ended else f"timed out after {timeout:g} s"
                raise ClusterFailed(f"{problem} waiting for {what}{self.ends_of_logs(*(ended or self.nodes))}")
            time.sleep(POLL_S)
        return answer

    def ends_of_logs(self, *nodes: int) -> str:
        """Return the last log lines of these nodes, to append to an error message."""
        shown = ""
        for node in nodes:
            if self.log_of(node).exists():
                lines = self.log_of(node).read_text(encoding="utf-8", errors="replace").splitlines()[-LOG_LINES_SHOWN:]
                shown += "".join(f"\n  node {node}: {line}" for line in lines)
        return shown


def _check_loopback() -> None:
    """Fail if there is no route to the nodes, as in a container without a loopback interface.

    Nodes can listen there all the same, so only a connection shows it. That of a datagram socket sends nothing.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((HOST, 1))
        except OSError as error:
            raise ClusterFailed(
                f"cannot reach {HOST}: {error.strerror}. The loopback interface is missing or down; "
                "start it with: ip link set lo up"
            ) from None
