"""`lessor serve`: runs one node of a cluster in the foreground, until a signal stops it."""

import argparse
import gc
import logging
import os
import signal
import sys
import threading
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

from ...core.endpoints import parse_cluster
from ...core.errors import BadRequest, Corrupt, ForeignDatabase, LessorError
from ...transport.fd_limits import raise_limit
from ...transport.ports import AddressInUse, listen
from ...transport.resolver import why_unresolved
from .. import exit_codes
from ..errors import ServerMissing, needs_server
from ..linux import end_with_parent, share_one_arena
from ..log import Log, add_log_format
from ..options import Choice, host, port, positive
from ..parser import Commands, Parser
from ..streams import end_outlets, outlets

if TYPE_CHECKING:
    from ...actors.monitoring.monitor import Monitor

SUMMARY = "Run one node of a cluster in the foreground, until SIGTERM or Ctrl-C."
NOTES = """
Ports: clients connect to the port in --cluster. The four ports above it are for the other nodes and the event feed.

Founding: start every node with --join, and run `lessor init` once. Without --join, nodes on empty directories found a
cluster by themselves, also if they have merely lost their data.

Data: a data directory belongs to one node number for ever. If it is lost, start the node with --join on an empty one,
and run `lessor member replace`.

Database: with --store the node needs its data directory, too. Put the password into LESSOR_STORE or the configuration
file, since others can read the command line.

Log: the node writes one line for each event to stderr. It serves clients once a line says which node leads.

Supervision: a node ends with exit code 70 if a part of it, such as its disk or database, hangs for two minutes. It
notifies systemd if NOTIFY_SOCKET is set.

Stop: SIGTERM, Ctrl-C or SIGHUP stops the node in order, with exit code 0. A second signal stops it at once.
"""
EXAMPLES = """
lessor serve --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data ./node1           a single node
lessor serve --node-id 2 --cluster 1=tcp://h1:7411,2=tcp://h2:7411,3=tcp://h3:7411 --data /var/lib/lessor
LESSOR_NODE_ID=3 LESSOR_CLUSTER=... LESSOR_DATA=/data lessor serve --bind 0.0.0.0  in a container
"""

CODES: Final = "0 1 2 70 78"

LOOPBACK: Final = "127.0.0.1"

GC_THRESHOLDS: Final = (10_000, 4, 2_500)
"""Thresholds of Python's cycle collector. The last one makes full collections rare: they would find almost nothing. The
first two keep the others short while a snapshot is installed, because every thread stops during a collection."""

SWITCH_INTERVAL_S: Final = 0.001
"""How long a thread can keep the interpreter while another one waits for it. When a long turn runs beside the loop,
each system call of the loop can wait this long. Python's default of 5 ms would exceed the rest of a request's time."""

WAIT_S: Final = 0.5

QUICK_END_S: Final = 0.2
"""How long the node waits until its last log lines are read, after a second signal."""

log = logging.getLogger("lessor")


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "serve",
        help="run one node of a cluster",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes=CODES,
        failure="a port is in use, or a host name cannot be resolved",
    )
    parser.option("--node-id", metavar="N", read=positive, required=True, help="the number of this node in --cluster")
    parser.option(
        "--cluster",
        metavar="MEMBERS",
        read=members,
        required=True,
        help="the number and client endpoint of each node, such as 1=tcp://h1:7411,2=tcp://h2:7411; "
        "the same on every node",
    )
    parser.option(
        "--data", metavar="DIR", read=_directory, required=True, help="the directory for the state of this node"
    )
    parser.option(
        "--store",
        metavar="URL",
        read=store_url,
        shown="files in --data",
        masked=lambda text: str(store_url(text)),
        help="a PostgreSQL database of this node alone, for its journal and lease state: postgresql://user@host/database",
    )
    parser.option(
        "--bind", metavar="HOST", read=host, default="", shown="the host in --cluster", help="the address to listen on"
    )
    parser.option(
        "--cluster-name",
        metavar="NAME",
        default="lessor",
        help="a name that tells clusters apart; the same on every node",
    )
    parser.switch("--join", help="on an empty data directory, wait for `lessor init` or `lessor member`")
    parser.switch("--strict-namespaces", help="allow only namespaces that were created; the same on every node")
    parser.option(
        "--keys",
        metavar="DIR",
        read=_directory,
        shown="none",
        help="encrypt all connections, and accept only the keys in this directory (see `lessor keys`)",
    )
    parser.option(
        "--log-level",
        metavar="LEVEL",
        read=Choice("debug", "info", "warning", "error"),
        default="info",
        help="log events from this level on: debug, info, warning or error",
    )
    add_log_format(parser)
    parser.option(
        "--http-port",
        metavar="PORT",
        read=port,
        shown="none",
        help="serve /livez, /readyz and /metrics over HTTP at this port; 0 for a free one",
    )
    parser.option(
        "--http-host",
        metavar="HOST",
        read=host,
        default="",
        shown=LOOPBACK,
        help="where to serve them; 0.0.0.0 for all",
    )
    parser.option("--parent", metavar="PID", read=positive, help="end when this parent process ends (for tests)")
    parser.set_defaults(run=run, parser=parser)


