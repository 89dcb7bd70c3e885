"""Nodes run unprivileged, as in production, even when a test needs root."""

import os
import subprocess
import sys
from contextlib import contextmanager

from lessor.client.ops.status import query_status

from .sockets import free_port
from .waiting import until

WITHOUT_PRIVILEGES = ("setpriv", "--bounding-set", "-all", "--inh-caps", "-all") if os.geteuid() == 0 else ()
"""A command prefix that drops every capability. The user stays, since only root may be able to read the interpreter."""


@contextmanager
def unprivileged_node(directory):
    """Run a node in its own process, and yield its endpoint."""
    endpoint = f"tcp://127.0.0.1:{free_port()}"
    serve = ("serve", "--node-id", "1", "--cluster", f"1={endpoint}", "--data", str(directory))
    with subprocess.Popen([*WITHOUT_PRIVILEGES, sys.executable, "-m", "lessor", *serve]) as node:
        try:
            until(lambda: query_status([endpoint]).healthy, "the node to lead")
            yield endpoint
        finally:
            node.kill()
