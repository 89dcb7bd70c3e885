"""The nodes behind the proxy of a `Cluster`: production nodes that run in this process or in child processes."""

import subprocess
import threading
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from ..actors.base import RoleActor
from ..actors.inbox import Batch
from ..actors.node import NodeConfig
from ..client.runtime.interpreter import build_command
from ..core import limits
from ..core.effects import Role, Send
from ..transport.ports import AddressInUse
from .launcher import HOST, ClusterFailed, ProcessHandle, spawn
from .skipping import SkippingNode


class RunState:
    """Gates the threads of a node: they block while it is paused, and skip all work once it is killed."""

    def __init__(self) -> None:
        self._running = threading.Event()
        self._running.set()
        self._killed = False

    def can_continue(self) -> bool:
        """Block while the node is paused, then return whether it is still alive."""
        self._running.wait()
        return not self._killed

    def pause(self) -> None:
        self._running.clear()

    def resume(self) -> None:
        self._running.set()

    def kill(self) -> None:
        self._killed = True
        self._running.set()


class _Stoppable(RoleActor):
    """A mixin that makes a role check its node's `RunState` before every step, commit and send."""

    state: RunState

    def on_receive(self, batch: Batch) -> None:
        if self.state.can_continue():
            super().on_receive(batch)
        else:
            self.inbox.wake_at_ms = None  # cancel its timer

    def commit(self, writes: Sequence[Any]) -> None:
        if self.state.can_continue():
            super().commit(writes)

    def send_all(self, sends: list[Send]) -> None:
        if self.state.can_continue():
            super().send_all(sends)

    def finish(self) -> None:
        if self.state.can_continue():
            super().finish()


class StoppableNode(SkippingNode):
    """A node whose roles can be paused and killed through `state`."""

    def __init__(self, config: NodeConfig) -> None:
        self.state = RunState()
        super().__init__(config)

    def _launch(self, role: Role, actor: Any, *args: Any, **kwargs: Any) -> Any:
        stoppable = type(actor.__name__, (_Stoppable, actor), {"state": self.state})
        return super()._launch(role, stoppable, *args, **kwargs)


class ThreadNode:
    """A `NodeHandle` for a node in this process. The constructor opens its directory and binds its ports."""

    def __init__(self, config: NodeConfig) -> None:
        self.endpoint = f"tcp://{HOST}:{config.bind_port}"
        self._node = StoppableNode(config)

    @property
    def failure(self) -> str:
        failure = self._node.failure
        return f"its {failure[0]} failed: {failure[1]}" if failure is not None else ""

    def start(self) -> None:
        self._node.start()

    def kill(self) -> None:
        """Stop immediately. A commit that is already in progress completes, but no new one starts."""
        self._node.state.kill()
        self._node.stop()

    def stop(self) -> bool:
        self.resume()
        self._node.stop()
        return True

    def pause(self) -> None:
        self._node.state.pause()

    def resume(self) -> None:
        self._node.state.resume()


class ProcessNode(ProcessHandle):
    """A node in a child process.

    It runs `node_process` because `lessor serve` has no options for running behind a proxy.
    """

    def __init__(self, config: NodeConfig, log_path: Path) -> None:
        self._config = config
        fields = asdict(config) | {"data": str(config.data), "keys": config.keys and str(config.keys)}
        fields["token_floor"] = config.token_floor and tuple(config.token_floor)
        process = spawn(build_command("lessor.testing.node_process", repr(fields)), log_path, stdout=subprocess.PIPE)
        super().__init__(f"tcp://{HOST}:{config.bind_port}", process)

    def start(self) -> None:
        """Wait until the node is ready. Raise AddressInUse if a port is taken, or ClusterFailed on any other error."""
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if line == b"ready\n":
            return
        self.kill()
        if line == b"address in use\n":
            base = self._config.bind_port
            raise AddressInUse(f"one of the ports {base} to {base + limits.PORTS_PER_NODE - 1} is in use")
        raise ClusterFailed(f"node {self._config.node} failed to start")
