"""`lessor serve --dev`: a single node on the loopback interface that needs no other options."""

import argparse
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from ...core import endpoints
from ...core.endpoints import LOOPBACK
from ...core.errors import BadRequest, LessorError
from ...transport.ports import AddressInUse
from ..options import port
from ..parser import Parser
from ..tempdir import temporary_directory

NODE_ID: Final = 1


def add_options(parser: Parser) -> None:
    parser.switch("--dev", help=f"run a single node on {LOOPBACK} for development; not for production")
    parser.option(
        "--port",
        metavar="PORT",
        parse=port,
        default_text=str(endpoints.DEFAULT_PORT),
        env_var="",  # `lessor web` has a --port with another meaning
        help="with --dev, the port for clients",
    )
    parser.add_check(_reject_port_without_dev)


def _reject_port_without_dev(options: argparse.Namespace) -> None:
    if options.port is not None and not options.dev:
        options.parser.error("--port requires --dev; other nodes take their port from --cluster")


@contextmanager
def configure(options: argparse.Namespace) -> Iterator[None]:
    """Fill in the options that `--dev` implies. Unless `--data` is set, the data is deleted when the block exits."""
    if not options.dev:
        yield
        return
    _reject_conflicts(options)
    if options.port is None:
        options.port = endpoints.DEFAULT_PORT
    try:
        options.cluster = {NODE_ID: endpoints.normalize(f"{LOOPBACK}:{options.port}")}
    except BadRequest as error:
        options.parser.error(f"--port: {error}")
    options.node_id, options.is_temporary = NODE_ID, options.data is None
    if not options.is_temporary:
        yield
        return
    with temporary_directory("lessor-dev-") as directory:
        options.data = directory.path
        yield


def _reject_conflicts(options: argparse.Namespace) -> None:
    """Reject the options of a production node, even if they come from the environment or the configuration file."""
    conflicts = (
        ("cluster", options.cluster, "runs a single node on --port"),
        ("node-id", options.node_id not in (None, NODE_ID), f"runs node {NODE_ID}"),
        ("join", options.join, "forms a cluster of its own"),
        ("bind", options.bind not in ("", LOOPBACK), f"listens only on {LOOPBACK}"),
        ("http-host", options.http_host not in ("", LOOPBACK), f"listens only on {LOOPBACK}"),
        ("keys", options.keys, "accepts clients without keys"),
        ("store", options.store and not options.data, "deletes the node's directory on exit unless --data is set"),
    )
    for name, is_conflict, reason in conflicts:
        if is_conflict:
            options.parser.error(f"--{name} cannot be used with --dev, which {reason}")


def print_instructions(options: argparse.Namespace) -> None:
    """Print where the node is listening, where its data is, and how to connect to it."""
    endpoint = options.cluster[NODE_ID]
    lifetime = " (deleted on exit; pass --data DIR to keep it)" if options.is_temporary else ""
    flag = "" if endpoint == endpoints.DEFAULT_ENDPOINTS else f" --endpoints {endpoint}"
    command, setting = f"lock my-job{flag} -- echo hello", f"export LESSOR_ENDPOINTS={endpoint}"
    if sys.platform == "win32":
        command, setting = f"hold my-job{flag}", f'$env:LESSOR_ENDPOINTS = "{endpoint}"'
    sys.stdout.write(  # in a single write, so that log lines cannot end up in the middle
        f"lessor is running in development mode at {endpoint}. Press Ctrl-C to stop it.\n"
        "Do not use this mode in production: it has no replicas and no authentication.\n\n"
        f"  Data:    {options.data.absolute()}{lifetime}\n"
        f"  URL:     lessor://{endpoint.removeprefix('tcp://')} (add /NAME to choose a namespace)\n"
        f"  Shell:   lessor {command}\n"
        f'  Python:  client = lessor.connect("{endpoint}")\n'
        f"  Or set:  {setting}\n\n"
    )
    sys.stdout.flush()


def explain_error(error: LessorError, options: argparse.Namespace) -> str:
    """Return the error's message. Suggest `--port` if one of the ports of a development node is taken."""
    if not options.dev or not isinstance(error, AddressInUse) or "--http-port" in str(error):
        return str(error)
    return f"{error} Stop it, or choose another port, as in: lessor serve --dev --port {options.port + 10}"
