"""Starts the services on this machine: three nodes of lessor, three members of etcd, one Redis, one PostgreSQL."""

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

from lessor.testing.local_cluster import HOST, LocalCluster

NODES = 3
PROGRAMS = {"etcd": "etcd", "Redis": "redis-server", "PostgreSQL": "postgres"}
PACKAGES = "Debian's packages etcd-server, redis-server and postgresql have them, and so has conda-forge"
START_S = 60
END_S = 10


class Server:
    """The processes of a service, and where its clients connect."""

    def __init__(self, name: str, endpoints: list[str]) -> None:
        """Start with no process."""
        self.name = name
        self.endpoints = endpoints
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    @property
    def pids(self) -> list[int]:
        """The numbers of the processes that run."""
        return [process.pid for process in self.processes.values() if process.poll() is None]

    def kill_leader(self) -> str:
        """Kill the process that leads, and return its endpoint."""
        from .etcd_client import Etcd

        for endpoint, process in self.processes.items():
            member = Etcd(endpoint)
            leads = member.leads()
            member.close()
            if leads:
                process.kill()
                process.wait()
                return endpoint
        raise RuntimeError("no member of etcd leads")


class LessorServer(Server):
    """A cluster of lessor."""

    def __init__(self, cluster: LocalCluster) -> None:
        """Belong to a cluster that runs."""
        super().__init__("lessor", list(cluster.endpoint_of.values()))
        self._cluster = cluster

    @property
    def pids(self) -> list[int]:
        """The numbers of the processes that run."""
        return [self._cluster.pid_of(node) for node in self._cluster.running]

    def kill_leader(self) -> str:
        """Kill the process that leads, and return its endpoint."""
        leader = self._cluster.wait_for_leader()
        self._cluster.kill(leader)
        return self._cluster.endpoint_of[leader]


def missing() -> dict[str, str]:
    """Return the services whose program is not on this machine, and the name of the program."""
    return {name: program for name, program in PROGRAMS.items() if _find(program) is None}


def _find(program: str) -> str | None:
    """Return the path of a program. Debian keeps those of PostgreSQL out of PATH."""
    return shutil.which(program) or max(map(str, Path("/usr/lib/postgresql").glob(f"*/bin/{program}")), default=None)


@contextmanager
def started(name: str, directory: Path) -> Iterator[Server]:
    """Run a service on an empty directory, until the end of the block."""
    directory.mkdir()
    if name == "lessor":
        with LocalCluster(NODES, directory) as cluster:
            cluster.start()
            cluster.wait_for_leader()
            yield LessorServer(cluster)
        return
    if name == "PostgreSQL":
        with _postgresql(directory) as server:
            yield server
        return
    with ExitStack() as stack:
        commands = _etcd(directory) if name == "etcd" else _redis(directory)
        server = Server(name, list(commands))
        for endpoint, command in commands.items():
            with Path(directory, f"{endpoint}.log").open("wb") as log:
                process = subprocess.Popen(
                    [sys.executable, "-m", f"{__package__}.launch", *command], stdout=log, stderr=log
                )
            stack.callback(_end, process)
            server.processes[endpoint] = process
        for endpoint in commands:
            _wait_until_listening(server, endpoint, Path(directory, f"{endpoint}.log"))
        yield server


def _wait_until_listening(server: Server, endpoint: str, log: Path) -> None:
    deadline = time.monotonic() + START_S
    while server.processes[endpoint].poll() is None and time.monotonic() < deadline:
        with suppress(OSError), socket.create_connection((HOST, int(endpoint.rpartition(":")[2])), 1):
            return
        time.sleep(0.1)
    raise SystemExit(f"{server.name} did not start:\n{log.read_text(errors='replace')[-2000:]}")


def _end(process: "subprocess.Popen[bytes]") -> None:
    process.kill()
    process.wait(END_S)


def _free_ports(count: int) -> list[int]:
    sockets = [socket.create_server((HOST, 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


def _etcd(directory: Path) -> dict[str, list[str]]:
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


def _redis(directory: Path) -> dict[str, list[str]]:
    """Return the command for one Redis that writes each change to disk before it answers."""
    port = _free_ports(1)[0]
    command = ["redis-server", "--port", str(port), "--bind", HOST, "--dir", str(directory), "--save", ""]
    return {f"{HOST}:{port}": [*command, "--appendonly", "yes", "--appendfsync", "always"]}


@contextmanager
def _postgresql(directory: Path) -> Iterator[Server]:
    """Run one server with room for all workers and their locks. It refuses to run as root."""
    import psycopg

    user = "nobody" if os.geteuid() == 0 else None
    if user:
        directory.parent.chmod(0o711)
        shutil.chown(directory, user)
    program, data, port = Path(_find("postgres") or ""), str(directory / "data"), _free_ports(1)[0]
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
            process.send_signal(signal.SIGQUIT)  # it ends its own processes then
