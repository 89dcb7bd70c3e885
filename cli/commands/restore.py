"""`lessor restore`: makes the data directories of a new cluster from a backup."""

import argparse
import secrets
import sys
import time
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from ...client.access import KeyRule, key_rule
from ...core import limits
from ...core.errors import BadRequest, ForeignDatabase, Malformed
from ...core.wire.codec import INT_MAX
from .. import exit_codes
from ..errors import needs_server
from ..options import add_json, duration, word
from ..output import complain, counted, print_json, printable, short
from ..parser import Commands, Parser
from ..tempdir import temporary_directory
from .backup.archive import STANDARD_STREAM, BadBackup, Contents, read_backup, read_stream
from .keys import format_rights
from .serve import members

SUMMARY: Final = "Make the data directories of a new cluster from a backup."
NOTES: Final = """
First stop every node of the old cluster for good. Then copy each new directory to the machine of its node, and start
all nodes with the same --cluster and --cluster-name as here.

Semaphores, pins, registers and namespaces are as in the backup. Sessions and leases are not: clients start again. New
fencing tokens are larger than all that the old cluster can have granted.

The keys and rights that the cluster keeps are as in the backup, too, and are listed. Repeat later revocations.

--longest-lease: clients of the old cluster may still hold leases, also such that are newer than the backup. So the new
cluster grants nothing for this long after its start. A lease lasts as long as its ttl, or, without one, as the timeout
of its session and the session grace of its namespace. Say 0 if all those clients have ended.
"""
EXAMPLES: Final = """
lessor restore monday.lessor --cluster 1=tcp://h1:7411,2=tcp://h2:7411,3=tcp://h3:7411 --into ./new --longest-lease 5m
lessor restore monday.lessor --cluster 1=tcp://127.0.0.1:7411 --into ./one --longest-lease 0
gpg -d monday.gpg | lessor restore - --cluster 1=tcp://127.0.0.1:7411 --into ./one --longest-lease 0
"""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "restore",
        help="make a new cluster from a backup",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="the backup cannot be used, or a directory cannot be written",
    )
    parser.name("the backup, or - for stdin", metavar="FILE")
    parser.option(
        "--cluster",
        metavar="MEMBERS",
        read=members,
        required=True,
        help="the nodes of the new cluster, as for `lessor serve`; they may be others than before",
    )
    parser.option(
        "--cluster-name", metavar="NAME", default="lessor", help="the name of the new cluster, as for `lessor serve`"
    )
    parser.option(
        "--into", metavar="DIR", read=_directory, required=True, help="where to make the directories node1, node2, …"
    )
    parser.option(
        "--longest-lease",
        metavar="TIME",
        read=_longest,
        shown="none: it must be given",
        help="how long a lease of the old cluster can last at most; 0 if no old client is left",
    )
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def _directory(text: str) -> Path:
    return Path(word(text))


def _longest(text: str) -> float:
    seconds, most = duration(text), limits.TTL_MS_MAX // 1000
    if seconds > most:
        raise argparse.ArgumentTypeError(f"must be between 0 and {most // 86400}d, the longest ttl, got {text!r}")
    return seconds


def run(options: argparse.Namespace) -> int:
    """Make the directories, and say what happens when the nodes start."""
    with needs_server("lessor restore"):
        from ...storage.failures import StorageFailed
        from ...storage.new_cluster import make_directories
    from ...core.state.machine import LeaseState
    from ...core.state.restore import longest_ms, new_cluster

    name = "stdin" if options.file == STANDARD_STREAM else options.file
    try:
        described, data = _read(options.file)
        state = LeaseState.restore(data)
        if options.longest_lease is None:
            known = "The backup has none, but some may have been granted since"
            if known_ms := longest_ms(state):
                known = f"The longest one in the backup lasts {short(known_ms / 1000)}"
            options.parser.error(
                f"missing --longest-lease: how long can a lease of the old cluster last at most? {known}"
            )
        now_ms = time.time_ns() // 1_000_000
        if now_ms < 1000 * described.made_at:
            complain("restore", f"the clock of this machine is wrong: {name} was made later; correct the clock")
            return exit_codes.FAILED
        closed_ms = round(1000 * options.longest_lease)
        state = new_cluster(state, 1 + secrets.randbelow(INT_MAX), now_ms, closed_ms)
        options.into.mkdir(parents=True, exist_ok=True)
        with temporary_directory(".restoring-", options.into) as made:
            found = make_directories(options.into, made.path, options.cluster_name, options.cluster, state)
    except (BadBackup, ForeignDatabase) as error:
        complain("restore", str(error))
        return exit_codes.FAILED
    except Malformed as error:
        complain("restore", f"{name} cannot be read: {error}")
        return exit_codes.FAILED
    except StorageFailed as error:
        complain("restore", f"{error.cause or error}; nothing was kept. Fix that, or choose another --into")
        return exit_codes.FAILED
    except OSError as error:
        complain("restore", f"cannot use {error.filename or options.into}: {error.strerror}; nothing was kept")
        return exit_codes.FAILED
    keys = [key_rule(state.access.info(name)) for name in sorted(state.access.rules)]
    if options.json:
        report = _as_json(options, described, state.header.last_token, state.header.cluster, found)
        print_json(report | {"keys": [asdict(rule) for rule in keys]})
        return exit_codes.OK
    made_at = datetime.fromtimestamp(described.made_at, UTC).astimezone()
    print(f"cluster {options.cluster_name!r} as it was on {made_at:%Y-%m-%d at %H:%M:%S}, slot {described.slot}:")
    for node, directory in found.items():
        print(f"  {directory} for node {node} at {options.cluster[node]}")
    kept = {kind: len(state.tables[kind]) for kind in ("namespaces", "semaphores", "registers", "pins")}
    kept["registers"] -= len(keys)  # the rules are stored as registers
    print(f"kept: {', '.join(counted(count, kind[:-1]) for kind, count in kept.items())}")
    _print_keys(keys)
    wait = f"nothing is granted for {short(options.longest_lease)} after the start; " if options.longest_lease else ""
    print(f"{wait}tokens begin above {state.header.last_token}")
    return exit_codes.OK


def _print_keys(keys: list[KeyRule]) -> None:
    if keys:
        print("keys and rights are as in the backup; repeat each `lessor keys revoke` that came after it:")
    for rule in keys:
        print(f"  {printable(rule.name)} ({counted(len(rule.keys), 'key')}): {format_rights(rule)}")


def _read(file: str) -> tuple[Contents, bytes]:
    if file != STANDARD_STREAM:
        return read_backup(Path(file))
    if sys.stdin is None or sys.stdin.isatty():
        raise BadRequest("- reads the backup from stdin: redirect it from a file or a pipe")
    return read_stream(sys.stdin.buffer, "stdin")


def _as_json(
    options: argparse.Namespace, described: Contents, last_token: int, cluster_id: int, found: dict[int, Path]
) -> dict[str, Any]:
    return {
        "backup": asdict(described),
        "cluster": options.cluster_name,
        "cluster_id": cluster_id,
        "directories": {str(node): str(directory) for node, directory in found.items()},
        "tokens_above": last_token,
        "closed_for": options.longest_lease,
    }
