"""Runs the compared services locally: one or three lessor nodes, three etcd members, one Redis and one PostgreSQL."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from lessor.testing.launcher import HOST
from lessor.testing.local_cluster import LocalCluster

from ..processes import cpu_s
from ..upgrade import unpack

NODES = 3
PROGRAMS = {"etcd": "etcd", "Redis": "redis-server", "PostgreSQL": "postgres"}
PACKAGES = "install Debian's etcd-server, etcd-client, redis-server and postgresql, or get them from conda-forge"
START_TIMEOUT_S = 60
KILL_TIMEOUT_S = 10


class Server:
    """The processes and client endpoints of a service."""

    def __init__(self, name: str, endpoints: list[str]) -> None:
        self.name = name
        self.endpoints = endpoints
        self.client = name
        self.client_environment: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    @property
    def pids(self) -> list[int]:
        """The running processes and their children, since PostgreSQL has one for each connection."""
        parents = [process.pid for process in self.processes.values() if process.poll() is None]
        children = [Path(f"/proc/{pid}/task/{pid}/children").read_text().split() for pid in parents]
        return [*parents, *(int(pid) for pids in children for pid in pids)]

    def read_cpu_s(self) -> dict[int, float]:
        """Return the CPU time that each of the processes has used."""
        times = {}
        for pid in self.pids:
            with suppress(OSError):  # it has just exited
                times[pid] = cpu_s(pid)
        return times

    def cpu_s_since(self, before: dict[int, float]) -> float:
        return sum(used - before.get(pid, 0) for pid, used in self.read_cpu_s().items())

    def kill_leader(self) -> str:
        """Kill the leader and return its endpoint."""
        from .etcd_client import EtcdMember

        for endpoint, process in self.processes.items():
            member = EtcdMember(endpoint)
            is_leader = member.is_leader()
            member.close()
            if is_leader:
                process.kill()
                process.wait()
                return endpoint
        raise RuntimeError("etcd has no leader")


class LessorServer(Server):
    """A running lessor cluster."""

    def __init__(self, name: str, cluster: LocalCluster, environment: dict[str, str]) -> None:
        super().__init__(name, list(cluster.endpoint_of.values()))
        self.client, self.client_environment = "lessor", environment
        self.cluster = cluster

    @property
    def pids(self) -> list[int]:
        return [self.cluster.pid(node) for node in self.cluster.running]

    def kill_leader(self) -> str:
        """Kill the leader and return its endpoint."""
        leader = self.cluster.wait_for_leader()
        self.cluster.kill(leader)
        return self.cluster.endpoint_of[leader]


def find_missing_programs() -> dict[str, str]:
    """Map each service that is not installed to the name of its executable."""
    return {name: program for name, program in PROGRAMS.items() if _find_program(program) is None}


def _find_program(program: str) -> str | None:
    """Return the path of a program. Debian installs PostgreSQL's programs outside PATH."""
    return shutil.which(program) or max(map(str, Path("/usr/lib/postgresql").glob(f"*/bin/{program}")), default=None)


@contextmanager
def run_server(name: str, directory: Path, nodes: int = NODES) -> Iterator[Server]:
    """Run a service in a new directory during the block. Any other name is a commit of lessor, with `nodes` nodes."""
    directory.mkdir()
    if name not in PROGRAMS:
        environment = {} if name == "lessor" else unpack(name, directory / "source")
        with LocalCluster(nodes, directory) as cluster:
            cluster.start(env=environment)
            cluster.wait_for_leader()
            yield LessorServer(name, cluster, environment)
        return
    if name == "PostgreSQL":
        with _run_postgresql(directory) as server:
            yield server
        return
    with ExitStack() as stack:
        commands = _etcd_commands(directory) if name == "etcd" else _redis_commands(directory)
        server = Server(name, list(commands))
        for endpoint, command in commands.items():
            with Path(directory, f"{endpoint}.log").open("wb") as log:
                process = subprocess.Popen(
                    [sys.executable, "-m", f"{__package__}.launch", *command], stdout=log, stderr=log
                )
            stack.callback(_kill, process)
            server.processes[endpoint] = process
        for endpoint in commands:
            _wait_until_listening(server, endpoint, Path(directory, f"{endpoint}.log"))
        yield server


def _wait_until_listening(server: Server, endpoint: str, log: Path) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while server.processes[endpoint].poll() is None and time.monotonic() < deadline:
        with suppress(OSError), socket.create_connection((HOST, int(endpoint.rpartition(":")[2])), 1):
            return
        time.sleep(0.1)
    raise SystemExit(f"{server.name} did not start:\n{log.read_text(errors='replace')[-2000:]}")


def _kill(process: "subprocess.Popen[bytes]") -> None:
    process.kill()
    process.wait(KILL_TIMEOUT_S)


def _free_ports(count: int) -> list[int]:
    sockets = [socket.create_server((HOST, 0)) for _ in range(count)]
    ports = [listener.getsockname()[1] for listener in sockets]
    for listener in sockets:
        listener.close()
    return ports


def _etcd_commands(directory: Path) -> dict[str, list[str]]:
    """Return the command for each member, with its default settings."""
    ports = _free_ports(2 * NODES)
    members = ",".join(f"m{number}=http://{HOST}:{ports[2 * number]}" for number in range(NODES))
    commands = {}
    for number in range(NODES):
        peer, client = (f"http://{HOST}:{port}" for port in ports[2 * number : 2 * number + 2])
        command = ["etcd", "--name", f"m{number}", "--data-dir", str(directory / f"m{number}")]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        command += ["--initial-cluster", members, "--log-level", "error"]
        commands[client.removeprefix("http://")] = command
    return commands


def _redis_commands(directory: Path) -> dict[str, list[str]]:
    """Return the command for one Redis that writes each change to disk before it responds."""
    port = _free_ports(1)[0]
    command = ["redis-server", "--port", str(port), "--bind", HOST, "--dir", str(directory), "--save", ""]
    return {f"{HOST}:{port}": [*command, "--appendonly", "yes", "--appendfsync", "always"]}


@contextmanager
def _run_postgresql(directory: Path) -> Iterator[Server]:
    """Run one server with room for all workers and their locks. It refuses to run as root."""
    import psycopg

    user = "nobody" if os.geteuid() == 0 else None
    if user:
        directory.parent.chmod(0o711)
        shutil.chown(directory, user)
    program, data, port = Path(_find_program("postgres") or ""), str(directory / "data"), _free_ports(1)[0]
    create = [str(program.resolve().with_name("initdb")), "-D", data, "-U", "bench", "--auth=trust", "--no-sync"]
    subprocess.run(create, user=user, cwd=directory, check=True, stdout=subprocess.DEVNULL)
    settings = (f"listen_addresses={HOST}", f"port={port}", "unix_socket_directories=", "max_connections=600")
    command = [str(program), "-D", data, *[f"--{setting}" for setting in settings]]
    server = Server("PostgreSQL", [f"{HOST}:{port}"])
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(command, user=user, cwd=directory, stderr=log) as process,
    ):
        server.processes[server.endpoints[0]] = process
        try:
            _wait_until_listening(server, server.endpoints[0], directory / "log")
            while process.poll() is None:
                with suppress(psycopg.OperationalError), psycopg.connect(f"postgresql://bench@{HOST}:{port}/postgres"):
                    break
                time.sleep(0.1)
            yield server
        finally:
            process.send_signal(signal.SIGQUIT)  # immediate shutdown, including its child processes
