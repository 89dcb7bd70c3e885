"""Runs a documented recipe verbatim: extracts the page's files to a directory and runs its commands."""

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import lessor

from ..docs.manual import example
from ..support.children import default_signal_handling
from ..support.patience import python_path
from ..support.processes import has_process_exited
from ..support.project import ROOT
from ..support.waiting import until

STUB_APP = ROOT / "tests/support/orders.py"
COOKBOOK = "docs/guides/cookbook.md"
SOON_S = 60.0
DEFAULT_TTL_S = 30
VICTIM_TTL_S = 5
"""For a worker that a test kills. Its survivors run the example as printed, with time to spare for a stall."""

_TAKES_A_LEASE = re.compile(
    r"(\b(?:lock|try_lock|lock_any|once|semaphore|singleton|lock(?:ed)?_transaction)\((?:[^()]|\([^()]*\))+?),?\s*\)"
)


def with_ttl(text: str, seconds: int) -> str:
    """Give a TTL to each lock in an example that leaves it to the default."""
    text = re.sub(r"(lessor lock \S+) (?!.*--ttl)", rf"\1 --ttl {seconds}s ", text)
    return _TAKES_A_LEASE.sub(lambda call: call[0] if "ttl=" in call[0] else f"{call[1]}, ttl={seconds})", text)


def speed_up(text: str, factor: int) -> str:
    """Divide every duration in an example by `factor`, including the period of a job that runs every minute."""
    text = with_ttl(text, DEFAULT_TTL_S)
    duration = r"(\b(?:ttl|timeout|countdown|default_retry_delay)=|per=\"(?=\d+s)|--ttl |sleep\()(\d+)"
    text = re.sub(duration, lambda match: f"{match[1]}{int(match[2]) / factor:g}", text)
    text = re.sub(r"\b1m\b", f"{60 // factor}s", text)
    return text.replace('minute="*"', f'second="*/{60 // factor}"')


def _shorten_ttl(text: str) -> str:
    """Tests wait for leases to expire, so give them five seconds."""
    return re.sub(r"(\bttl=|--ttl, )\d+", r"\g<1>5", text)


class Note(NamedTuple):
    """A record logged by the stub application when work starts or ends, with its token and process ID."""

    what: str
    token: str
    pid: int


