"""`lessor backup`: saves the state of a running cluster, or of one stopped node."""

import argparse
import os
import sys
import tempfile
import time
from contextlib import closing, redirect_stdout
from dataclasses import asdict
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from ....client.backup import fetch_state, find_source
from ....client.errors import KeyRefused, Unavailable
from ....core.diagnostics.diagnosis import WAY_OUT
from ....core.errors import BadRequest, LessorError
from ....core.wire.requests import BackupChunk
from ... import exit_codes
from ...errors import ServerMissing, needs_server, what_is_missing
from ...options import add_endpoints, add_json, add_request_timeout, client, word
from ...output import complain, print_json
from ...parser import Commands, Parser
from ...tempdir import temporary_directory
from ..serve import store_url
from .archive import Contents
from .destination import Output, open_output

SUMMARY: Final = "Save the state of a running cluster, or of one stopped node, in a file."
NOTES: Final = """
The file contains everything that was confirmed before the command began, as it was at one moment. Nobody has to wait
meanwhile. `lessor restore` makes a new cluster from it.

--from-data is the way out if a majority of the nodes is lost for good. It reads the data directory of a stopped node,
and changes nothing there. The last writes of the cluster may be missing. If several nodes are left, save each, and
restore the backup with the highest slot. It needs room for a copy of the data beside FILE, or in TMPDIR for a stream.

FILE can be - for stdout, a named pipe or a device. With stdout, the report goes to stderr. A link is followed.

Keep the file as secret as a data directory: it contains the keys of sessions.
"""
EXAMPLES: Final = """
lessor backup /backups/monday.lessor --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor backup --overwrite latest.lessor --json
lessor backup - | gpg --encrypt --recipient ops > monday.gpg
lessor backup last.lessor --from-data /var/lib/lessor
"""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "backup",
        help="save the state of a cluster in a file",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 121 128+N",
        failure="the cluster cannot make backups; or the node of --from-data runs, has no state, or is damaged",
    )
    parser.name("the file to write, or - for stdout", metavar="FILE")
    parser.switch("--overwrite", help="replace the file if it exists")
    parser.option(
        "--from-data",
        metavar="DIR",
        read=lambda text: Path(word(text)),
        shown="ask the running cluster",
        help="read the data directory of a stopped node",
    )
    parser.option(
        "--store",
        metavar="URL",
        read=store_url,
        shown="none",
        masked=lambda text: str(store_url(text)),
        help="with --from-data: the PostgreSQL database of that node, if it has one",
    )
    add_endpoints(parser)
    add_request_timeout(parser, 10.0)
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Get the state, write it, and say what was written."""
    is_stream = False
    try:
        with open_output(options.file, overwrite=options.overwrite) as output:
            is_stream = output.directory is None
            described = _from_data(options, output) if options.from_data else _from_cluster(options, output)
    except Unavailable as error:
        missing = "" if isinstance(error, KeyRefused) else what_is_missing(options.endpoints)
        if not missing:
            raise
        hint = "" if WAY_OUT in missing else f". {WAY_OUT}"
        complain("backup", f"the service is unavailable: {missing}{hint}")
        return exit_codes.UNAVAILABLE
    except OSError as error:
        if isinstance(error, LessorError):
            raise
        outcome = "the backup is incomplete" if is_stream else "nothing was kept"
        complain("backup", f"cannot write {options.file}: {error.strerror}; {outcome}")
        return exit_codes.NOT_WRITTEN
    with redirect_stdout(sys.stderr if output.is_stdout else sys.stdout):
        if options.json:
            print_json({"file": str(output.path), **asdict(described)})
        else:
            name = "stdout" if output.is_stdout else output.path
            print(f"{name}: cluster {described.cluster!r} after slot {described.slot}, {described.bytes:,} bytes")
    return exit_codes.OK


def _from_cluster(options: argparse.Namespace, output: Output) -> Contents:
    with client(options) as connected:
        _, status = find_source(connected, options.endpoints, options.request_timeout)
        with closing(fetch_state(connected, options.endpoints, options.request_timeout)) as chunks:
            return output.write(_describe(status.cluster, status.identity), chunks)


def _from_data(options: argparse.Namespace, output: Output) -> Contents:
    with needs_server("lessor backup --from-data"):
        from ....storage.stopped_node import UnusableNode, read_stopped_node, require_node
    if options.store and find_spec("psycopg") is None:
        raise ServerMissing('psycopg is not installed; run: pip install "lessor[postgresql]"')
    data = options.from_data
    try:
        require_node(data)
    except OSError as error:
        raise UnusableNode(f"cannot read {data}: {error.strerror}; run this as the user of the node") from None
    # beside the file, since /tmp is often small or read-only in a container
    parent = output.directory or Path(os.path.realpath(tempfile.gettempdir()))
    if parent.is_relative_to(os.path.realpath(data)):
        which = options.file if output.directory else "TMPDIR"
        raise BadRequest(f"{which} is inside {data}, which must stay as it is; choose another place")
    with temporary_directory(".lessor-backup-", parent) as scratch:
        try:
            node = read_stopped_node(data, scratch.path, options.store)
        except OSError as error:
            raise UnusableNode(f"cannot copy {error.filename or data} to {parent}: {error.strerror}") from None
    state = node.state.snapshot()
    chunk = BackupChunk(0, node.state.applied_upto, 0, len(state), state)
    described = output.write(_describe(node.owner.cluster, node.state.header.cluster), [chunk])
    only_one = f"this is what node {node.owner.node} knew when it stopped: the cluster's last writes may be missing"
    for warning in (*node.warnings, only_one):
        complain("backup", f"warning: {warning}")
    return described


def _describe(cluster: str, identity: int) -> Contents:
    from .... import __version__

    return Contents(cluster, identity, 0, 0, int(time.time()), __version__)
