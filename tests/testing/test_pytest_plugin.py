"""The fixtures as users have them: pytest finds them because lessor is installed."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ..docs.manual import example
from ..support.nodes import running_node

pytestmark = pytest.mark.deep


class Project:
    """A directory with the tests of a user."""

    def __init__(self, directory: Path) -> None:
        self.tests = directory / "tests"
        self.temporary = directory / "temporary"
        for made in (self.tests, self.temporary):
            made.mkdir()

    def run(self, source: str, *options: str) -> tuple[dict[str, int], str]:
        """Run a file of tests. Return how many passed, failed and so on, and the output of pytest."""
        (self.tests / "test_it.py").write_text(source, encoding="utf-8")
        unused = ("cacheprovider", "xdist", "hypothesispytest", "schemathesis")  # slow to import
        without = [part for name in unused for part in ("-p", f"no:{name}")]
        command = [sys.executable, "-m", "pytest", "-W", "error", "--strict-markers", *without]
        command += ["-o", "asyncio_default_fixture_loop_scope=function"]
        done = subprocess.run(
            [*command, "--basetemp", str(self.tests.parent / "base"), *options, "test_it.py"],
            cwd=self.tests,
            env={name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
            | {"TMPDIR": str(self.temporary)},
            capture_output=True,
            text=True,
            check=False,
        )
        counts = re.findall(r"(\d+) (passed|failed|errors?)", done.stdout.splitlines()[-1])
        return {name: int(count) for count, name in counts}, done.stdout


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


def test_the_documented_example_passes(project: Project) -> None:
    source = "".join(example("def test_", text, language="python").text for text in ("def refresh()", "TokenGate"))
    counts, output = project.run(source)
    assert counts == {"passed": source.count("def test_")}, output
    assert list(project.temporary.iterdir()) == []


@pytest.mark.slow
def test_the_documented_fixture_keeps_marks_apart_on_a_shared_node(project: Project) -> None:
    with running_node() as node:
        shared = f"import os\nos.environ['LESSOR_ENDPOINTS'] = {node.endpoints!r}\n"
        counts, output = project.run(shared + example("def own_namespace").text)
    assert counts == {"passed": 2}, output


def test_the_default_client_uses_each_tests_cluster_and_loop(project: Project) -> None:
    counts, output = project.run(
        """
import pytest
import lessor

lessor.configure("tcp://127.0.0.1:1", "shop", key="production.key")

@lessor.aio.lock("x", timeout=60)
async def count(cluster):
    return len(cluster.client("shop").describe("x"))

@pytest.mark.asyncio
@pytest.mark.parametrize("run", range(2))
async def test_asyncio(lessor_node, run):
    assert await count(lessor_node) == 1

@pytest.mark.lessor(1, secure=True)
def test_blocking(lessor_cluster):
    with lessor.lock("x", timeout=60):
        assert len(lessor_cluster.client("shop").describe("x")) == 1
"""
    )
    assert counts == {"passed": 3}, output


def test_fixtures_load_nothing_before_their_use_and_leave_nothing(project: Project) -> None:
    counts, output = project.run(
        """
import sys
import pytest

def test_that_uses_none(pytestconfig):
    heavy = {"zmq", "cbor2", "pykka", "sqlite3", "sqlite_utils", "lessor.core.limits", "lessor.testing.cluster"}
    assert not heavy & set(sys.modules)
    marker = "lessor(nodes=3, processes=False, secure=False): "
    assert any(line.startswith(marker) for line in pytestconfig.getini("markers"))

def test_without_the_server(request, monkeypatch):
    monkeypatch.setitem(sys.modules, "pykka", None)
    request.getfixturevalue("lessor_node")

def test_of_one_node(lessor_node):
    assert lessor_node.nodes == [1]

@pytest.mark.lessor(nodes=2)
def test_of_two_nodes_that_fails(lessor_cluster):
    assert lessor_cluster.nodes == [1, 2]
    1 / 0

@pytest.mark.lessor(0)
def test_of_no_nodes(lessor_cluster):
    pass

def test_of_a_node_that_fails(lessor_node, monkeypatch):
    from lessor.actors.acceptor import AcceptorActor
    def fail(*_): raise OSError("the disk is gone")
    monkeypatch.setattr(AcceptorActor, "commit", fail)
    client = lessor_node.client(request_timeout=0.2)
    def ask():
        with pytest.raises(ConnectionError):
            client.try_acquire("job")
    with pytest.raises(Exception, match="node 1 died"):
        lessor_node._launcher.wait_until(ask, "it", 60)
"""
    )
    assert counts == {"passed": 3, "failed": 2, "errors": 2}, output
    assert "ImportError: lessor.testing requires the server extra (" in output
    assert 'pip install ".[testing]"' in output
    assert "ZeroDivisionError" in output
    assert "nodes must be between 1 and 9, got 0" in output
    assert "node 1 died: its acceptor failed: the disk is gone" in output
    assert list(project.temporary.iterdir()) == []


def test_a_database_outlives_fixtures_and_runs(project: Project) -> None:
    source = """
import sqlite3
from contextlib import closing
import pytest
import lessor
from lessor.fencing import SqlGuard

def write_twice():
    guard = SqlGuard.sqlite()
    with closing(sqlite3.connect("kept.db")) as database:
        guard.create_table(database)
        for _ in range(2):
            with lessor.lock("x") as lease, guard.transaction(database, "x", lease.token):
                pass

def test_shared_node():
    write_twice()

def test_node(lessor_node):
    write_twice()

def test_failover(lessor_cluster):
    write_twice()
    lessor_cluster.restart(lessor_cluster.kill_leader())
    write_twice()

@pytest.mark.lessor(nodes=1, processes=True)
def test_crash(lessor_cluster):
    write_twice()
    lessor_cluster.restart(lessor_cluster.kill_leader())
    write_twice()
"""
    conftest = "from lessor.testing.shared_node import share_node as pytest_configure"
    (project.tests / "conftest.py").write_text(conftest, encoding="utf-8")
    for selection, passed in (("test_", 4), ("shared", 1)):
        counts, output = project.run(source, "-k", selection)
        assert counts == {"passed": passed}, output


def test_the_cluster_outlasts_fixtures_that_are_listed_before_it(project: Project) -> None:
    counts, output = project.run(
        """
import pytest
import lessor

@pytest.fixture
def clusters():
    clusters = []
    with lessor.lock("x"):
        yield clusters
        assert clusters[0].running

def test_node(clusters, lessor_node):
    clusters.append(lessor_node)

@pytest.mark.lessor(nodes=1)
def test_cluster(clusters, lessor_cluster):
    clusters.append(lessor_cluster)
"""
    )
    assert counts == {"passed": 2}, output


@pytest.mark.parametrize("is_set", [True, False])
def test_share_node_names_a_service_that_it_has_not_started(project: Project, monkeypatch, is_set) -> None:
    conftest = "from lessor.testing import share_node as pytest_configure"
    (project.tests / "conftest.py").write_text(conftest, encoding="utf-8")
    with running_node() as node:
        monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints if is_set else "")
        counts, output = project.run("def test_it(): pass", "-q")
        assert counts == {"passed": 1}, output
        assert ("LESSOR_ENDPOINTS" in output, node.endpoints in output) == (is_set, is_set)
