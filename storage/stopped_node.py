"""Reads a stopped node's state for a backup, without modifying its directory or database.

Opening a store writes to it: SQLite recovers its write-ahead log, and both backends run migrations. The databases are
therefore copied first, and the copies are opened with all the checks that a starting node would run. A key-value store
is opened on a copy of its subdirectory, and is only read.
"""

import json
import math
import shutil
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ..core.errors import BadRequest, LessorError
from ..core.paxos.entry_failure import EntryFailed
from ..core.paxos.learner import Learner
from ..core.state.machine import StateMachine
from ..core.wire.messages import Learn, Watermark
from ..platforms.file_locks import try_lock
from . import journal, lease_schema, lease_tables
from .commit_positions import CommitPositions
from .database import DISPLAY_NAMES, Owner, Store
from .directory import CLUSTER, REFUSAL_FILE, check_for_stale_logs, check_for_unfinished_restore, read_lock_holder
from .directory import SCHEMA as NODE_SCHEMA
from .failures import describe_problem
from .key_value import KeyValueBackend
from .postgresql_url import PostgresqlUrl
from .sidecars import copy_database
from .sqlite import SqliteDatabase, SqliteStore
from .store_files import COMMITS_FILE, NAME_FILE, STORE_DIRECTORY, describe_store_mismatch
from .store_spec import CustomStore, StoreSpec, resolve_store

SCHEMAS: Final = (journal.SCHEMA, lease_schema.SCHEMA)

UNKNOWN_NODE: Final = 0
"""A placeholder that is never a real node ID."""


class UnusableNode(LessorError):
    """The node's state cannot be backed up."""


@dataclass(frozen=True, slots=True)
class StoppedNode:
    """The state recovered from a stopped node. `warnings` lists reasons to prefer another node's directory."""

    owner: Owner
    state: StateMachine
    warnings: tuple[str, ...]

    @property
    def members(self) -> tuple[int, ...]:
        return tuple([voter.node for voter in self.state.header.members.voters])


def read_stopped_node(
    path: Path, scratch: Path, store: StoreSpec | None = None, *, is_locked: bool = False
) -> StoppedNode:
    """Load the lease tables, and apply the later entries that the journal records as chosen.

    Args:
        path: the data directory.
        scratch: an empty directory for the copies.
        store: the node's `--store`. Ignored if the journal is in the directory.
        is_locked: whether the caller already holds the directory's lock.

    Raises:
        BadRequest: `path` is not a data directory, or `store` is missing, of the wrong kind, or cannot be loaded.
        ForeignDatabase: restored files were copied over those of an earlier node.
        UnusableNode: the node is running or has no state, or its data is corrupt or unreadable.
        OSError: a file cannot be read or copied.
    """
    require_data_directory(path)
    spec = resolve_store(store) if any((path / name).exists() for name in (COMMITS_FILE, NAME_FILE)) else None
    if mismatch := describe_store_mismatch(path, spec):
        raise BadRequest(mismatch)
    url = spec if isinstance(spec, PostgresqlUrl) else None

    def describe(error: LessorError) -> str:
        """Reword an error to name the original, not the copy. Drop the advice, which is meant for a starting node."""
        text = describe_problem(error)
        for schema in SCHEMAS if url else ():
            text = text.replace(str(scratch / f"{schema.kind}.db"), f"the schema lessor_{schema.kind} in {url}")
        return text.replace(str(scratch), str(path))

    with nullcontext() if is_locked else _lock_directory(path):
        check_for_stale_logs(path)
        commits = _copy_databases(path, scratch, spec)
    warnings = []
    if (path / REFUSAL_FILE).exists():  # every release stores only a message there, whose first sentence is the cause
        reason = (path / REFUSAL_FILE).read_text(encoding="utf-8", errors="replace").partition(". ")[0]
        warnings.append(f"this node refuses to start, and its state may be stale: {reason}")
    with ExitStack() as stack:
        try:
            owner, initial_members = read_identity(scratch / "node.db")
            backend: Store = SqliteStore(scratch)
            if isinstance(spec, CustomStore):
                backend = stack.enter_context(closing(KeyValueBackend(spec, scratch, owner.node, read_only=True)))
                commits = backend.commits
            state = _load_state(backend, owner)
        except BadRequest:
            raise
        except LessorError as error:
            remedy = "Check --store, or use" if isinstance(spec, CustomStore) else "Use"
            raise UnusableNode(f"{describe(error)}. {remedy} another node's data or an earlier backup") from error
        try:
            with journal.Journal(backend, owner) as journal_copy:
                contents = journal_copy.load()
        except LessorError as error:  # on their own, the lease tables are still a valid earlier state of the cluster
            warnings.append(f"only the lease tables were backed up, because {describe(error)}")
        else:
            try:
                _replay(state, contents, owner.node, initial_members)
            except EntryFailed as failure:
                warnings.append(f"the backup ends at slot {failure.slot - 1}, because {failure.problem}")
                state = _load_state(backend, owner)  # the entry has left the first one half changed
                _replay(state, contents, owner.node, initial_members, before=failure.slot)
    try:
        warnings += _find_lost_commits(commits, CommitPositions(scratch / COMMITS_FILE, owner.node))
    except LessorError as error:
        warnings.append(f"cannot tell whether the store has all of the node's commits, because {describe(error)}")
    if not state.applied_upto:
        details = "".join(f" ({warning})" for warning in warnings)
        raise UnusableNode(f"node {owner.node} in {path} has no state to save{details}; use another node's data")
    return StoppedNode(owner, state, tuple(warnings))


