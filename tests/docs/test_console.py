"""Replays the manual's `console` blocks against real nodes, and compares what the commands print.

A new block needs a row in `SCENES`, which names the fixture that sets up its situation, or in `ELSEWHERE`.
"""

import os
import re
import shlex
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, redirect_stderr, redirect_stdout, suppress
from io import StringIO
from pathlib import Path

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.cli.app import main
from lessor.client.ops.doctor import consensus
from lessor.core.diagnostics import capacity
from lessor.core.wire import versions
from lessor.platforms.fd_limits import ensure_fd_limit, estimate_node_fds

from ..cli.commands import run_process, serving
from ..support.project import ROOT
from ..support.sockets import free_endpoints, free_port
from ..support.waiting import until
from .manual import Example, examples

SCENES = {
    "lessor init": "empty_server",
    "$ lessor ls --marks": "marks",
    "$ lessor show --path webhook/": "marks",
    "$ lessor ls\n": "queue",
    "$ lessor show nightly-report": "queue",
    "$ lessor lock daily-report": "new_job",
    "node 3 is not responding": "cluster_without_node_3",
    "$ lessor doctor": "cluster",
    "$ lessor status": "cluster",
    "$ lessor member can-stop": "cluster",
    "--from-data": "stopped_server",
    "$ lessor restore": "backup",
    "$ lessor backup": "server",
    "$ lessor lock": "server",
    "$ lessor namespace": "server",
}
"""The fixture for the blocks that contain a snippet. The first match counts."""

ELSEWHERE = {
    "docs/web.md": "tests/web/test_guide.py",
}
"""The pages whose blocks another test replays."""

IN_CONTAINER = re.compile(r"^(docker exec lessor|docker compose exec -T lessor|kubectl exec lessor-0 --) ")
SET_UP = ("export LESSOR_", "docker compose up")
"""The fixtures stand in for these commands. tests/packaging/ runs them as they are."""

READ_ONLY = ("ls", "show", "status", "doctor")
PROGRESS = re.compile(r"^lessor [\w -]+: waiting\b.*\n", re.MULTILINE)

DURATION = r"(?:[\d.]+(?:ms|[smhd]))+\b"
VARYING = {
    r"^…\n": r"(?:.*\n)+",
    r"…": r".*",
    r"\d{4}-\d\d-\d\d[ T][\d:]{8}": r"[\d-]+[ T][\d:]+",
    r"\d:\d\.\d +1 +\d+ +\d+": r"[\d:.]+ +1 +\d+ +\d+",  # the ballot, the leader and the slots in `lessor status`
    rf"\b{DURATION}": DURATION,
    r"\b\d{16}\b|(?<=--token )\d+|(?<=slot )\d+|[\d,]+(?= bytes)": r"[\d,]+",
    r"\b74[123]1\b": r"\d+",
    r"  +": r" +",
}
"""What may differ from the manual, and the pattern for it. Everything else, including every count, must be the same."""


def is_as_shown(shown: str, printed: str) -> bool:
    alternatives = "|".join(f"({varying})" for varying in VARYING)
    patterns = list(VARYING.values())

    def translate(match: re.Match[str]) -> str:
        return patterns[match.lastindex - 1] if match.lastindex else re.escape(match[0])

    return re.fullmatch(re.sub(f"(?m){alternatives}|.", translate, shown), printed) is not None


def run(command: str) -> str:
    """Return what a command shows in a terminal, without the progress reports that a slow machine adds."""
    program, *arguments = shlex.split(command)
    assert program == "lessor"
    if arguments[0] == "lock":  # it takes over the signals and the children of its process
        return PROGRESS.sub("", run_process(*arguments, stderr=subprocess.STDOUT).out)
    with redirect_stdout(StringIO()) as terminal, redirect_stderr(terminal):
        main(arguments)
    return PROGRESS.sub("", terminal.getvalue())


def replay(command: str, shown: str, *, is_cluster: bool) -> None:
    printed = ""

    def attempt() -> bool:
        nonlocal printed
        if is_cluster:  # node 1 leads in the manual, and a stall can cause an election at any time
            run("lessor leader transfer --to 1")
        printed = run(command)
        return is_as_shown(shown, printed) or command.split()[1] not in READ_ONLY

    with suppress(AssertionError):  # the assertion below shows the output
        until(attempt, "the nodes have settled", interval=0.5)
    assert is_as_shown(shown, printed), f"$ {command}\n{printed}"


def connect(holder: str = "web-1:4107") -> lessor.Client:
    return lessor.connect(os.environ["LESSOR_ENDPOINTS"], holder=holder, request_timeout=60, session_timeout=60)