def members(text: str) -> dict[int, str]:
    """Read the members of the cluster."""
    try:
        return parse_cluster(text)
    except LessorError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _directory(text: str) -> Path:
    if not text:
        raise argparse.ArgumentTypeError("must not be empty; a variable in your command may be unset")
    path = Path(text)
    existing = next((part for part in (path, *path.parents) if part.exists()), path)
    if not existing.is_dir():
        raise argparse.ArgumentTypeError(f"must be a directory, and {str(existing)!r} is a file")
    return path


def store_url(text: str) -> Any:
    """Parse the value of `--store`."""
    from ...storage.postgresql_url import PostgresqlUrl

    try:
        return PostgresqlUrl.read(text)
    except BadRequest as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def run(options: argparse.Namespace) -> int:
    """Run the node and return its exit code."""
    share_one_arena()
    own_log = Log("serve", options.log_format, options.node_id)
    with outlets(own_log.dropped_line):
        return _run(options, own_log)


def _run(options: argparse.Namespace, own_log: Log) -> int:
    if options.parent:
        end_with_parent(options.parent)
    if not __debug__:
        own_log.say("a node needs its assertions: run Python without -O and PYTHONOPTIMIZE")
        return exit_codes.USAGE
    with needs_server("lessor serve"):
        from ...actors.monitoring.monitor import Monitor
        from ...actors.monitoring.systemd import Notifier
        from ...actors.monitoring.watchdog import Watchdog
        from ...actors.node import Node, NodeConfig
        from ...storage.failures import StorageFailed
    if options.store:
        try:
            from ...storage import postgresql  # noqa: F401 - the import is the check
        except ModuleNotFoundError as error:
            if error.name != "psycopg":
                raise
            raise ServerMissing('psycopg is not installed; run: pip install "lessor[postgresql]"') from None
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    own_log.start(options.log_level)
    log.debug("this node can open %d files and connections", raise_limit())
    stop_signal = StopSignal()
    config = NodeConfig(
        options.node_id,
        options.cluster,
        options.data,
        options.cluster_name,
        options.bind,
        strict=options.strict_namespaces,
        joins=options.join,
        keys=options.keys,
        store=options.store,
    )
    notifier = Notifier(os.environ.get("NOTIFY_SOCKET", ""))
    try:
        with Watchdog(options.node_id, notifier, _end) as watchdog, Node(config, on_fatal=_end) as node:
            monitor = Monitor(node)
            watchdog.watch(monitor)
            with _serving_http(options, monitor):
                node.start()
                watchdog.started()
                # Our messages have no cycles, and a full collection would visit the whole state while all roles wait.
                gc.freeze()
                gc.set_threshold(*GC_THRESHOLDS)
                name = stop_signal.wait()
                watchdog.stopping()
    except BadRequest as error:
        own_log.say(str(error))
        return exit_codes.USAGE
    except AddressInUse as error:
        own = f"tcp://{options.bind}:1" if options.bind else options.cluster[options.node_id]
        why = why_unresolved([own])
        own_log.say(f"{why}; set --bind to the address to listen on" if why else str(error))
        return exit_codes.FAILED
    except (Corrupt, ForeignDatabase, StorageFailed) as error:
        own_log.say(str(error))
        return _code_of(error)
    log.info("node %d has stopped after %s", options.node_id, name)
    return exit_codes.OK


def _serving_http(options: argparse.Namespace, monitor: "Monitor") -> AbstractContextManager[Any]:
    """Serve what monitoring asks for during the block, if a port is given."""
    if options.http_port is None:
        return nullcontext()
    listener = listen(options.http_host or LOOPBACK, options.http_port, "choose another --http-port or --http-host")
    server = monitor.serve(listener)
    log.info("metrics are at %s/metrics", server.url)
    return server


class StopSignal:
    """Waits for a signal that stops the node."""

    def __init__(self) -> None:
        """Handle SIGTERM, SIGINT and SIGHUP, so that they stop the node in order and interrupt nothing."""
        self._received = threading.Event()
        self._name = ""
        signal.signal(signal.SIGTERM, self._handle)
        signal.signal(signal.SIGINT, self._handle)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup ignores it
            signal.signal(signal.SIGHUP, self._handle)

    def wait(self) -> str:
        """Wait for the first signal, and return its name."""
        # With a timeout, because a signal can come just before the wait begins.
        while not self._received.wait(WAIT_S):
            pass
        return self._name

    def _handle(self, number: int, _frame: Any) -> None:
        if self._received.is_set():
            # A second signal: end at once. Nothing is lost, because everything that the node has answered is on disk.
            end_outlets(QUICK_END_S)
            os._exit(exit_codes.SIGNALLED + number)
        self._name = signal.Signals(number).name
        self._received.set()


def _end(_role: str, error: BaseException) -> NoReturn:
    """End the whole process at once: a node that lacks one role would answer some requests and not others."""
    end_outlets()
    os._exit(_code_of(error))


def _code_of(error: BaseException) -> int:
    from ...storage.failures import DirectoryInUse, StorageForbidden  # a node has run, so the server is installed

    unusable = isinstance(error, Corrupt | ForeignDatabase | StorageForbidden) and not isinstance(error, DirectoryInUse)
    return exit_codes.NODE_UNUSABLE if unusable else exit_codes.NODE_FAILED