def _find_lost_commits(commits: Mapping[str, int], positions: CommitPositions) -> Iterator[str]:
    """Yield a warning for each database that a starting node would refuse. It may still be the best copy there is."""
    for kind, count in commits.items():
        if count < (expected := positions.read(kind)):
            yield (
                f"{DISPLAY_NAMES[kind]} in --store has only {count} of the node's {expected} commits, so the backup "
                "may lack acknowledged writes; if a complete database or another node's data exists, use that instead"
            )


def require_data_directory(path: Path) -> None:
    """Raise `BadRequest` unless `path` is a node's data directory."""
    if not path.is_dir():
        raise BadRequest(f"{path} is not a directory; point --from-data at a stopped node's --data")
    if (path / "node.db").exists():
        return
    check_for_unfinished_restore(path)
    candidates = sorted(str(node_db.parent) for node_db in path.glob("*/node.db"))
    remedy = (
        f"did you mean {' or '.join(candidates)}?" if candidates else "point --from-data at a stopped node's --data"
    )
    raise BadRequest(f"{path} is not a data directory (it has no node.db); {remedy}")


@contextmanager
def _lock_directory(path: Path) -> Iterator[None]:
    """Prevent a node from starting in the directory. Raise `UnusableNode` if one is already running."""
    if not (path / "lock").exists():  # a copy may have no lock file; a running node stops if it loses its lock file
        yield
        return
    with (path / "lock").open("rb") as lock:
        if not try_lock(lock.fileno(), shared=True):
            holder = read_lock_holder(lock.fileno())
            raise UnusableNode(
                f"{path} is in use by process {holder}; stop that node first, or omit --from-data if its cluster has "
                "a leader"
            )
        yield


def _copy_databases(path: Path, scratch: Path, store: PostgresqlUrl | CustomStore | None) -> dict[str, int]:
    """Copy the node's data. If it is in PostgreSQL, return the number of commits for each kind of schema."""
    if store and (path / COMMITS_FILE).exists():
        shutil.copyfile(path / COMMITS_FILE, scratch / COMMITS_FILE)
    for schema in (NODE_SCHEMA, *(() if store else SCHEMAS)):
        copy_database(path / f"{schema.kind}.db", scratch)
    if isinstance(store, CustomStore):
        shutil.copyfile(path / NAME_FILE, scratch / NAME_FILE)
        if (path / STORE_DIRECTORY).exists():
            _copy_tree(path / STORE_DIRECTORY, scratch / STORE_DIRECTORY)
    elif store:
        from .postgresql_copy import copy_to_sqlite  # noqa: PLC0415 - optional, even under lazy_imports=all

        return copy_to_sqlite(store, SCHEMAS, scratch)
    return {}


def _copy_tree(source: Path, target: Path) -> None:
    """Copy a directory. Unlike `shutil.copytree`, this makes the copy writable even if the original is not."""
    target.mkdir(mode=0o700)
    for entry in source.iterdir():
        if entry.is_dir():
            _copy_tree(entry, target / entry.name)
        elif entry.is_file():
            shutil.copyfile(entry, target / entry.name)


def read_identity(path: Path) -> tuple[Owner, tuple[int, ...]]:
    """Return the directory's owner and the cluster's initial members (empty if this node does not know them)."""
    with closing(SqliteDatabase(path, NODE_SCHEMA, UNKNOWN_NODE)) as database:
        owner, row = database.read_owner(), database.read_single_row(CLUSTER)
    if owner is None or row is None:
        raise UnusableNode(f"{path} is empty: its node has never started")
    return owner, tuple(json.loads(row[1]))


def _load_state(backend: Store, owner: Owner) -> StateMachine:
    with lease_tables.LeaseTables(backend, owner) as tables:
        return tables.load()


def _replay(
    state: StateMachine,
    contents: journal.JournalContents,
    node: int,
    initial_members: tuple[int, ...],
    before: float = math.inf,
) -> None:
    """Apply the entries `before` a slot that the node would apply on its next start, without contacting any peer.

    The node's own vote forms a quorum only in a single-node cluster. If the initial members are unknown, assume that
    the node has a peer.
    """
    learner = Learner(node, initial_members or (node, UNKNOWN_NODE), state)
    for vote in contents.votes:
        if vote.slot < before:
            learner.step(Learn(vote))
    learner.step(Watermark(*contents.watermark))
