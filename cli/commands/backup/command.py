"""`lessor backup`: save the state of a running cluster or a stopped node."""

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, redirect_stdout
from dataclasses import asdict
from pathlib import Path
from typing import Final

from ....client.errors import KeyRefused, Unavailable
from ....client.ops.backup import fetch_state, find_source
from ....core.diagnostics.diagnosis import RECOVERY_HINT
from ....core.errors import BadRequest, LessorError
from ....core.members.copy_progress import format_progress
from ....core.release import __version__
from ....core.wire.requests import BackupChunk
from ... import exit_codes
from ...connection import connect_client
from ...errors import diagnose_outage, require_extra, require_server
from ...options import non_empty_str, setup_cluster_command
from ...output import print_error, print_json
from ...parser import Commands, Parser
from ...polling import Progress
from ...tempdir import temporary_directory
from ..serve import parse_store_url
from ..status import warn_of_unresponsive_nodes
from .archive import BackupHeader
from .destination import Destination, open_destination
lazy from ....core.state.snapshots import make_snapshot
lazy from ....storage.postgresql_url import PostgresqlUrl
lazy from ....storage.stopped_node import UnusableNode, read_stopped_node, require_data_directory

SUMMARY: Final = "Save the state of a running cluster, or of a stopped node, to a file."
NOTES: Final = """
The backup is a point-in-time snapshot that includes every write acknowledged before the command started. Clients are
not blocked while it runs. Use `lessor restore` to create a new cluster from it.

It needs only a majority of the members, with their leader. Once those have responded, it waits two seconds for the
others, and names on stderr any that it continues without.

Use --from-data to recover from the permanent loss of a majority of the nodes. It reads the data directory of a stopped
node without modifying it. The cluster's most recent writes may be missing, so if several nodes survive, back up each
one and restore the backup with the highest slot. It needs space for a copy of the data next to FILE, or in TMPDIR when
writing to a stream.

If the node's journal is damaged, or its --store lacks some commits, --from-data saves what it can read, and warns.

FILE can be a named pipe, a device, or - for stdout, in which case the summary goes to stderr. Symlinks are followed.

A backup contains session keys. Protect it as you would a data directory.
"""
EXAMPLES: Final = """
lessor backup /backups/monday.lessor --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor backup --overwrite latest.lessor --json
lessor backup - | gpg --encrypt --recipient ops > monday.gpg
lessor backup last.lessor --from-data /var/lib/lessor
"""


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "backup",
        help="save the state of a cluster to a file",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 121 128+N",
        failure="the cluster does not support backups, or the --from-data node is running, empty or corrupt",
    )
    parser.positional("the file to write, or - for stdout", metavar="FILE")
    parser.switch("--overwrite", refuses_env=True, help="replace the file if it exists")
    parser.option(
        "--from-data",
        env=True,
        metavar="DIR",
        parse=lambda text: Path(non_empty_str(text)),
        default_text="back up the running cluster",
        help="read the data directory of a stopped node",
    )
    parser.option(
        "--store",
        env=True,
        parse=parse_store_url,
        default_text="none",
        redact=lambda text: str(parse_store_url(text)),
        help="with --from-data: the node's --store, if it has one",
    )
    setup_cluster_command(parser, run)


def run(options: argparse.Namespace) -> int:
    back_up = _back_up_stopped_node if options.from_data else _back_up_cluster
    is_stream = False
    try:
        with open_destination(options.file, overwrite=options.overwrite) as destination:
            is_stream = destination.directory is None
            header = back_up(options, destination)
    except Unavailable as error:
        reason = "" if isinstance(error, KeyRefused) else diagnose_outage(options.endpoints, suggest_recovery=False)
        if not reason:
            raise
        print_error("backup", f"the service is unavailable: {reason}. {RECOVERY_HINT}")
        return exit_codes.UNAVAILABLE
    except OSError as error:
        if isinstance(error, LessorError):
            raise
        outcome = "the backup is incomplete" if is_stream else "no file was written"
        print_error("backup", f"cannot write {options.file}: {error.strerror}; {outcome}")
        return exit_codes.OUTPUT_ERROR
    with redirect_stdout(sys.stderr if destination.is_stdout else sys.stdout):
        if options.json:
            print_json({"file": str(destination.path), **asdict(header)})
        else:
            name = "stdout" if destination.is_stdout else destination.path
            print(f"{name}: cluster {header.cluster!r} as of slot {header.slot}, {header.bytes:,} bytes")
    return exit_codes.OK


def _back_up_cluster(options: argparse.Namespace, destination: Destination) -> BackupHeader:
    with connect_client(options) as client:
        source = find_source(client, options.endpoints, options.request_timeout)
        warn_of_unresponsive_nodes("backup", source.cluster)
        header = _new_header(source.status.cluster, source.status.identity)
        with closing(fetch_state(client, options.endpoints, options.request_timeout, source)) as chunks:
            return destination.write(header, _show_progress(chunks))


def _show_progress(chunks: Iterable[BackupChunk]) -> Iterator[BackupChunk]:
    progress = Progress("backup")
    for chunk in chunks:
        progress.show(f"the transfer is at {format_progress(chunk.offset + len(chunk.data), max(1, chunk.total))}")
        yield chunk


def _back_up_stopped_node(options: argparse.Namespace, destination: Destination) -> BackupHeader:
    require_server("lessor backup --from-data")
    if isinstance(options.store, PostgresqlUrl):
        require_extra("postgresql", "psycopg")
    data_dir = options.from_data
    try:
        require_data_directory(data_dir)
    except OSError as error:
        raise UnusableNode(f"cannot read {data_dir}: {error.strerror}; run this command as the node's user") from None
    # Prefer a scratch directory next to the output file, because /tmp is often small or read-only in containers.
    parent = destination.directory or Path(os.path.realpath(tempfile.gettempdir()))
    if parent.is_relative_to(os.path.realpath(data_dir)):
        location = options.file if destination.directory else "TMPDIR"
        raise BadRequest(f"{location} is inside {data_dir}, which must not be modified; choose another location")
    with temporary_directory(".lessor-backup-", parent) as scratch:
        try:
            node = read_stopped_node(data_dir, scratch.path, options.store)
        except OSError as error:
            raise UnusableNode(f"cannot copy {error.filename or data_dir} to {parent}: {error.strerror}") from None
    snapshot = b"".join(next(filter(None, make_snapshot(node.state))).chunks)  # with the timeline, as a node sends it
    chunk = BackupChunk(number=0, slot=node.state.applied_upto, offset=0, total=len(snapshot), data=snapshot)
    header = destination.write(_new_header(node.owner.cluster, node.state.header.cluster), [chunk])
    stale_warning = f"this is the state of node {node.owner.node} when it stopped; recent writes may be missing"
    for warning in (*node.warnings, stale_warning):
        print_error("backup", f"warning: {warning}")
    return header


def _new_header(cluster: str, identity: int) -> BackupHeader:
    return BackupHeader(cluster, identity, slot=0, bytes=0, made_at=int(time.time()), release=__version__)
