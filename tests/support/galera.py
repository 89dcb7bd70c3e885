"""Runs two MariaDB servers as a Galera cluster on loopback, if Galera is installed."""

import shutil
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from lessor.fencing.connections import query

from . import mariadb
from .databases import Database
from .sockets import HOST, free_ports
from .waiting import until

PROVIDER = Path("/usr/lib/galera/libgalera_smm.so")


def _has_joined(socket):
    with closing(Database("mariadb", socket, None).connect()) as connection:
        return query(connection, "SHOW STATUS LIKE 'wsrep_local_state_comment'")[0][1] == "Synced"


@contextmanager
def cluster():
    """Yield the nodes' sockets."""
    if (program := mariadb.program()) is None or not PROVIDER.exists() or not shutil.which("rsync"):
        pytest.skip("MariaDB with Galera is not installed")
    ports, sockets = free_ports(2), []
    with ExitStack() as stack:
        for port in ports:
            seed = f"{HOST}:{ports[0]}" if sockets else ""
            provider = f"gmcast.listen_addr=tcp://{HOST}:{port};ist.recv_addr={HOST}:{port + 1};gcache.size=8M"
            provider += ";evs.suspect_timeout=PT60S;evs.inactive_timeout=PT120S"  # in case the machine stalls
            options = [
                *("--wsrep-on=ON", "--binlog-format=ROW", f"--wsrep-provider={PROVIDER}"),
                f"--wsrep-cluster-address=gcomm://{seed}",
                f"--wsrep-sst-receive-address={HOST}:{port + 2}",
                f"--wsrep-node-address={HOST}:{port}",
                f"--wsrep-provider-options={provider}",
            ]
            sockets.append(stack.enter_context(mariadb.server(program, *options)))
            until(lambda: _has_joined(sockets[-1]), "the node has joined")
        yield sockets
