"""`lessor top`: what it shows of a cluster, once and live on a terminal."""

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
from lessor.cli.commands.top.poller import Observer
from lessor.cli.commands.top.screen import ROWS_MIN, screen
from lessor.testing import Cluster

from ..support.waiting import until
from .commands import NOBODY, Done, Run, lessor_process

rich = pytest.importorskip("rich.console")


@pytest.fixture(autouse=True)
def _patient_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give nodes ample time for their status, even on a slow machine."""
    monkeypatch.setattr(poller, "STATUS_S", 60.0)


def printed(look: poller.Look, width: int, height: int | None = None) -> str:
    console = rich.Console(width=width, highlight=False)
    with console.capture() as captured:
        console.print(screen(look, width, height))
    return captured.get()


def test_top_shows_holders_queues_and_losses(service: str, client: lessor.Client, run: Run) -> None:
    """Text of users is not interpreted as markup."""

    def shown() -> Done | None:
        done = run("top", "--endpoints", service)
        return None if done.code == exit_codes.FAILED else done  # its client waits only 2 s for an answer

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
        done = until(shown, "the service answers in time")
        waiter.close()
        assert all(wait.exception() for wait in waits)
    lines = done.out.splitlines()
    assert done.code == exit_codes.OK
    assert "node 1 leads  2 held  2 waiting" in lines[0]
    assert any(line.startswith("[bold]other: /users/42  [red]web1") for line in lines)
    queue = lines[next(place for place, line in enumerate(lines) if "LONGEST QUEUES" in line) + 1]
    assert queue.split()[:2] == ["busy", "2"]
    assert "broken: [red]maintenance" in lines[-1]


def test_top_reports_a_service_that_does_not_answer(run: Run) -> None:
    done = run("top", "--once", "--endpoints", NOBODY)
    assert done.code == exit_codes.FAILED
    assert done.out.startswith("no node answers")


def test_top_shows_as_many_rows_as_fit_on_the_screen(service: str, client: lessor.Client) -> None:
    leases = [client.acquire(f"job-{number}", ttl=60) for number in range(15)]
    look = Observer(client, [service]).look()
    for width in (80, 160):
        whole = printed(look, width)
        assert whole.count("job-") == 15
        assert len(printed(look, width, 30).splitlines()) < 30
        assert printed(look, width, 1).count("job-") == ROWS_MIN
    for lease in leases:
        lease.release()


def test_top_shows_the_losses_among_the_latest_events(
    service: str, client: lessor.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(poller, "REMEMBERED", 4)
    observer = Observer(client, [service])

    def lose(name: str) -> None:
        client.break_lease(client.acquire(name, ttl=60).token, reason="maintenance")  # two events

    for name in ("one", "two", "three"):
        lose(name)
    assert [event.path[0] for event in observer.look().losses] == ["three", "two"]
    lose("four")
    look = observer.look()
    assert [event.path[0] for event in look.losses] == ["four", "three", "two"]
    assert look.rate is not None
    assert look.rate > 0


# --- live ------------------------------------------------------------------------------------------------------------


class Terminal:
    """`lessor top` on its own terminal."""

    def __init__(self, endpoints: str, where: Path) -> None:
        self.ours, self.theirs = pty.openpty()
        self.before = termios.tcgetattr(self.theirs)
        self.errors = where / "stderr"
        with self.errors.open("w") as errors:
            self.process = lessor_process(
                *("top", "--every", "50ms", "--endpoints", endpoints),
                stdin=self.theirs,
                stdout=self.theirs,
                stderr=errors,
                env=os.environ | {"TERM": "xterm", "LINES": "40"},
            )
        self.text = ""

    def read_until(self, words: str) -> None:
        """Read the output up to these words. The time limit of the test ends this."""
        while words not in self.text:
            self.text += os.read(self.ours, 65_536).decode()
        self.text = self.text.partition(words)[2]


@contextmanager
def top(endpoints: str, where: Path) -> Iterator[Terminal]:
    terminal = Terminal(endpoints, where)
    try:
        yield terminal
        with ThreadPoolExecutor() as threads:  # it can end only if its remaining output is read
            rest = threads.submit(terminal.read_until, "\x1b[?1049l")
            terminal.process.wait(60)
            rest.result()
        assert terminal.errors.read_text() == ""
        assert termios.tcgetattr(terminal.theirs) == terminal.before
    finally:
        terminal.process.kill()
        terminal.process.wait()
        os.close(terminal.ours)
        os.close(terminal.theirs)


@pytest.mark.system
@pytest.mark.parametrize(
    ("end", "code"),
    [
        (lambda terminal: os.write(terminal.ours, b"xq"), exit_codes.OK),
        (lambda terminal: terminal.process.send_signal(signal.SIGINT), 130),
        (lambda terminal: terminal.process.send_signal(signal.SIGTERM), 143),
    ],
    ids=["q", "SIGINT", "SIGTERM"],
)
def test_top_is_updated_until_it_is_ended(
    service: str, client: lessor.Client, tmp_path: Path, end: Callable[[Terminal], object], code: int
) -> None:
    with top(service, tmp_path) as terminal:
        terminal.read_until("nothing is held")
        with client.lock("nightly", ttl=60):
            terminal.read_until("nightly")
        terminal.read_until("nothing is held")
        end(terminal)
    assert terminal.process.returncode in (code, -(code - 128))


@pytest.mark.system
def test_top_continues_after_an_outage(tmp_path: Path) -> None:
    with Cluster(1) as cluster, cluster.client() as client, top(cluster.endpoint_of(1), tmp_path) as terminal:
        client.acquire("nightly", ttl=600, detached=True)
        terminal.read_until("nightly")
        cluster.kill(1)
        terminal.read_until("no node answers")
        terminal.read_until("nightly")
        cluster.restart(1)
        terminal.read_until("node 1 leads")
        os.write(terminal.ours, b"q")
