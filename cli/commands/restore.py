"""`lessor restore`: create the data directories of a new cluster from a backup."""

import argparse
import secrets
import sys
import time
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ...client.access import KeyRule, to_key_rule
from ...core import limits
from ...core.errors import BadRequest, ForeignDatabase, Malformed
from ...core.text import format_shell_name
from ...core.wire.codec import INT_MAX
from .. import exit_codes
from ..errors import guard_server_import
from ..options import add_json, duration, non_empty_str
from ..output import format_duration, pluralize, print_error, print_json, printable
from ..parser import Commands, Parser
from ..tempdir import temporary_directory
from .backup.archive import STANDARD_STREAM, BackupHeader, BadBackup, read_backup, read_stream
from .keys import format_rights
from .serve import parse_members

SUMMARY: Final = "Create the data directories of a new cluster from a backup."
NOTES: Final = """
First shut down every node of the old cluster permanently. Then move each node's old data directory aside, copy the new
one into its place, and start all nodes with the --cluster and --cluster-name that you passed to this command.
Run it only once: each run creates a different cluster, whose nodes ignore those from other runs.

Semaphores, pins, registers, namespaces and the last start of each job (--min-hold) are restored. Sessions and leases
are not, so clients have to start over. New fencing tokens are higher than any that the old cluster could have issued.

Keys and rights stored in the cluster are also restored and listed. Repeat any revocations made since the backup.

--longest-lease: clients of the old cluster may still hold leases, including ones granted after the backup was taken, so
the new cluster grants nothing for this long after it starts. A lease lasts for its TTL or, if it has none, for its
session's timeout plus its namespace's session grace. Pass 0 if all clients of the old cluster have exited. A longer
lease in the backup blocks its own names for longer. `lessor break --unblock` ends either early. Do not count a job's
--min-hold, unless a job that started after the backup must not start again within it.
"""
EXAMPLES: Final = """
lessor restore monday.lessor --cluster 1=tcp://h1:7411,2=tcp://h2:7411,3=tcp://h3:7411 --into ./new --longest-lease 5m
lessor restore monday.lessor --cluster 1=tcp://127.0.0.1:7411 --into ./one --longest-lease 0
gpg -d monday.gpg | lessor restore - --cluster 1=tcp://127.0.0.1:7411 --into ./one --longest-lease 0
"""


def register(commands: "Commands[Parser]") -> None:
    parser = commands.add_parser(
        "restore",
        help="create a new cluster from a backup",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="the backup is unusable, or a directory cannot be written",
    )
    parser.positional("the backup file, or - for stdin", metavar="FILE")
    parser.option(
        "--cluster",
        metavar="MEMBERS",
        parse=parse_members,
        required=True,
        help="the nodes of the new cluster, as for `lessor serve`; may differ from the old cluster",
    )
    parser.option(
        "--cluster-name", metavar="NAME", default="lessor", help="the name of the new cluster, as for `lessor serve`"
    )
    parser.option(
        "--into",
        metavar="DIR",
        parse=lambda text: Path(non_empty_str(text)),
        required=True,
        help="where to create the directories node1, node2, …",
    )
    parser.option(
        "--longest-lease",
        metavar="TIME",
        parse=_parse_longest_lease,
        required=True,
        deferred=True,  # until the backup has been read, which suggests a value
        help="required: the maximum duration of a lease from the old cluster; 0 if none of its clients remain",
    )
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def _parse_longest_lease(text: str) -> float:
    seconds, maximum = duration(text), limits.TTL_MS_MAX // 1000
    if seconds > maximum:
        raise argparse.ArgumentTypeError(f"must be between 0 and {maximum // 86400}d (the maximum TTL), got {text!r}")
    return seconds


