"""Fixtures of the fencing tests: a node, a holder that is paused and overtaken, and a database."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from lessor.actors.embedded import Embedded
from lessor.client.sync.client import Lease

from ..support import postgres
from ..support.nodes import running_node
from . import holders

Overtake = Callable[..., holders.Overtaken]


@pytest.fixture
def node() -> Iterator[Embedded]:
    with running_node() as embedded:
        yield embedded


@pytest.fixture
def overtake(node: Embedded) -> Overtake:
    """`overtake(SOURCE, *arguments, write_as_second=...)`, as described in tests/fencing/holders.py."""

    def run(write: str, *arguments: object, write_as_second: Callable[[Lease], None]) -> holders.Overtaken:
        return holders.overtake(node.endpoints, write, arguments, write_as_second)

    return run


@pytest.fixture
def open_postgres(postgres_host: str) -> Iterator[Callable[..., Any]]:
    """A function that opens connections to an empty database."""
    psycopg = pytest.importorskip("psycopg")
    connections = []

    def connect(**options: Any) -> Any:
        connections.append(psycopg.connect(host=postgres_host, user=postgres.USER, dbname=postgres.DATABASE, **options))
        return connections[-1]

    with connect(autocommit=True) as connection:
        connection.execute("DROP SCHEMA public CASCADE")
        connection.execute("CREATE SCHEMA public")
    yield connect
    for connection in connections:
        connection.close()
