"""Whatever starts nodes or many clients raises the limit on open files, or fails at once and names it."""

import os
import re
import resource
import subprocess
import sys

import pytest

import lessor
from lessor.core import limits
from lessor.platforms.fd_limits import raise_fd_limit

TOO_LOW = 48
CLUSTER = "import lessor\nwith lessor.testing.Cluster({}) as cluster: cluster.client().acquire('x', timeout=60)"
EMBEDDED = "import lessor\nwith lessor.embedded() as node, lessor.connect(node.endpoints) as c: c.acquire('x')"
FIXTURE = ["-m", "pytest", "-q", "-p", "no:cacheprovider"]
ENTRY_POINTS = {
    "threads": ["-c", CLUSTER.format(3)],
    "processes": ["-c", CLUSTER.format("3, processes=True")],
    "lessor_node": [*FIXTURE, "test_app.py::test_node"],
    "lessor_cluster": [*FIXTURE, "test_app.py::test_cluster"],
    "share_node": ["-c", "import lessor, unittest.mock as mock; lessor.testing.share_node(mock.Mock())"],
    "demo": ["-m", "lessor", "demo"],
    "chaos": ["-m", "lessor", "chaos", "--local", "--seconds", "3", "--clients", "2"],
    "bench": ["-m", "lessor", "bench", "--workers", "1", "--seconds", "0.1"],
}
SERVERS = {
    "serve": ["-m", "lessor", "serve", "--node-id", "1", "--cluster", "1=tcp://127.0.0.1:7411", "--data", "data"],
    "demo-web": ["-m", "lessor", "demo", "--web", "--web-port", "0"],
}


@pytest.fixture
def run(tmp_path):
    """Run Python after `ulimit`, and return its exit status and output."""
    (tmp_path / "test_app.py").write_text(
        "def test_node(lessor_node): lessor_node.client().acquire('x')\n"
        "def test_cluster(lessor_cluster): lessor_cluster.client().acquire('x')\n"
    )
    env = dict(os.environ)
    env["TMPDIR"] = str(tmp_path)

    def run(ulimit, arguments):
        command = ["sh", "-c", f'ulimit {ulimit} && exec "$@"', "sh", sys.executable, *arguments]
        result = subprocess.run(
            command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=180, check=False
        )
        return result.returncode, result.stdout + result.stderr

    return run


def mostly_deep(names):
    return [pytest.param(name, marks=pytest.mark.slow if name == "threads" else pytest.mark.deep) for name in names]


@pytest.mark.deep
@pytest.mark.parametrize("name", mostly_deep(ENTRY_POINTS))
def test_a_low_soft_limit_is_raised(run, name):
    status, output = run(f"-Sn {TOO_LOW}", ENTRY_POINTS[name])
    assert status == 0, output


@pytest.mark.parametrize("name", mostly_deep(ENTRY_POINTS | SERVERS))
def test_a_low_hard_limit_is_named(run, name):
    arguments = (ENTRY_POINTS | SERVERS)[name]
    status, output = run(f"-n {TOO_LOW}", arguments)
    assert status != 0
    assert f"its limit is {TOO_LOW}; raise the limit (`ulimit -n`" in output
    assert "lessor" not in arguments or "Traceback" not in output


@pytest.mark.slow
def test_an_embedded_node_names_the_soft_limit_instead_of_raising_it(run):
    status, output = run(f"-Sn {TOO_LOW}", ["-c", EMBEDDED])
    assert status != 0
    assert f"its limit is {TOO_LOW};" in output


@pytest.mark.deep
@pytest.mark.parametrize("arguments", ["1", "3", "5", "3, processes=True", "3, secure=True"])
def test_the_limit_that_the_error_asks_for_is_enough(run, arguments):
    program = ["-c", CLUSTER.format(arguments)]
    (needed,) = re.findall(r"needs at least (\d+)", run(f"-n {TOO_LOW}", program)[1])
    status, output = run(f"-n {needed}", program)
    assert status == 0, output
    assert "descriptors" not in output


@pytest.mark.slow
def test_a_command_under_a_lock_keeps_the_users_limit(run):
    with lessor.embedded() as node:
        arguments = ["-m", "lessor", "lock", "x", "--endpoints", node.endpoints, "--", "sh", "-c", "ulimit -Sn"]
        status, output = run("-Sn 200", arguments)
    assert (status, output.split()[0]) == (0, "200")


@pytest.mark.parametrize("ceiling", [256, 257, 10_240, 61_440, 1_000_000])
def test_the_limit_reaches_a_ceiling_that_the_kernel_does_not_report(monkeypatch, ceiling):
    """As on macOS."""
    current = [256, resource.RLIM_INFINITY]

    def setrlimit(_, values):
        if values[0] > ceiling:
            raise ValueError("current limit exceeds maximum limit")
        current[:] = values

    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(current))
    monkeypatch.setattr(resource, "setrlimit", setrlimit)
    assert raise_fd_limit() == min(ceiling, limits.DESCRIPTORS_MAX)
    assert current[1] == resource.RLIM_INFINITY
