"""Makes the data directories of a new cluster whose nodes all start from the same state."""

import shutil
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from ..core.errors import BadRequest
from ..core.paxos.founding import founders
from ..core.state.machine import LeaseState
from ..core.wire.messages import Truncate
from .directory import DataDirectory, Identity


def make_directories(
    into: Path, unfinished: Path, cluster: str, members: Mapping[int, str], state: LeaseState
) -> dict[int, Path]:
    """Make a directory for each node inside `into`, and return them.

    `members` are their endpoints. The state gets them, with the incarnations of the new directories: a node that was
    started on an empty one by mistake is then a stranger to the others. They are made inside `unfinished`, and move
    when all are complete.

    Raises:
        BadRequest: one of them exists.
        StorageFailed, OSError: they cannot be written; none is left in `into`.
    """
    numbers = tuple(sorted(members))
    paths = {node: into / f"node{node}" for node in numbers}
    for path in paths.values():
        if path.exists() or path.is_symlink():
            raise BadRequest(f"{path} exists; remove it, or choose another directory with --into")
    with ExitStack() as stack:
        directories = {
            node: stack.enter_context(
                DataDirectory(unfinished / path.name, Identity(cluster, node, numbers), joins=True)
            )
            for node, path in paths.items()
        }
        state.header.members = founders(members, {node: each.incarnation for node, each in directories.items()})
        for directory in directories.values():
            with directory.open_lease_tables() as tables:
                tables.replace(state)
            with directory.open_journal() as journal:
                journal.commit([Truncate(state.applied_upto)])
    try:
        for path in paths.values():
            (unfinished / path.name).rename(path)
    except BaseException:  # some of them must not start without the others
        for path in paths.values():
            if not (unfinished / path.name).exists():
                shutil.rmtree(path, ignore_errors=True)
        raise
    return paths
