"""Makes a parent and its child conflict on a Galera cluster, where they may run on different nodes.

Locks are local to a node. Between nodes, Galera only aborts one of two concurrent transactions that *write* the same
row. Identical names do, but a parent and its child would not. Each parent therefore has some *conflict rows*: it writes
them all before it reads, and a child writes one just before it commits. Their tokens mean nothing, and can be pruned.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

from ..core.errors import BadRequest
from . import connections
from .connections import DbApiConnection
from .dialects import MARKER

_NODES: Final = 8
_ROWS_PER_NODE: Final = 8
"""Each node has its own rows, or siblings would abort each other. It has several, so that they can commit together."""
_ALL_ROWS: Final = range(_NODES * _ROWS_PER_NODE)


def detect(connection: DbApiConnection) -> bool:
    """Return whether the server is a Galera node. Raise BadRequest if it has other writers that cannot be fenced."""
    statement = "SHOW VARIABLES WHERE Variable_name IN ('wsrep_on', 'group_replication_single_primary_mode')"
    variables = {_decode(name): _decode(value) for name, value in connections.query(connection, statement)}
    if variables.get("group_replication_single_primary_mode") == "OFF":
        raise BadRequest(
            "locked transactions do not support Group Replication with several primaries, where a parent and its child "
            "could both commit; switch the group to single-primary mode"
        )
    return variables.get("wsrep_on") == "ON"


def _decode(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode()  # as with `use_unicode=False`


def conflict_with_children(name: str) -> str:
    """Return the statement for a path that has children."""
    return _write_rows([name], _ALL_ROWS)


def conflict_with_parents(connection: DbApiConnection, ancestors: Iterable[str], token: int) -> str:
    """Return the statement for a transaction below these paths. Any choice of row would be safe."""
    status = connections.query(connection, "SHOW STATUS LIKE 'wsrep_local_index'")
    node = int(status[0][1]) % _NODES if status else 0
    return _write_rows(ancestors, [node * _ROWS_PER_NODE + token % _ROWS_PER_NODE])


def delete_conflict_rows(name: str) -> str:
    """Return the statement for a path that loses its marker. Rows written earlier in the transaction still conflict."""
    keys = ", ".join(_list_keys([name], _ALL_ROWS))
    return f"DELETE {{table}} FROM {{table}} FORCE INDEX (PRIMARY) WHERE name IN ({keys})"


def _write_rows(names: Iterable[str], numbers: Sequence[int]) -> str:
    rows = ", ".join([f"({key}, 0)" for key in _list_keys(names, numbers)])
    # The value must change, or the row would not be replicated.
    return f"INSERT INTO {{table}} (name, token) VALUES {rows} ON DUPLICATE KEY UPDATE token = -1 - token"  # noqa: S608 - hexadecimal


def _list_keys(names: Iterable[str], numbers: Sequence[int]) -> list[str]:
    # No path begins with the marker's character. The rows are sorted, so that they are always locked in one order.
    keys = [
        MARKER[1:] + f"{hashlib.blake2b(name.encode(), digest_size=8).hexdigest()}:{number}".encode()
        for name in names
        for number in numbers
    ]
    return [f"X'{key.hex()}'" for key in sorted(keys)]
