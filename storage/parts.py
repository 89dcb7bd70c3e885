"""Reads and checks a part: the data directory that `new_cluster` has made for one node, before that node first runs."""

import tarfile
import tempfile
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from ..core.errors import Corrupt, ForeignDatabase, LessorError
from .database import Owner
from .directory import DATABASE_FILES, SCHEMA, DataDirectory, Identity
from .failures import describe_problem
from .sidecars import copy_database
from .sqlite import SqliteDatabase
from .stopped_node import SCHEMAS, UNKNOWN_NODE, StoppedNode, UnusableNode, read_identity, read_stopped_node
from .write_ahead_log import is_unopened

Part = Mapping[str, bytes]
"""The contents of the databases, by file name."""

_WHAT_A_PART_IS: Final = "pass one part that `lessor restore --into DIR` has made, such as DIR/node1"


class BadPart(LessorError):
    """The files are not one complete, intact and unused part."""


def read_part(path: Path) -> Part:
    return _require_all({name: (path / name).read_bytes() for name in DATABASE_FILES if (path / name).exists()}, path)


def unpack_part(archive: bytes, source: str) -> Part:
    """Read a part from a tar archive. Nothing is extracted, so the paths in it do not matter."""
    files: dict[str, bytes] = {}
    try:
        with tarfile.open(fileobj=BytesIO(archive), mode="r:") as tar:
            for member in tar:
                name = PurePosixPath(member.name).name
                if name in files:
                    raise BadPart(f"{source} has the files of several nodes; {_WHAT_A_PART_IS}")
                if name in DATABASE_FILES and member.isfile() and (file := tar.extractfile(member)):
                    files[name] = file.read()
    except tarfile.TarError as error:
        raise BadPart(f"{source} is truncated or corrupt ({error}); copy it again") from None
    return _require_all(files, source)


def _require_all(files: Part, source: Path | str) -> Part:
    if missing := [name for name in DATABASE_FILES if name not in files]:
        raise BadPart(f"{source} has no {missing[0]}; {_WHAT_A_PART_IS}")
    return files


def check_part(path: Path, source: str) -> StoppedNode:
    """Run the checks of a starting node on a copy, since opening the files would migrate those of an older release."""
    with tempfile.TemporaryDirectory(dir=path) as scratch:
        try:
            node = read_stopped_node(path, Path(scratch))
            with (
                DataDirectory(scratch, Identity(node.owner.cluster, node.owner.node, node.members)) as directory,
                directory.open_journal() as journal,
            ):
                journal.load()
        except (UnusableNode, Corrupt, ForeignDatabase) as error:
            cause = error.__cause__ if isinstance(error.__cause__, LessorError) else error
            problem = describe_problem(cause).replace(scratch, source).replace(str(path), source)
            raise BadPart(f"{problem}; copy it again") from error
    # A copy of a node that has run would make it forget its later votes and tokens (P1, P5).
    if not all(is_unopened(path / name) for name in DATABASE_FILES):
        raise BadPart(
            f"a node has already run on {source}, so a copy of it is unsafe; {_WHAT_A_PART_IS}, or first make "
            "a backup of it with `lessor backup --from-data`"
        )
    return node


@dataclass(frozen=True, slots=True)
class Occupant:
    """The node whose files are in a directory."""

    owner: Owner
    has_run: bool


def find_occupant(path: Path, scratch: Path) -> Occupant | None:
    """Ask the first database that can be read, since damage may be the very reason for a restore."""
    for schema in (SCHEMA, *SCHEMAS):
        if not (original := path / f"{schema.kind}.db").is_file():
            continue
        with tempfile.TemporaryDirectory(dir=scratch) as copy, suppress(Corrupt, ForeignDatabase):
            copy_database(original, Path(copy))
            with closing(SqliteDatabase(Path(copy, original.name), schema, UNKNOWN_NODE)) as database:
                if (owner := database.read_owner()) is not None:
                    return Occupant(owner, has_run=not is_unopened(original))
    return None


class LastKnown(NamedTuple):
    """What a directory's files still say about their cluster. Whatever cannot be read is empty or 0."""

    members: tuple[int, ...] = ()
    cluster_id: int = 0


def read_last_known(path: Path, scratch: Path) -> LastKnown:
    """Read a directory that the caller has locked."""
    with tempfile.TemporaryDirectory(dir=scratch) as copy:
        with suppress(LessorError, OSError):
            if (node := read_stopped_node(path, Path(copy), is_locked=True)).members:
                return LastKnown(node.members, node.state.header.cluster)
        with suppress(LessorError):
            return LastKnown(read_identity(Path(copy, "node.db"))[1])
    return LastKnown()