def run(options: argparse.Namespace) -> int:
    with guard_server_import("lessor restore"):
        from ...storage.failures import StorageFailed
        from ...storage.new_cluster import create_directories
    from ...core.state.machine import StateMachine
    from ...core.state.restore import build_initial_state, find_longest_lease

    name = "stdin" if options.file == STANDARD_STREAM else options.file
    try:
        header, snapshot = _load_backup(options.file)
        state = StateMachine.restore(snapshot)
        if options.longest_lease is None:
            hint = "The backup contains no leases, but some may have been granted since"
            if longest := find_longest_lease(state):
                lease, duration_ms = longest
                location = f"{format_shell_name(lease.resources[0].path)} in namespace {lease.namespace!r}"
                hint = f"The longest lease in the backup lasts {format_duration(duration_ms / 1000)}, on {location}"
            options.parser.error(
                f"missing --longest-lease: specify how long a lease from the old cluster can last. {hint}"
            )
        now_ms = time.time_ns() // 1_000_000
        if now_ms < 1000 * header.made_at:
            print_error("restore", f"{name} is dated in the future; correct this machine's clock")
            return exit_codes.FAILED
        grant_delay_ms = round(1000 * options.longest_lease)
        state = build_initial_state(state, 1 + secrets.randbelow(INT_MAX), now_ms, grant_delay_ms)
        options.into.mkdir(parents=True, exist_ok=True)
        with temporary_directory(".restoring-", options.into) as staging:
            directories = create_directories(options.into, staging.path, options.cluster_name, options.cluster, state)
    except (BadBackup, ForeignDatabase) as error:
        print_error("restore", str(error))
        return exit_codes.FAILED
    except Malformed as error:
        print_error("restore", f"cannot read {name}: {error}")
        return exit_codes.FAILED
    except StorageFailed as error:
        print_error(
            "restore", f"{error.cause or error}; nothing was restored. Fix the problem or choose another --into"
        )
        return exit_codes.FAILED
    except OSError as error:
        print_error("restore", f"cannot use {error.filename or options.into}: {error.strerror}; nothing was restored")
        return exit_codes.FAILED
    keys = [to_key_rule(state.access.key_info(name)) for name in sorted(state.access.rules)]
    clients = "" if options.longest_lease else ", and stop all of its clients"
    print_error("restore", f"before starting the new nodes, shut down the old cluster permanently{clients}")
    if options.json:
        print_json(
            {
                "backup": asdict(header),
                "cluster": options.cluster_name,
                "cluster_id": state.header.cluster,
                "directories": {str(node): str(directory) for node, directory in directories.items()},
                "tokens_above": state.header.last_token,
                "marks": len(state.tables["marks"]),
                "closed_for": options.longest_lease,
                "keys": [asdict(rule) for rule in keys],
            }
        )
        return exit_codes.OK
    taken_at = datetime.fromtimestamp(header.made_at, UTC).astimezone()
    print(f"cluster {options.cluster_name!r} as of {taken_at:%Y-%m-%d %H:%M:%S}, slot {header.slot}:")
    for node, directory in directories.items():
        print(f"  {directory} for node {node} at {options.cluster[node]}")
    counts = {kind: len(state.tables[kind]) for kind in ("namespaces", "semaphores", "registers", "pins")}
    counts["registers"] -= len(keys)  # key rules are stored as registers
    if marks := len(state.tables["marks"]):
        counts["marks"] = marks
    print(f"restored: {', '.join(pluralize(count, kind[:-1]) for kind, count in counts.items())}")
    _print_keys(keys)
    delay = (
        f"no leases are granted for {format_duration(options.longest_lease)} after startup; "
        if options.longest_lease
        else ""
    )
    print(f"{delay}tokens start above {state.header.last_token}")
    if holds_ms := [record.closed_until_ms - state.clock_ms for record in state.tombstones.records() if record.token]:
        print(
            f"the names of {pluralize(len(holds_ms), 'lease')} in the backup stay blocked for up to "
            f"{format_duration(max(holds_ms) / 1000)} after startup; `lessor doctor` says how to free them sooner"
        )
    return exit_codes.OK


def _print_keys(keys: list[KeyRule]) -> None:
    if keys:
        print("keys and rights were restored; repeat any `lessor keys revoke` issued since the backup:")
    for rule in keys:
        print(f"  {printable(rule.name)} ({pluralize(len(rule.keys), 'key')}): {format_rights(rule)}")


def _load_backup(file: str) -> tuple[BackupHeader, bytes]:
    if file != STANDARD_STREAM:
        return read_backup(Path(file))
    if sys.stdin is None or sys.stdin.isatty():
        raise BadRequest("cannot read a backup from a terminal; redirect stdin from a file or a pipe")
    return read_stream(sys.stdin.buffer, "stdin")
