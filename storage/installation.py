"""Checks that restored files suit a node's data directory, and puts them there."""

import os
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from ..core.errors import LessorError
from ..core.state.machine import StateMachine
from ..platforms.users import acting_as
from .directory import DATABASE_FILES, PREVIOUS_PREFIX, RESTORE_PREFIX
from .failures import advise_replacing_first
from .new_cluster import create_directories
from .parts import Part, check_part, find_occupant, read_last_known
from .replacement import Replacement
from .stopped_node import StoppedNode

_USE_PARTS: Final = (
    "Otherwise, stop every node, run `lessor restore --into` once, and install all of its parts with `lessor restore "
    "PART --data DIR`; restoring a backup on each node would make separate clusters"
)


class WrongDirectory(LessorError):
    """The restored files must not go into this directory."""


class Target(NamedTuple):
    """A data directory, and those options of its node that the operator has specified."""

    data: Path
    node_id: int | None
    cluster: Mapping[int, str] | None
    cluster_name: str | None
    may_rename: bool = False
    """Whether the name was given for this restore. A server's own variables say nothing about the choice of backup."""


class Installed(NamedTuple):
    node: StoppedNode
    previous: Path | None
    previous_cluster_id: int = 0
    """The ID of the cluster that a backup has replaced, or 0 if that is unknown."""


def install_backup(target: Target, state: StateMachine, source: str, cluster: str, *, is_cluster: bool) -> Installed:
    """Make a single server start from `state`. `cluster` and `is_cluster` describe where the backup was taken."""
    if target.cluster and len(target.cluster) > 1:
        raise WrongDirectory(
            f"--cluster has several nodes, but a backup and --data make one server. "
            f"{advise_replacing_first(target.node_id)}. {_USE_PARTS}"
        )
    with _prepare(target.data, source) as replacement:
        staging = replacement.staging
        occupant = find_occupant(target.data, staging)
        last_known = read_last_known(target.data, staging)
        node_id = target.node_id or (occupant.owner.node if occupant else 1)
        # A server without --cluster is node 1. So even if all its states are damaged, a cluster cannot become two.
        if not target.cluster and (is_cluster or node_id != 1 or len(last_known.members) > 1):
            subject = "the backup is from" if is_cluster else f"{target.data} is for node {node_id} of"
            advice = advise_replacing_first(node_id if target.node_id or occupant else None)
            raise WrongDirectory(
                f"{subject} a cluster. {advice}. {_USE_PARTS}. To replace the whole cluster with one server, stop "
                "every node for good, and add --cluster 1=tcp://HOST:PORT"
            )
        members = target.cluster or {1: ""}
        name = target.cluster_name or (occupant.owner.cluster if occupant else cluster)
        if name != cluster and not target.may_rename:
            raise WrongDirectory(
                f"{source} is a backup of cluster {cluster!r}, but {target.data} is for {name!r}; nothing was "
                f"restored. Use a backup of {name!r}. If this is the right one, add --cluster-name {shlex.quote(name)}"
            )
        (part,) = create_directories(staging, staging / "building", name, members, state).values()
        for file in DATABASE_FILES:
            (part / file).rename(staging / file)
        _check_options(target, node := check_part(staging, str(staging)))
        return Installed(node, replacement.commit(), last_known.cluster_id)


def install_part(target: Target, part: Part, source: str) -> Installed:
    with _prepare(target.data, source) as replacement:
        staging = replacement.staging
        for name, contents in part.items():
            (staging / name).write_bytes(contents)
        _check_options(target, node := check_part(staging, source))
        directories = [target.data, *target.data.glob(f"{PREVIOUS_PREFIX}*")]
        occupants = [find_occupant(directory, staging) for directory in directories]
        if any(other and other.has_run and other.owner == node.owner for other in occupants):
            raise WrongDirectory(
                f"a node has already run on this part in {target.data}, and would forget what it has granted since. "
                f"{advise_replacing_first(node.owner.node)}. Otherwise, stop every node, and make new parts for all "
                "of them with `lessor restore --into`"
            )
        if (current := occupants[0]) and not target.node_id and current.owner.node != node.owner.node:
            raise WrongDirectory(
                f"{source} is the part of node {node.owner.node}, but {target.data} belongs to node "
                f"{current.owner.node}; if this is the right part, add --node-id {node.owner.node}"
            )
        if current and not target.cluster_name and current.owner.cluster != node.owner.cluster:
            raise WrongDirectory(
                f"{source} is a part of cluster {node.owner.cluster!r}, but {target.data} belongs to "
                f"{current.owner.cluster!r}. Check that it was made from the right backup. If so, make the parts with "
                "that --cluster-name, or pass the new one here too"
            )
        return Installed(node, replacement.commit())


def _check_options(target: Target, node: StoppedNode) -> None:
    """In a container, these are the server's own variables, so it would not start with files that differ from them."""
    for flag, given, actual in (
        ("--node-id", target.node_id, node.owner.node),
        ("--cluster-name", target.cluster_name, node.owner.cluster),
        ("--cluster", sorted(target.cluster or ()), list(node.members)),
    ):
        if given and given != actual:
            raise WrongDirectory(f"the restored files are for {flag} {actual!r}, not {given!r}; nothing was restored")


@contextmanager
def _prepare(path: Path, source: str) -> Iterator[Replacement]:
    _check_path(path, Path(source))
    owner = path.stat()
    if owner.st_uid == 0 and os.path.lexists(path / "node.db"):  # a volume that the server may write through its group
        owner = (path / "node.db").lstat()
    with acting_as(owner.st_uid, owner.st_gid), (replacement := Replacement(path)).prepare():
        yield replacement


def _check_path(path: Path, source: Path) -> None:
    """Refuse a mistyped path. The restore would seem to succeed, and the server would start on its old data."""
    if not path.is_dir():
        raise WrongDirectory(
            f"{path} is not a directory; pass the server's --data. If that is lost, create it for the server's user"
        )
    if path.resolve() == source.resolve():
        raise WrongDirectory(f"{path} is the part itself; a node can start on it as it is")
    names = [entry.name for entry in path.iterdir()]
    if any(name in DATABASE_FILES or name.startswith((RESTORE_PREFIX, PREVIOUS_PREFIX)) for name in names):
        return
    others = sorted(
        name
        for name in names
        if not (name.startswith(".") or name in ("lock", "lost+found"))
        and not source.resolve().is_relative_to((path / name).resolve())
    )
    if nested := [str(path / name) for name in others if os.path.lexists(path / name / "node.db")]:
        raise WrongDirectory(f"{path} is not a data directory; did you mean {' or '.join(nested)}?")
    if others and not (path / "lock").is_file():
        raise WrongDirectory(
            f"{path} has other files, such as {others[0]}, and none of a node; pass the server's --data, or an empty "
            "directory"
        )
