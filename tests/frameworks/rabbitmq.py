"""Runs Debian's RabbitMQ as the current user, on loopback, and without touching the system's own broker or epmd."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from ..support.project import ROOT
from ..support.sockets import HOST, free_ports
from ..support.startup.adjustments import PATIENCE_S
from ..support.waiting import until

SERVER = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
"""The script of that name in /usr/sbin runs only as root or as the user `rabbitmq`."""


@contextmanager
def running_rabbitmq(folder: Path) -> Iterator[str]:
    """Yield the URL of a new broker."""
    if not SERVER.exists():
        pytest.skip("Debian's rabbitmq-server is not installed")
    port, distribution_port, epmd_port = free_ports(3)
    (folder / "rabbitmq.conf").write_text(f"listeners.tcp.1 = {HOST}:{port}\n")
    (folder / "plugins").write_text("[].")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RABBITMQ_", "ERL_"))} | {
        "HOME": str(folder),  # for Erlang's cookie
        "ERL_EPMD_ADDRESS": HOST,
        "ERL_EPMD_PORT": str(epmd_port),
        "ERL_CRASH_DUMP_SECONDS": "0",
        "ERL_AFLAGS": f"-kernel inet_dist_use_interface {{{HOST.replace('.', ',')}}}",  # also for its helper nodes
        "RABBITMQ_ALLOW_INPUT": "1",  # the script then becomes the server, which therefore dies with this process
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-noinput +S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none",  # no spinning
        "RABBITMQ_NODENAME": "test@localhost",
        "RABBITMQ_DIST_PORT": str(distribution_port),
        "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(folder / "advanced.config"),
        "RABBITMQ_CONF_ENV_FILE": str(folder / "rabbitmq-env.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
        "RABBITMQ_MNESIA_BASE": str(folder / "data"),
        "RABBITMQ_LOG_BASE": str(folder),
        "RABBITMQ_LOGS": "-",
    }

    def start(listens_at: int, *command: str | Path) -> None:
        def is_listening() -> bool:
            assert process.poll() is None, (folder / "rabbitmq.log").read_text()
            with socket.socket() as probe:
                return probe.connect_ex((HOST, listens_at)) == 0

        launch = [sys.executable, "-m", "bench.compare.launch", *command]
        process = subprocess.Popen(launch, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        stack.enter_context(process)
        stack.callback(process.kill)
        until(is_listening, f"{command[0]} listens", timeout=2 * PATIENCE_S, interval=0.1)

    with (folder / "rabbitmq.log").open("w") as log, ExitStack() as stack:
        start(epmd_port, "epmd")  # or the server would start one as a daemon, which outlives it
        start(port, SERVER)
        yield f"amqp://guest:guest@{HOST}:{port}//"
