"""The nodes of a compose cluster, and the faults that can be injected through Docker and the kernel."""

import json
import os
import shutil
import signal
import struct
import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from lessor.client.ops.status import query_status
from lessor.testing.chaos.history import NodeState
from lessor.testing.chaos.nemesis import FaultType, Victim
from lessor.testing.chaos.nodes import stop_and_digest

from ..support.waiting import until
from .burst import Bursts
from .compose import IMAGE, ROOT, compose_command, port_prefix, run
from .loop_disks import LoopDisks

HOUR_NS = 3_600 * 10**9
IN_NODE = ROOT / "tests/chaos/in_node"
FAULT_FLAGS = struct.Struct("qqq")
"""The layout of the file that tells a node which faults to inject into itself. See in_node/sitecustomize.py."""
GRANT_TIMEOUT_S = 3.0
"""How long to wait for a grant before killing the node anyway, since another fault may be keeping it from leading."""

MEMBERS_5 = ",4=tcp://node4:7411,5=tcp://node5:7411"
CPU_THROTTLE = ("--cpu-period", "100000", "--cpu-quota", "3000")  # 3 % of a core
PACKET_LOSS = "0.2"
SLOW_COMMIT_MS = 500


def skip_without_tools() -> None:
    """Skip the test unless it is running as root and the tools for network and disk faults are installed."""
    if os.geteuid() != 0:
        pytest.skip("only root can cut networks and make disks for containers")
    missing = [tool for tool in ("iptables", "nsenter", "losetup", "mkfs.ext4", "fsfreeze") if not shutil.which(tool)]
    if missing:
        pytest.skip(f"not on this machine: {', '.join(missing)}")


def own_cpu_share() -> dict[str, Any]:
    """Return the settings that give a node its own CPU share.

    Without systemd, Docker gives all containers a single combined share. The nodes then compete with Docker, which is
    cleaning up the dead leader just as they are electing a new one. A much larger share would starve the clients.
    """
    driver = run(["docker", "info", "--format", "{{.CgroupDriver}}"]).stdout.strip()
    return {"cgroup_parent": "/", "cpu_shares": 2048} if driver == "cgroupfs" else {}


