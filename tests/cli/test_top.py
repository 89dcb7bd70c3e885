"""`lessor top`: one-shot output, and live updates on a terminal."""

import os
import pty
import signal
import termios
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.commands.top import poller
from lessor.cli.commands.top.poller import ClusterPoller
from lessor.cli.commands.top.screen import ROWS_MIN, render_screen
from lessor.testing import Cluster

from ..support.waiting import until
from .commands import DEAD_ENDPOINT, CliResult, Run, lessor_process

rich = pytest.importorskip("rich.console")


@pytest.fixture(autouse=True)
def _long_status_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use a generous status timeout, for slow machines."""
    monkeypatch.setattr(poller, "STATUS_TIMEOUT_S", 60.0)


def render(snapshot: poller.PollResult, width: int, height: int | None = None) -> str:
    console = rich.Console(width=width, highlight=False)
    with console.capture() as captured:
        console.print(render_screen(snapshot, width, height))
    return captured.get()


def test_top_shows_holders_queues_and_losses(service: str, client: lessor.Client, run: Run) -> None:
    """User-supplied text is not interpreted as markup."""

    def try_top() -> CliResult | None:
        result = run("top", "--endpoints", service)
        return None if result.code == exit_codes.FAILED else result  # its client times out after 2 s

    with (
        lessor.connect(service, namespace="[bold]other", holder="[red]web1") as elsewhere,
        elsewhere.lock(("users", "42"), ttl=60),
        client.lock("busy", ttl=60),
        ThreadPoolExecutor() as threads,
        lessor.connect(service) as waiter,
    ):
        waits = [threads.submit(waiter.acquire, "busy") for _ in range(2)]
        until(lambda: len(client.describe("busy")) == 3, "both wait")
        lost = client.acquire("lost", ttl=60)
        client.break_lease(lost.token, reason="[red]maintenance")
        result = until(try_top, "the service responds in time")
        waiter.close()
        assert all(wait.exception() for wait in waits)
    lines = result.out.splitlines()
    assert result.code == exit_codes.OK
    assert "leader: node 1  2 held  2 waiting" in lines[0]
    assert any(line.startswith("[bold]other: /users/42  [red]web1") for line in lines)
    queue = lines[next(index for index, line in enumerate(lines) if "LONGEST QUEUES" in line) + 1]
    assert queue.split()[:2] == ["busy", "2"]
    assert "broken: [red]maintenance" in lines[-1]


def test_top_reports_an_unresponsive_service(run: Run) -> None:
    result = run("top", "--once", "--endpoints", DEAD_ENDPOINT)
    assert result.code == exit_codes.FAILED
    assert result.out.startswith("no node is responding")


@pytest.mark.deep
def test_top_shows_as_many_rows_as_fit_on_the_screen(service: str, client: lessor.Client) -> None:
    leases = [client.acquire(f"job-{number}", ttl=60) for number in range(15)]
    snapshot = ClusterPoller(client, [service]).poll()
    for width in (80, 160):
        output = render(snapshot, width)
        assert output.count("job-") == 15
        assert len(render(snapshot, width, 30).splitlines()) < 30
        assert render(snapshot, width, 1).count("job-") == ROWS_MIN
    for lease in leases:
        lease.release()


@pytest.mark.deep
def test_top_shows_each_loss_once_and_newest_first(
    service: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(poller, "EVENT_WINDOW", 4)
    observer = ClusterPoller(client, [service])

    def lose(name: str) -> None:
        client.break_lease(client.acquire(name, ttl=60).token, reason="maintenance")  # two events

    for name in ("one", "two", "three"):
        lose(name)
    assert [event.path[0] for event in observer.poll().losses] == ["three", "two", "one"]
    lose("four")
    snapshot = observer.poll()
    assert [event.path[0] for event in snapshot.losses] == ["four", "three", "two", "one"]
    assert snapshot.rate is not None
    assert snapshot.rate > 0


def test_top_does_not_claim_that_an_unreachable_service_has_no_leases(run):
    result = run("top", "--once", "--endpoints", DEAD_ENDPOINT)
    assert (result.code, result.out.split().count("unknown")) == (exit_codes.FAILED, 3)


# --- live ------------------------------------------------------------------------------------------------------------


class Terminal:
    """`lessor top` on its own terminal."""

    def __init__(self, endpoints: str, directory: Path) -> None:
        self.master, self.slave = pty.openpty()
        self.original_mode = termios.tcgetattr(self.slave)
        self.errors = directory / "stderr"
        with self.errors.open("w") as errors:
            self.process = lessor_process(
                *("top", "--every", "50ms", "--endpoints", endpoints),
                stdin=self.slave,
                stdout=self.slave,
                stderr=errors,
                env=os.environ | {"TERM": "xterm", "LINES": "40"},
            )
        self.text = ""

    def read_until(self, expected: str) -> None:
        """Consume output up to `expected`. Relies on the test timeout if it never appears."""
        while expected not in self.text:
            self.text += os.read(self.master, 65_536).decode()
        self.text = self.text.partition(expected)[2]


@contextmanager
def top(endpoints: str, directory: Path) -> Iterator[Terminal]:
    terminal = Terminal(endpoints, directory)
    try:
        yield terminal
        with ThreadPoolExecutor() as threads:  # it cannot exit until its remaining output is read
            rest = threads.submit(terminal.read_until, "\x1b[?1049l")
            terminal.process.wait(60)
            rest.result()
        assert terminal.errors.read_text() == ""
        assert termios.tcgetattr(terminal.slave) == terminal.original_mode
    finally:
        terminal.process.kill()
        terminal.process.wait()
        os.close(terminal.master)
        os.close(terminal.slave)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("stop", "code"),
    [
        (lambda terminal: os.write(terminal.master, b"xq"), exit_codes.OK),
        (lambda terminal: terminal.process.send_signal(signal.SIGINT), 130),
        (lambda terminal: terminal.process.send_signal(signal.SIGTERM), 143),
    ],
    ids=["q", "SIGINT", "SIGTERM"],
)
def test_top_refreshes_until_it_is_stopped(
    service: str, client: lessor.Client, tmp_path: Path, stop: Callable[[Terminal], object], code: int
) -> None:
    with top(service, tmp_path) as terminal:
        terminal.read_until("no leases held")
        with client.lock("nightly", ttl=60):
            terminal.read_until("nightly")
        terminal.read_until("no leases held")
        stop(terminal)
    assert terminal.process.returncode in (code, -(code - 128))


@pytest.mark.deep
def test_a_slow_response_prints_nothing_over_the_screen(service, tmp_path, monkeypatch):
    every_request_is_slow = "from lessor.client.shared.engine import progress_log; progress_log.FIRST_WARNING_MS = 1"
    (tmp_path / "sitecustomize.py").write_text(every_request_is_slow)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with top(service, tmp_path) as terminal:
        for _ in range(3):
            terminal.read_until("no leases held")
        os.write(terminal.master, b"q")


@pytest.mark.deep
def test_top_continues_after_an_outage(tmp_path: Path) -> None:
    with Cluster(1) as cluster, cluster.client() as client, top(cluster.endpoint_of(1), tmp_path) as terminal:
        client.acquire("nightly", ttl=600, detached=True)
        terminal.read_until("nightly")
        cluster.kill(1)
        terminal.read_until("no node is responding")
        terminal.read_until("nightly")
        cluster.restart(1)
        terminal.read_until("leader: node 1")
        os.write(terminal.master, b"q")
