"""Fixtures for all tests: seeded random numbers and database servers."""

import gc
import random
from collections.abc import Iterator

import pytest

from .support import mariadb, postgres
from .support.seeds import derive_seed


@pytest.fixture
def seed(request: pytest.FixtureRequest) -> int:
    """The seed of a test's random numbers."""
    return derive_seed(request.node.nodeid)


@pytest.fixture
def rng(seed: int) -> random.Random:
    """Random numbers for a test, the same in every run."""
    return random.Random(seed)


@pytest.fixture(scope="session")
def postgres_host() -> Iterator[str]:
    """The socket directory of a PostgreSQL server."""
    folder = postgres.programs()
    if folder is None:
        pytest.skip("no PostgreSQL server is installed")
    with postgres.server(folder) as host:
        yield host


@pytest.fixture(scope="session")
def mariadb_socket() -> Iterator[str]:
    """The socket of a MariaDB server."""
    program = mariadb.program()
    if program is None:
        pytest.skip("no MariaDB server is installed")
    with mariadb.server(program) as socket:
        yield socket


def pytest_collection_finish() -> None:
    """Exempt the collected tests from garbage collection, so that full collections do not scan them."""
    gc.freeze()


def pytest_configure(config: pytest.Config) -> None:
    gc.set_threshold(20_000)  # the simulator and the codec tests allocate a lot, and rarely create cycles
    # Run a test that is given by name, deep or not, so that the command printed for a failure works.
    given = config.invocation_params.args
    if any("::" in argument for argument in given) and not any(argument.startswith("-m") for argument in given):
        config.option.markexpr = ""
