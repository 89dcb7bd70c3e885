"""Reads the state of a stopped node, for a backup, without changing its directory or its database.

Opening a store writes to it: SQLite recovers its log, and both stores run migrations. So the databases are copied
first, and the copies are opened as a node would open them, with all their checks.
"""

import fcntl
import json
import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ..core.errors import BadRequest, LessorError
from ..core.paxos.learner import Learner
from ..core.state.machine import LeaseState
from ..core.wire.messages import Learn, Watermark
from . import journal, lease_tables
from .database import Owner
from .directory import SCHEMA as NODE_SCHEMA
from .postgresql_url import PostgresqlUrl
from .sqlite import SqliteDatabase, SqliteStore
from .write_ahead_log import log_of

SCHEMAS: Final = (journal.SCHEMA, lease_tables.SCHEMA)

UNKNOWN_NODE: Final = 0
"""Not the number of any node."""


class UnusableNode(LessorError):
    """The state of this node cannot be saved."""


@dataclass(frozen=True, slots=True)
class StoppedNode:
    """What a stopped node knows. `warnings` are reasons to prefer the directory of another node."""

    owner: Owner
    state: LeaseState
    warnings: tuple[str, ...]


def read_stopped_node(path: Path, scratch: Path, url: PostgresqlUrl | None = None) -> StoppedNode:
    """Return the state in the lease tables, with the later entries that the journal knows to be chosen.

    Args:
        path: the data directory.
        scratch: an empty directory for the copies.
        url: the database of the node. It is ignored if the directory has the journal.

    Raises:
        BadRequest: `path` is not the directory of a node, or `url` is missing.
        UnusableNode: the node is running, has no state, or its data is damaged or cannot be read.
        OSError: a file cannot be read or copied.
    """
    require_node(path)
    if not (path / "commits").exists():
        url = None
    elif url is None:
        raise BadRequest(f"{path} belongs to a node whose journal is in a PostgreSQL database: name it in --store")

    def cause(error: LessorError) -> str:
        """Name the original instead of the copy, and drop the remedy, which is for a node that is to start."""
        text = str(error).partition(". ")[0]
        for schema in SCHEMAS if url else ():
            text = text.replace(str(scratch / f"{schema.kind}.db"), f"the schema lessor_{schema.kind} in {url}")
        return text.replace(str(scratch), str(path))

    with _kept_stopped(path):
        _copy(path, scratch, url)
    warnings = []
    if (path / "refused").exists():
        reason = (path / "refused").read_text(encoding="utf-8", errors="replace").partition(". ")[0]
        warnings.append(f"this node refuses to start, and its state may be old: {reason}")
    try:
        owner, founders = _read_identity(scratch / "node.db")
        with lease_tables.LeaseTables(SqliteStore(scratch), owner) as tables:
            state = tables.load()
    except LessorError as error:
        raise UnusableNode(f"{cause(error)}. Use the data of another node, or an earlier backup") from error
    try:
        with journal.Journal(SqliteStore(scratch), owner) as opened:
            contents = opened.load()
    except LessorError as error:  # the lease tables alone are a state that the cluster once had
        warnings.append(f"only the lease tables are saved, since {cause(error)}")
    else:
        _replay(state, contents, owner.node, founders)
    if not state.applied_upto:
        why = "".join(f" ({warning})" for warning in warnings)
        raise UnusableNode(f"node {owner.node} in {path} has no state to save{why}; use the data of another node")
    return StoppedNode(owner, state, tuple(warnings))


def require_node(path: Path) -> None:
    """Raise BadRequest unless this is the data directory of a node."""
    if not path.is_dir():
        raise BadRequest(f"there is no directory {path}; give --from-data the --data of a stopped node")
    if (path / "node.db").exists():
        return
    below = sorted(str(found.parent) for found in path.glob("*/node.db"))
    remedy = f"did you mean {' or '.join(below)}?" if below else "give --from-data the --data of a stopped node"
    raise BadRequest(f"{path} is not the data directory of a node: it has no node.db; {remedy}")


@contextmanager
def _kept_stopped(path: Path) -> Iterator[None]:
    """Keep a node from starting on the directory. Raise if one is running."""
    if not (path / "lock").exists():  # a copy may lack it; a node stops when its lock is removed
        yield
        return
    with (path / "lock").open("rb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.read(lock.fileno(), 32).decode("ascii", "replace").strip() or "unknown"
            raise UnusableNode(
                f"{path} is in use by process {holder}: stop that node first. If its cluster has a leader, leave out "
                "--from-data instead"
            ) from None
        yield


def _copy(path: Path, scratch: Path, url: PostgresqlUrl | None) -> None:
    for schema in (NODE_SCHEMA, *(() if url else SCHEMAS)):
        database = path / f"{schema.kind}.db"
        for file in (database, log_of(database)):  # after a crash, the last commits are only in the log
            if file.exists():
                shutil.copyfile(file, scratch / file.name)
    if url:
        from .postgresql_copy import copy_to_sqlite  # noqa: PLC0415 - its driver is optional

        copy_to_sqlite(url, SCHEMAS, scratch)


def _read_identity(path: Path) -> tuple[Owner, tuple[int, ...]]:
    """Return the owner of a directory, and the founders of its cluster; none if the node does not know them."""
    with closing(SqliteDatabase(path, NODE_SCHEMA, UNKNOWN_NODE)) as database:
        owner, row = database.owner(), database.read_row("cluster", ("id", "members", "roster_sum"))
    if owner is None or row is None:
        raise UnusableNode(f"{path} is empty: its node has never started")
    return owner, tuple(json.loads(row[1]))


def _replay(state: LeaseState, contents: journal.JournalContents, node: int, founders: tuple[int, ...]) -> None:
    """Apply what the node would apply at its next start, before it hears from any peer.

    Its own vote is a quorum only if it is the only member. So if the founders are unknown, assume that it has a peer.
    """
    learner = Learner(node, founders or (node, UNKNOWN_NODE), state)
    for vote in contents.votes:
        learner.step(Learn(vote))
    learner.step(Watermark(*contents.watermark))
