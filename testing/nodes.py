"""The nodes of a test cluster: production nodes that can be killed and paused, in threads or in processes."""

import os
import signal
import subprocess
import threading
from collections.abc import Sequence
from typing import IO, Any, Final, Protocol, cast

from ..actors.base import Shell
from ..actors.inbox import Batch
from ..actors.node import Node, NodeConfig
from ..client.interpreter import environment, python
from ..core import limits
from ..core.effects import Role, Send
from ..core.errors import LessorError
from ..transport.ports import AddressInUse

STOP_TIMEOUT_S: Final = 30.0


class ClusterFailed(LessorError):
    """A node ended by itself or did not start, or a wait timed out."""


class Member(Protocol):
    """A node of a cluster, in a thread or in a process."""

    base: int

    def start(self) -> None:
        """Start the node, and return when it serves."""
        ...

    def kill(self) -> None:
        """End the node like SIGKILL. Everything that it has not committed is lost."""
        ...

    def stop(self) -> None:
        """Stop the node in order."""
        ...

    def pause(self) -> None:
        """Suspend the node, like SIGSTOP."""
        ...

    def resume(self) -> None:
        """Continue the node after `pause`."""
        ...

    @property
    def failure(self) -> str:
        """Why the node ended by itself, "" if it did not."""
        ...


# --- in a thread -----------------------------------------------------------------------------------------------------


class RunState:
    """Whether the threads of a node may continue: they wait while it is paused, and do nothing once it was killed."""

    def __init__(self) -> None:
        """Start as running."""
        self._running = threading.Event()
        self._running.set()
        self._killed = False

    def may_continue(self) -> bool:
        """Wait while the node is paused; return whether it still lives."""
        self._running.wait()
        return not self._killed

    def pause(self) -> None:
        """Make every thread wait that calls `may_continue`."""
        self._running.clear()

    def resume(self) -> None:
        """Let the threads continue."""
        self._running.set()

    def kill(self) -> None:
        """Let no thread decide, write or send anything from now on."""
        self._killed = True
        self._running.set()


class _Stoppable(Shell):
    """Makes a role stoppable: it checks the state of its node before each step, each commit and each send."""

    state: RunState

    def on_receive(self, batch: Batch) -> None:
        if self.state.may_continue():
            super().on_receive(batch)
        else:
            self.inbox.wake_at_ms = None  # cancel its timer

    def commit(self, writes: Sequence[Any]) -> None:
        if self.state.may_continue():
            super().commit(writes)

    def send_all(self, sends: list[Send]) -> None:
        if self.state.may_continue():
            super().send_all(sends)

    def finish(self) -> None:
        if self.state.may_continue():
            super().finish()


class StoppableNode(Node):
    """A production node in this process that can be killed and paused."""

    def __init__(self, config: NodeConfig) -> None:
        """Open the directory and bind the ports, like any node."""
        self.state = RunState()
        super().__init__(config)

    def kill(self) -> None:
        """Stop without finishing anything."""
        self.state.kill()
        self.stop()

    def _launch(self, role: Role, shell: type[Shell], *arguments: Any) -> Any:
        stoppable = type(shell.__name__, (_Stoppable, shell), {"state": self.state})
        return super()._launch(role, stoppable, *arguments)


class ThreadNode:
    """A node in threads of this process."""

    def __init__(self, config: NodeConfig) -> None:
        """Open the directory and bind the ports."""
        self.base = config.bind_port
        self._node = StoppableNode(config)

    def start(self) -> None:
        """Start the roles."""
        self._node.start()

    def kill(self) -> None:
        """End the node at once. A transaction that is being committed at this moment is the last one."""
        self._node.kill()

    def stop(self) -> None:
        """Stop the node in order."""
        self._node.state.resume()
        self._node.stop()

    def pause(self) -> None:
        """Make every role wait before its next step, commit or send."""
        self._node.state.pause()

    def resume(self) -> None:
        """Let every role continue."""
        self._node.state.resume()

    @property
    def failure(self) -> str:
        """Which role failed, and why."""
        failure = self._node.failure
        return f"its {failure[0]} failed: {failure[1]}" if failure is not None else ""


# --- in a process ----------------------------------------------------------------------------------------------------


class ProcessNode:
    """A node in its own process, which ends with this one."""

    def __init__(self, config: NodeConfig) -> None:
        """Start the process. It has bound its ports when `start` returns."""
        self.base = config.bind_port
        self._log = config.data.with_suffix(".log")
        self._end_requested = False
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(  # noqa: S603 - our own command
                python("lessor.testing.node_process", repr(_as_literal(config))),
                env=environment(),
                stdin=subprocess.PIPE,  # the node ends when this pipe is closed, as at the end of this process
                stdout=subprocess.PIPE,
                stderr=log,
                process_group=0,  # Ctrl-C reaches only this process, which then ends its nodes
            )

    def start(self) -> None:
        """Wait until the node serves.

        Raises:
            AddressInUse: a port is in use.
            ClusterFailed: the node could not start.
        """
        answer = cast(IO[bytes], self._process.stdout).readline()
        if answer != b"ready\n":
            self._end(signal.SIGKILL)
            if answer == b"address in use\n":
                raise AddressInUse(f"one of the ports {self.base} to {self.base + limits.PORTS_PER_NODE - 1} is in use")
            raise ClusterFailed(f"a node did not start{self._end_of_log()}")

    def kill(self) -> None:
        """Send SIGKILL."""
        self._end(signal.SIGKILL)

    def stop(self) -> None:
        """Send SIGTERM, and wait."""
        self.resume()
        self._end(signal.SIGTERM)

    def pause(self) -> None:
        """Send SIGSTOP, and wait until the process has stopped."""
        self._process.send_signal(signal.SIGSTOP)
        _, status = os.waitpid(self._process.pid, os.WUNTRACED)  # macOS has no `waitid` before Python 3.13
        if not os.WIFSTOPPED(status):
            self._process.returncode = os.waitstatus_to_exitcode(status)

    def resume(self) -> None:
        """Send SIGCONT."""
        self._process.send_signal(signal.SIGCONT)

    @property
    def failure(self) -> str:
        """The exit code if the process ended by itself, and the last lines of its log."""
        code = None if self._end_requested else self._process.poll()
        return f"its process ended with {code}{self._end_of_log()}" if code is not None else ""

    def _end(self, by: signal.Signals) -> None:
        self._end_requested = True
        self._process.send_signal(by)
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        finally:
            for pipe in (self._process.stdin, self._process.stdout):
                cast(IO[bytes], pipe).close()

    def _end_of_log(self) -> str:
        lines = self._log.read_text(encoding="utf-8", errors="replace").splitlines()[-5:]
        return "".join(f"\n  {line}" for line in lines)


def _as_literal(config: NodeConfig) -> tuple[Any, ...]:
    return (
        config.node,
        config.endpoints,
        str(config.data),
        str(config.keys or ""),
        config.cluster,
        config.bind,
        config.bind_port,
        config.peers,
    )
