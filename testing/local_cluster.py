"""A cluster of `lessor serve` processes on loopback, used by the demo, benchmarks, chaos runs and system tests."""

import os
import socket
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ..client.runtime.interpreter import build_command, build_environment
from ..client.shared.settings.location import KEY_VARIABLE
from ..platforms.fd_limits import ensure_fd_limit, estimate_node_fds
from ..transport.ports import ReservedPorts
from ..transport.security.keys import SECRET_FILE_VARIABLE, SECRET_VARIABLE
from .launcher import HOST, ClusterFailed, Launcher, ProcessHandle, spawn

POLL_INTERVAL_S: Final = 0.01


class LocalCluster(Launcher[ProcessHandle]):
    """Nodes 1 to `size`, each a child process with its own data directory and log.

    The kernel kills a node when the *thread* that started it exits, so start nodes from a long-lived thread.

    While the cluster is open, LESSOR_KEY points to its client key file, or is unset if the cluster is not secure. The
    shared secret is unset too.
    """

    def __init__(
        self, size: int = 3, directory: Path | None = None, name: str = "lessor", *, secure: bool = False
    ) -> None:
        ensure_fd_limit(estimate_node_fds(size), f"a {size}-node cluster")  # each node inherits the limit
        self.name = name
        self._ports = ReservedPorts(size, HOST)
        self.endpoint_of = {node: f"tcp://{HOST}:{base}" for node, base in enumerate(self._ports.bases, start=1)}
        super().__init__(size, directory, secure=secure, poll_interval=POLL_INTERVAL_S)
        names = {KEY_VARIABLE, SECRET_VARIABLE, SECRET_FILE_VARIABLE} & os.environ.keys()
        self._hidden_variables = {name: os.environ.pop(name) for name in names}
        if secure:
            os.environ[KEY_VARIABLE] = self.client_key

    @property
    def endpoints(self) -> str:
        """The endpoints to pass to `lessor.connect`."""
        return ",".join(self.endpoint_of.values())

    @property
    def running(self) -> list[int]:
        """The nodes whose process is alive."""
        return [node for node, handle in self.handles.items() if not handle.failure]

    def pid(self, node: int) -> int:
        return self.handles[node].process.pid

    def start(self, *nodes: int, env: Mapping[str, str] | None = None, options: tuple[str, ...] = ()) -> None:
        """Start or restart the given nodes, or all of them, without waiting for them to become ready.

        `env` adds environment variables; the LESSOR_* variables of this process are not inherited. `options` are passed
        to `lessor serve`. Raise ClusterFailed if the loopback interface is unreachable.
        """
        _check_loopback()
        inherited = {name: value for name, value in build_environment().items() if not name.startswith("LESSOR_")}
        members = ",".join(f"{node}={endpoint}" for node, endpoint in self.endpoint_of.items())
        arguments = ["--cluster", members, "--cluster-name", self.name, "--parent", str(os.getpid())]
        if self.key_dir is not None:
            arguments += ["--keys", str(self.key_dir)]
        for node in nodes or self.nodes:
            assert node not in self.running, f"node {node} is already running"
            command = build_command("lessor", "serve", "--node-id", str(node), "--data", str(self.data_dir(node)))
            command += [*arguments, *options]
            process = spawn(command, self.log_path(node), env=inherited | dict(env or {}), stdin=subprocess.DEVNULL)
            self.handles[node] = ProcessHandle(self.endpoint_of[node], process)

    def close(self) -> None:
        """Stop all nodes, release the ports and restore the environment. Idempotent."""
        # A graceful shutdown flushes the lease state, which is only worth the wait if the directory is kept.
        if not self._is_temporary:
            handles = [handle for node, handle in self.handles.items() if node not in self.paused]
            for handle in handles:
                handle.process.terminate()
            for handle in handles:
                handle.wait()
        super().close()
        self._ports.close()
        if self.client_key:
            os.environ.pop(KEY_VARIABLE, None)
        os.environ.update(self._hidden_variables)
        self._hidden_variables.clear()


def _check_loopback() -> None:
    """Fail early if there is no route to the nodes, as in a container without a loopback interface.

    Binding succeeds even then, so only `connect` reveals the problem. Connecting a UDP socket sends no packets.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((HOST, 1))
        except OSError as error:
            raise ClusterFailed(
                f"cannot reach {HOST}: {error.strerror}. The loopback interface is missing or down; "
                "bring it up with: ip link set lo up"
            ) from None
