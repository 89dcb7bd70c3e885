"""Marks tests as deep, in addition to those that mark themselves; random numbers, and a PostgreSQL server."""

import random
from collections.abc import Iterator, Sequence

import pytest

from .support import postgres
from .support.seeds import derive_seed

DEEP = (
    "tests/bench/",
    "tests/system/",
    "tests/testing/",
    "tests/examples/",
    "tests/adapters/",
    "tests/actors/test_endless_messages.py",
    "tests/actors/test_feed_floods.py",
    "tests/actors/test_hostile_input.py",
    "tests/actors/test_peers.py",
    "tests/cli/test_bench.py",
    "tests/cli/test_demo.py",
    "tests/cli/test_local_cluster.py",
    "tests/cli/test_lock.py",
    "tests/cli/test_main.py",
    "tests/cli/test_serve.py",
    "tests/cli/test_inherited_state.py",
    "tests/cli/test_top.py::test_top_",
    "tests/cli/test_watch.py",
    "tests/client/test_cancel.py",
    "tests/client/test_cleanup.py",
    "tests/client/test_interrupted.py",
    "tests/client/test_keeper.py",
    "tests/client/test_processes.py",
    "tests/client/test_protocol_faults.py",
    "tests/client/test_protocol_network.py",
    "tests/client/test_watches.py",
    "tests/compat/test_real_nodes.py",
    "tests/regressions/test_renewal.py",
    "tests/fencing/",
    "tests/frameworks/",
    "tests/sim/test_exhaustive.py",
    "tests/sim/test_replay.py",
    "tests/sim/test_shells.py",
    "tests/sim/test_world.py::test_a_failing_world_is_shrunk",
    "tests/storage/test_directory.py::test_a_first_opening_killed_at_any_line",
    "tests/storage/test_lease_tables.py::test_churn",
    "tests/web/test_dashboard.py",
)
"""Prefixes of the names of deep tests. They run with `make deep`, so that `make test` stays short."""

WAYS = ("[restarted", "[new leader", "-restarted", "-new leader")
"""The same behaviours with restarts and elections. `make test` runs them without."""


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


def pytest_configure(config: pytest.Config) -> None:
    """Run a test that is given by name, deep or not, so that the command printed for a failure works."""
    given = config.invocation_params.args
    if any("::" in argument for argument in given) and not any(argument.startswith("-m") for argument in given):
        config.option.markexpr = ""


@pytest.hookimpl(tryfirst=True)  # before pytest deselects tests by their marks
def pytest_collection_modifyitems(items: Sequence[pytest.Item]) -> None:
    """Mark the deep tests."""
    for item in items:
        way = item.nodeid.startswith("tests/compat/") and any(word in item.nodeid for word in WAYS)
        if way or item.nodeid.startswith(DEEP):
            item.add_marker(pytest.mark.deep)