class ComposeNodes:
    """Three or five nodes in their own compose project. Faults affect only their containers and networks."""

    def __init__(self, project: str, size: int, directory: Path, bug: str = "") -> None:
        """Prepare the project without starting any containers.

        Args:
            project: the name of the compose project.
            size: the number of nodes, either 3 or 5.
            directory: where the databases are copied at the end of the run.
            bug: the name of a simulator mutant to apply to the nodes.
        """
        self.project, self._directory = project, directory
        self.endpoint_of: Mapping[int, str] = {
            node: f"tcp://127.0.0.1:{port_prefix()}{node}1" for node in range(1, size + 1)
        }
        command = [*compose_command(), "--project-name", project]
        skip_without_tools()
        self._disks = LoopDisks(directory, list(self.endpoint_of))
        self._fault_files = {} if bug else {node: directory / f"faults{node}" for node in self.endpoint_of}
        for file in self._fault_files.values():
            file.write_bytes(bytes(FAULT_FLAGS.size))
        override = directory / "compose.json"
        self._bug = bug
        override.write_text(json.dumps({"services": self._services(), "volumes": self._volumes()}))
        self._command = [*command, "--file", str(ROOT / "compose.yaml"), "--file", str(override)]
        self._variables: dict[str, str] = {}
        if size == 5:
            self._command += ["--profile", "five"]
            self._variables = {"LESSOR_MORE_MEMBERS": MEMBERS_5}
        self._containers: dict[int, str] = {}

    def _services(self) -> dict[str, Any]:
        """Return overrides for the shipped compose file: CPU shares, and the hooks that inject faults or a bug."""
        share = own_cpu_share()
        services = {f"node{node}": {"environment": {}, "volumes": [], **share} for node in self.endpoint_of}
        for node, file in self._fault_files.items():
            services[f"node{node}"]["environment"]["PYTHONPATH"] = "/in_node"
            services[f"node{node}"]["volumes"] += [f"{IN_NODE}:/in_node:ro", f"{file}:/faults:ro"]
        for service in services.values() if self._bug else ():
            path = "/checkout/tests/chaos/known_bug:/checkout"
            service["environment"] |= {"PYTHONPATH": path, "CHAOS_KNOWN_BUG": self._bug}
            service["volumes"].append(f"{ROOT / 'tests'}:/checkout/tests:ro")
        return services

    def _volumes(self) -> dict[str, Any]:
        """Return the configuration that gives each node its own disk."""
        disks = self._disks.device_of.items()
        return {f"node{node}": {"driver_opts": {"type": "ext4", "device": device}} for node, device in disks}

    def start(self) -> None:
        """Build the image, start the nodes, and wait for a leader."""
        self._compose("build", timeout=400)
        self._compose("up", "--detach", timeout=120)
        self._containers = {node: self._compose("ps", "-q", f"node{node}").strip() for node in self.endpoint_of}
        endpoints = list(self.endpoint_of.values())
        until(lambda: query_status(endpoints).healthy, "a leader", timeout=120)
        # Do not inject faults until every initial member has copied the initial state.
        assert run(["docker", "wait", self._compose("ps", "--all", "-q", "init").strip()], timeout=120).stdout == "0\n"

    def remove(self, log: Path) -> None:
        """Save the container logs to `log`, and tear down the cluster."""
        log.write_text(self._compose("logs", "--no-color", check=False))
        self._compose("down", "--volumes", "--remove-orphans", "--timeout", "2", timeout=120)
        self._disks.close()

    def fault_types(self) -> list[FaultType]:
        """Return all fault types, or none if a bug is injected: such nodes may reject their own state on restart."""
        if self._bug:
            return []
        leader, follower = Victim.LEADER, Victim.FOLLOWER
        bursts = Bursts(self.endpoint_of.values())
        return [
            FaultType("a burst of load", leader, bursts.start, bursts.stop, (5.0, 9.0)),
            FaultType("the leader's disk is slow", leader, self._slow_disk, self._set_node_faults, (4.0, 8.0)),
            FaultType("all disks are slow", Victim.ALL, self._slow_disk, self._set_node_faults, (4.0, 8.0)),
            FaultType("set the leader's wall clock", leader, self._set_clock, self._set_node_faults),
            FaultType("the leader's disk hangs", leader, self._freeze, self._thaw, (2.0, 4.0)),
            FaultType("the leader's disk is full", leader, self._fill, self._free_space, (2.0, 4.0)),
            FaultType("the leader's volume is lost", leader, self._lose_volume, self._restore_volume, (6.0, 9.0)),
            FaultType("the leader's volume is replaced", leader, self._erase_volume, self._replace, exclusive=True),
            FaultType("kill the leader", leader, self._docker("kill"), self._docker("start")),
            FaultType("kill the leader during a grant", leader, self._kill_during_grant, self._start_after_grant),
            FaultType("kill a follower", follower, self._docker("kill"), self._docker("start")),
            FaultType("stop the leader", leader, self._docker("stop"), self._docker("start")),
            FaultType("pause the leader", leader, self._signal(signal.SIGSTOP), self._signal(signal.SIGCONT)),
            FaultType("disconnect the leader", leader, self._disconnect, self._connect),
            FaultType("the leader does not hear its peers", leader, self._cut("INPUT"), self._flush_iptables),
            FaultType("the peers do not hear the leader", leader, self._cut("OUTPUT"), self._flush_iptables),
            FaultType(
                "partition the leader from its peers", leader, self._cut("INPUT", "OUTPUT"), self._flush_iptables
            ),
            FaultType("lose a fifth of the leader's packets", leader, self._drop_packets, self._flush_iptables),
            FaultType("starve the leader of CPU", leader, self._docker("update", *CPU_THROTTLE), self._feed),
            FaultType("restart all nodes", Victim.ALL, self._docker("kill"), self._docker("start"), (0.0, 0.5)),
        ]

    def final_states(self) -> list[NodeState]:
        """Stop all nodes and return digests of their databases."""
        return stop_and_digest(self.endpoint_of, self._stop_all, self._start_all, self._database)

    # --- implementation ----------------------------------------------------------------------------------------------

    def _compose(self, *arguments: str, timeout: float = 60, check: bool = True) -> str:
        return run([*self._command, *arguments], timeout=timeout, check=check, variables=self._variables).stdout

    def _docker(self, *command: str) -> Callable[[int], object]:
        return lambda node: run(["docker", *command, self._containers[node]])

    def _signal(self, number: int) -> Callable[[int], None]:
        """Return a function that sends a signal to all of a node's processes.

        `docker pause` is not an option, because it fails while any of them is blocked on disk I/O.
        """

        def send(node: int) -> None:
            for process in run(["docker", "top", self._containers[node], "-o", "pid"]).stdout.split()[1:]:
                with suppress(ProcessLookupError):  # a health check that has since exited
                    os.kill(int(process), number)

        return send

    def _feed(self, node: int) -> None:
        run(["docker", "update", "--cpu-quota", "-1", self._containers[node]])

    def _stop_all(self) -> None:
        run(["docker", "stop", *self._containers.values()])

    def _start_all(self) -> None:
        run(["docker", "start", *self._containers.values()])

    def _database(self, node: int) -> Path:
        copy = self._directory / f"node{node}"
        run(["docker", "cp", f"{self._containers[node]}:/data/.", str(copy)])
        return copy / "leases.db"

    def _mountpoint(self, node: int) -> str:
        command = ["docker", "volume", "inspect", "--format", "{{.Mountpoint}}", f"{self.project}_node{node}"]
        return run(command).stdout.strip()

    def _freeze(self, node: int) -> None:
        self._disks.freeze(node, self._mountpoint(node))

    def _thaw(self, node: int) -> None:
        self._disks.thaw(node, self._mountpoint(node))

    def _slow_disk(self, node: int) -> None:
        self._set_node_faults(node, delay_ms=SLOW_COMMIT_MS)

    def _fill(self, node: int) -> None:
        self._disks.fill(self._mountpoint(node))

    def _free_space(self, node: int) -> None:
        self._change_volume(node, "rm -f ballast")
        self._docker("restart")(node)

    def _lose_volume(self, node: int) -> None:
        self._docker("kill")(node)
        # Move the files two levels down, because a node refuses to start if it finds them in a direct subdirectory.
        self._change_volume(node, "mkdir -p kept/old && find . -maxdepth 1 -type f -exec mv -t kept/old {} +")
        self._docker("start")(node)

    def _restore_volume(self, node: int) -> None:
        run(["docker", "stop", "--time", "1", self._containers[node]])
        self._change_volume(node, "find . -maxdepth 1 -type f -delete && mv kept/old/* . && rm -r kept")
        self._docker("start")(node)

    def _erase_volume(self, node: int) -> None:
        self._docker("kill")(node)
        self._change_volume(node, "find . -maxdepth 1 -type f -delete")
        self._docker("start")(node)

    def _replace(self, node: int) -> None:
        until(lambda: query_status([self.endpoint_of[node]]).responses, f"node {node} waits to be replaced")
        replace = ["lessor", "member", "replace", str(node), "--request-timeout", "60"]
        run(["docker", "exec", self._containers[node], *replace], timeout=120)

    def _change_volume(self, node: int, script: str) -> None:
        """Run a script on a node's volume. This needs a container, because the volume is mounted only while in use."""
        options = ["--rm", "--network", "none", "--volumes-from", self._containers[node], "--entrypoint", "sh"]
        run(["docker", "run", *options, IMAGE, "-c", script])

    def _set_clock(self, node: int) -> None:
        self._set_node_faults(node, shift_hours=5 if node % 2 else -72)

    def _kill_during_grant(self, node: int) -> None:
        self._docker("update", "--restart", "no")(node)
        self._set_node_faults(node, death=True)
        try:
            run(["docker", "wait", self._containers[node]], timeout=GRANT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            run(["docker", "kill", self._containers[node]], check=False)  # it may have died just now

    def _start_after_grant(self, node: int) -> None:
        self._set_node_faults(node)
        self._docker("start")(node)
        self._docker("update", "--restart", "unless-stopped")(node)

    def _set_node_faults(self, node: int, *, shift_hours: int = 0, death: bool = False, delay_ms: int = 0) -> None:
        """Tell a node which faults to inject into itself. The defaults clear all faults."""
        with self._fault_files[node].open("r+b") as file:  # the node has mmapped it, so write in place
            file.write(FAULT_FLAGS.pack(shift_hours * HOUR_NS, death, delay_ms))

    def _disconnect(self, node: int) -> None:
        run(["docker", "network", "disconnect", f"{self.project}_default", self._containers[node]])

    def _connect(self, node: int) -> None:
        network = ["--alias", f"node{node}", f"{self.project}_default"]
        run(["docker", "network", "connect", *network, self._containers[node]])

    def _cut(self, *chains: str) -> Callable[[int], None]:
        """Return a function that drops incoming or outgoing packets between a node and its peers."""

        def cut(node: int) -> None:
            addresses = [self._address(peer) for peer in self._containers if peer != node]
            for address in filter(None, addresses):  # a stopped node has no address
                for chain in chains:
                    self._iptables(node, "-A", chain, "-s" if chain == "INPUT" else "-d", address, "-j", "DROP")

        return cut

    def _drop_packets(self, node: int) -> None:
        self._iptables(
            node, "-A", "INPUT", "-m", "statistic", "--mode", "random", "--probability", PACKET_LOSS, "-j", "DROP"
        )

    def _flush_iptables(self, node: int) -> None:
        self._iptables(node, "-F")

    def _iptables(self, node: int, *rule: str) -> None:
        """Run iptables in the node's own network namespace."""
        process = self._inspect(node, "{{.State.Pid}}")
        run(["nsenter", "--target", process, "--net", "iptables", "-w", *rule])

    def _address(self, node: int) -> str:
        return self._inspect(node, "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")

    def _inspect(self, node: int, what: str) -> str:
        return run(["docker", "inspect", "--format", what, self._containers[node]]).stdout.strip()
