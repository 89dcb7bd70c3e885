"""bench/query_flood.py floods a node with every kind of query."""

import subprocess
import sys

import pytest

from lessor.core.wire.traits import QUERIES

from .conftest import Program


def test_every_kind_of_query_is_flooded(program: Program) -> None:
    assert {type(query) for query in program("query_flood").make_queries(100).values()} == set(QUERIES)


@pytest.mark.deep
def test_each_flood_is_reported(program: Program) -> None:
    options = ["--claims", "300", "--seconds", "0.1", "--rate", "100"]
    done = subprocess.run(
        [sys.executable, "-m", "bench.query_flood", *options], capture_output=True, text=True, check=False
    )
    names = [line.partition(":")[0] for line in done.stdout.splitlines()]
    assert names == list(program("query_flood").make_queries(300)), done.stderr
    assert done.returncode == ("LOST" in done.stdout)  # a stalled machine may lose the lease