@pytest.fixture(autouse=True)
def _terminal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Embedded]:
    with lessor.embedded(tmp_path / "data") as node:
        monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
        monkeypatch.setenv("LESSOR_REQUEST_TIMEOUT", "60")
        until(lambda: f"state version {versions.LATEST}" in run("lessor status"), "the node leads")
        yield node


@pytest.fixture
def empty_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    port = free_port()
    monkeypatch.setenv("LESSOR_ENDPOINTS", f"127.0.0.1:{port}")
    with serving("serve", "--data", "data", "--port", str(port), "--join"):
        yield


@pytest.fixture
def stopped_server(server: Embedded) -> None:
    server.stop()


@pytest.fixture
def backup(server: Embedded) -> None:
    run("lessor backup monday.lessor")


@pytest.fixture
def queue(server: Embedded) -> Iterator[None]:
    def wait_in_line(holder: str) -> None:
        with connect(holder) as waiter:
            waiter.acquire("nightly-report").release()

    with ThreadPoolExecutor() as pool, connect() as client, client.lock("nightly-report", ttl=600):
        for holder in ("web-2:3920", "web-3:5211"):
            pool.submit(wait_in_line, holder)
            until(lambda holder=holder: holder in run("lessor show nightly-report"), f"{holder} is in the queue")
        yield


@pytest.fixture
def marks(server: Embedded) -> None:
    with connect() as client:
        client.once(("webhook", "evt_7"), keep="3d")(lambda: None)()
        for _ in range(2):
            client.rate_limit("api", 10, per="1h")(lambda: None)()


@pytest.fixture
def new_job(server: Embedded, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_HOLDER", "web-1:4107")
    until(lambda: -time.time() % 86_400 > 30, "the job's period is not about to end")


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Embedded]]:
    """Three nodes that do not warn about their recent start, or about this machine's disk."""
    monkeypatch.setattr(consensus, "SETTLED_US", 0)
    monkeypatch.setattr(capacity, "JOURNAL_SLOW_US", 10**9)
    monkeypatch.setattr(capacity, "JOURNAL_STUCK_US", 10**9)
    monkeypatch.setattr(capacity, "DISK_LOW_BYTES", 0)
    ensure_fd_limit(4 * estimate_node_fds(3), "three nodes and a client")
    members = free_endpoints(3)
    monkeypatch.setenv("LESSOR_ENDPOINTS", ",".join(members.values()))
    with ExitStack() as stack:
        yield [stack.enter_context(lessor.embedded(tmp_path / str(n), node_id=n, cluster=members)) for n in members]


@pytest.fixture
def cluster_without_node_3(cluster: list[Embedded]) -> None:
    until(lambda: run("lessor member can-stop 3") == "node 3 can be stopped\n", "the cluster has formed")
    cluster[2].stop()


def find_scene(block: Example) -> str | None:
    return next((scene for snippet, scene in SCENES.items() if snippet in block.text), None)


BLOCKS = [block for block in examples("console") if block.page not in ELSEWHERE]
SLOW_SCENES = ("empty_server", "cluster", "cluster_without_node_3")


def test_every_console_block_is_replayed() -> None:
    assert [f"{block.page}:{block.line}" for block in BLOCKS if not find_scene(block)] == []
    assert [test for test in ELSEWHERE.values() if "console" not in (ROOT / test).read_text(encoding="utf-8")] == []


def distinct_sessions() -> Iterator[object]:
    """Yield each block's scene, and its commands with their output. Blocks that amount to the same run only once."""
    sessions = {}
    for block in BLOCKS:
        before, *parts = re.split(r"(?m)^\$ (.*)\n", block.text)
        assert not before, f"{block.page}:{block.line} must start with a command"
        steps = tuple(
            (IN_CONTAINER.sub("", command).replace("/var/lib/lessor", "data"), shown)
            for command, shown in zip(parts[::2], parts[1::2], strict=True)
            if shown or not command.startswith(SET_UP)
        )
        if scene := find_scene(block):
            sessions[scene, steps] = f"{block.page}:{block.line}"
    for (scene, steps), name in sessions.items():
        yield pytest.param(scene, steps, id=name, marks=[pytest.mark.slow] if scene in SLOW_SCENES else [])


@pytest.mark.parametrize(("scene", "steps"), list(distinct_sessions()))
def test_the_commands_print_what_the_manual_shows(
    scene: str, steps: tuple[tuple[str, str], ...], request: pytest.FixtureRequest
) -> None:
    request.getfixturevalue(scene)
    for command, shown in steps:
        replay(command, shown, is_cluster=scene.startswith("cluster"))


def test_times_may_differ_but_counts_and_lines_may_not() -> None:
    shown = "2 waiting for 1.9s\n"
    assert is_as_shown(shown, "2 waiting for 12ms\n")
    assert not is_as_shown(shown, "3 waiting for 1.9s\n")
    assert not is_as_shown(shown, f"{shown}a warning\n")