class Recipe:
    """The files extracted from a page and the processes started from them."""

    def __init__(self, file_name: str, folder: Path, endpoints: str, client: lessor.Client) -> None:
        """Write the files of the page that defines `file_name`, plus a stub module for the application code.

        From the cookbook, take only that recipe, and shorten its TTL to five seconds.
        """
        self.folder = folder
        self.client = client
        self.commands: list[str] = []
        self._processes: list[subprocess.Popen[str]] = []
        excluded = (
            "PYTEST_",
            "PYTHONDONTWRITEBYTECODE",
        )  # without cached bytecode, compiling takes half of each process's time
        self._environment = {name: text for name, text in os.environ.items() if not name.startswith(excluded)}
        self._environment |= {"LESSOR_ENDPOINTS": endpoints, "PYTHONPATH": python_path(folder), "PYTHONUNBUFFERED": "1"}
        self._environment["UVICORN_PORT"] = "0"  # any free port
        self._environment["PYTEST_ADDOPTS"] = "-p no:hypothesispytest -p no:schemathesis"  # slow to import
        self._environment["PYTEST_DEBUG_TEMPROOT"] = os.environ["PYTEST_DEBUG_TEMPROOT"]
        self._environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        named = example(f"# {file_name}\n")
        in_cookbook = named.page == COOKBOOK
        for block in named.section() if in_cookbook else named.siblings():
            if block.language in ("", "sh"):
                variables = dict(re.findall(r"^export (\w+)=(.*)$", block.text, re.MULTILINE))
                self._environment = variables | self._environment
                self.commands += [line for line in block.text.splitlines() if not line.startswith("export ")]
            elif block.file_name:
                self.write(block.file_name, speed_up(block.text, 6) if in_cookbook else _shorten_ttl(block.text))
        self.write("shop/__init__.py", "from .orders import follow_orders, import_orders\n")
        self.write("shop/orders.py", STUB_APP.read_text(encoding="utf-8"))

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text, encoding="utf-8")

    def start(self, command: str, variables: Mapping[str, str] | None = None) -> "subprocess.Popen[str]":
        """Run a command of the page, in its own process group."""
        assert command in self.commands, self.commands
        return self.start_unlisted(command, variables)

    def start_unlisted(self, command: str, variables: Mapping[str, str] | None = None) -> "subprocess.Popen[str]":
        """Run a command that the page leaves to its reader, in its own process group."""
        log = (self.folder / f"log-{len(self._processes)}").open("w+")
        with default_signal_handling():
            process = subprocess.Popen(
                shlex.split(command),
                cwd=self.folder,
                env=self._environment | (variables or {}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                text=True,
                start_new_session=True,
            )
        log.close()
        self._processes.append(process)
        return process

    def read_output(self, process: "subprocess.Popen[str]") -> str:
        """Return the output of a process so far."""
        return (self.folder / f"log-{self._processes.index(process)}").read_text()

    def notes(self, what: str = "") -> list[Note]:
        """Return the lines written by the user's code, all or of one kind."""
        path = self.folder / "shop/notes"
        lines = path.read_text().splitlines() if path.exists() else []
        return [Note(kind, token, int(pid)) for kind, token, pid in map(str.split, lines) if what in ("", kind)]

    def wait_for_start(self, count: int) -> Note:
        """Wait until work has started `count` times, and return the latest start record."""
        try:
            return until(lambda: (notes := self.notes("began"))[count - 1 :] and notes[-1], f"work {count} begins")
        except AssertionError as error:
            raise AssertionError("\n".join([str(error), *map(self.read_output, self._processes)])) from None

    def end_reasons(self) -> list[str]:
        """Return the end reason of each lease that guarded work. Other leases only mark a job as started."""
        events = [e for e in self.client.events(since=0).events if e.kind in ("released", "expired", "broken")]
        return [event.kind for event in events if not event.path[-1].endswith(".started")]

    def find_process(self, note: Note) -> "subprocess.Popen[str]":
        """Return the process that did this work, directly or through a child."""
        group = os.getpgid(note.pid)
        return next(process for process in self._processes if process.pid == group)

    def finish_work(self) -> None:
        """Allow all running work to finish."""
        (self.folder / "shop/let-go").touch()

    def end(self) -> None:
        """Kill all remaining processes."""
        for process in self._processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(SOON_S)


def check_turns(recipe: Recipe, command: str, stopped: int, *, queued: bool = True) -> "subprocess.Popen[str]":
    """Start a command three times. SIGTERM ends the first process, with exit code `stopped`; the second one is killed.

    Return the third, which is then active. With `queued`, standby processes queue for the lock instead of retrying.
    """
    first = recipe.start(command)
    work = recipe.wait_for_start(1)
    for _ in range(2):
        recipe.start(command)
    if queued:
        until(lambda: len(recipe.client.leases()) == 3, "the others wait for their turn")
    first.send_signal(signal.SIGTERM)
    second = recipe.find_process(recipe.wait_for_start(2))
    assert recipe.end_reasons() == ["released"], "the lock is handed over at once"
    assert recipe.notes("ended") or has_process_exited(work.pid), "two have worked at the same time"
    assert first.wait(SOON_S) == stopped
    os.killpg(second.pid, signal.SIGKILL)
    third = recipe.find_process(recipe.wait_for_start(3))
    assert recipe.end_reasons() == ["released", "expired"]
    return third


def start_django_project(site: Recipe) -> None:
    """In the test process, `startproject` would configure Django without lessor's app, for all later tests."""
    command = [sys.executable, "-m", "django", "startproject", "site_of_the_shop", str(site.folder)]
    subprocess.run(command, check=True, timeout=SOON_S)
