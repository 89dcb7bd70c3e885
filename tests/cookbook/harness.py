"""Runs recipes of the cookbook in three processes each, against a real server with a secret.

Only the durations of a recipe are changed. `speed_up` divides them by `SPEED`, except for `REQUEST_WAIT_S`.
"""

import http.client
import json
import os
import re
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import patch

import lessor
from lessor.transport.ports import ReservedPorts

from ..docs.manual import PAGES
from ..frameworks.recipe import COOKBOOK, SOON_S, speed_up
from ..support.children import read_program
from ..support.nodes import wait_ports_released
from ..support.one_server import commands_of
from ..support.project import ROOT
from ..support.waiting import until
from .promises import Log, Promise

SPEED = 20
MINUTE_S = 60 / SPEED
REQUEST_WAIT_S = 0.75
"""Stands for a request's `timeout`. As in the manual, it is longer than the work, and shorter than the TTL."""
WORKERS = 3
POLL_S = 0.25
HOST = "127.0.0.1"

EXPECTED_ERRORS = {
    "Retry",
    "ServiceBusy",
    "AcquireTimeout",
    "CalledProcessError",
    "LeaseLost",
    "Unavailable",
    "WorkFailed",
}

APPLICATION = {
    "worker.py": read_program(__file__, "worker.py"),
    "shop/__init__.py": (ROOT / "tests/support/shop.py").read_text(encoding="utf-8"),
    "shop/report.py": "import shop\nshop.work()\n",
    "manage.py": "import shop\nshop.work()\n",
    "bin/gunicorn": "#!/bin/sh\nexec python -c 'import shop; shop.note(\"served\")'\n",
    "test_orders.py": "import shop\ndef test_an_import(warehouse):\n    shop.work()\n",
    "test_database.py": "import shop\ndef test_the_url(database_url):\n    shop.current.url = database_url\n",
}


@dataclass(frozen=True)
class Recipe:
    heading: str
    driver: str
    """The function of programs/worker.py that uses the recipe."""
    promises: Sequence[Promise]
    period_s: float = 0.5
    """The time between a worker's calls."""
    threads: int = 1
    edit: tuple[str, str] | None = None
    """A mistake to make in the recipe, as the text to replace and its replacement."""
    shared: bool = True
    """If false, each worker has its own namespace, so that its locks exclude nobody."""
    page: str = COOKBOOK
    files: dict[str, str] = field(default_factory=dict)
    """The text of each file, if the page does not show the recipe as files. Its examples are then ignored."""


class Service:
    """One server, which keeps its data and its port when it is restarted."""

    def __init__(self, folder: Path, port: int, http_port: int) -> None:
        self.folder, self.port, self._http_port = folder, port, http_port
        self._data = folder / "data"
        self._address = ["--port", str(port)]
        excluded = ("PYTEST_", "PYTHONDONTWRITEBYTECODE")  # compiling would take half of each process's time
        self.environment = {name: text for name, text in os.environ.items() if not name.startswith(excluded)}
        self.environment["LESSOR_SECRET"] = secrets.token_hex(32)
        self.start()

    def start(self) -> None:
        options = [
            "--data",
            str(self._data),
            *self._address,
            "--http-port",
            str(self._http_port),
            "--parent",
            str(os.getpid()),
        ]
        with (self.folder / "server.log").open("a") as log:
            command = [sys.executable, "-m", "lessor", "serve", *options]
            self._process = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait(SOON_S)

    def restore(self) -> None:
        """Replace the killed server with a new cluster, made from a backup of all that it had stored."""
        self._address = ["--cluster", f"1=tcp://{HOST}:{self.port}"]
        for arguments in (
            ["backup", "last.lessor", "--from-data", str(self._data)],
            ["restore", "last.lessor", *self._address, "--into", "new", "--longest-lease", str(MINUTE_S / 2)],
        ):
            command = [sys.executable, "-m", "lessor", *arguments]
            subprocess.run(command, cwd=self.folder, env=self.environment, timeout=SOON_S, check=True)
        self._data = self.folder / "new/node1"
        self._address += ["--node-id", "1"]

    def connect(self) -> lessor.Client:
        with patch.dict(os.environ, self.environment):
            return lessor.connect(f"{HOST}:{self.port}")

    def count_losses(self) -> float:
        with closing(http.client.HTTPConnection(HOST, self._http_port, timeout=SOON_S)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        counts = [float(line.split()[-1]) for line in lines if line.startswith("lessor_losses_total")]
        assert counts
        return sum(counts)


class Site:
    """The files and the workers of one recipe."""

    def __init__(self, recipe: Recipe, service: Service, name: str) -> None:
        self.recipe, self._service, self._folder = recipe, service, service.folder / name
        self._workers: list[subprocess.Popen[bytes]] = []
        self.namespace = name
        self._commands: list[str] = []
        shown = dict(recipe.files)
        for block in PAGES[recipe.page].examples:
            if block.heading == recipe.heading and not recipe.files:
                if block.file_name or block.language == "crontab":
                    shown[block.file_name or "crontab"] = block.text
                else:
                    self._commands += commands_of(block).splitlines()
        files = dict(APPLICATION)
        for file_name, original in shown.items():
            text = original.replace(*recipe.edit) if recipe.edit else original
            assert not recipe.edit or text != original, "the mistake no longer fits the recipe"
            text = re.sub(r"\btimeout=(2|10)\b", f"timeout={REQUEST_WAIT_S * SPEED:.0f}", text)
            files[file_name] = speed_up(text, SPEED)
        for file_name, text in files.items():
            (self._folder / file_name).parent.mkdir(parents=True, exist_ok=True)
            (self._folder / file_name).write_text(text, encoding="utf-8")
        (self._folder / "bin/gunicorn").chmod(0o755)
        self.set("notes")

    def _environment(self, worker: int) -> dict[str, str]:
        namespace = self._folder.name if self.recipe.shared else f"{self._folder.name}-{worker}"
        return self._service.environment | {
            "LESSOR_ENDPOINTS": f"lessor://{HOST}:{self._service.port}/{namespace}",
            "PATH": os.pathsep.join([str(self._folder / "bin"), str(Path(sys.executable).parent), os.defpath]),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "SHOP_WORKER": str(worker),
        }

    def _run_commands(self, commands: list[str], worker: int = 0) -> None:
        for command in commands:
            subprocess.run(command, shell=True, env=self._environment(worker), timeout=SOON_S, check=True)

    def _start_worker(self, *arguments: object) -> None:
        number, recipe = len(self._workers), self.recipe
        command = [sys.executable, "worker.py", recipe.driver, recipe.period_s, recipe.threads, *arguments]
        with (self._folder / f"output-{number}").open("w") as output:
            worker = subprocess.Popen(
                list(map(str, command)),
                cwd=self._folder,
                env=self._environment(number),
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                process_group=0,  # Linux shares the CPU by session, so a session for each would starve all other tests
            )
        self._workers.append(worker)

    def start(self) -> None:
        """Run the recipe's first command, if it has any, and start the workers."""
        for number in range(WORKERS):
            if number == 0 or not self.recipe.shared:
                self._run_commands(self._commands[:1], number)
            self._start_worker()

    def deploy(self) -> None:
        """Run the recipe's other commands, and replace the worker that was killed. Its request is sent again."""
        self._run_commands(self._commands[1:])
        with (self._folder / "notes").open("a") as notes:
            notes.write(json.dumps({"what": "deployed", "at": time.monotonic()}) + "\n")
        [killed] = self.log().of("killed")
        self._start_worker(*([killed["key"]] if isinstance(killed["key"], int) else []))

    def set(self, flag: str) -> None:
        (self._folder / flag).touch()

    def clear(self, flag: str) -> None:
        (self._folder / flag).unlink()

    def log(self) -> Log:
        *lines, _unfinished = (self._folder / "notes").read_text().split("\n")
        return Log(json.loads(f"[{','.join(lines)}]"))

    def works(self, since: float) -> bool:
        """Whether new work has succeeded, and every living worker is ready and, if it makes calls, got an answer."""
        log = self.log()

        def workers(kind: str, since: float = 0) -> set[int]:
            return {note["worker"] for note in log.of(kind, since=since)}

        living = set(range(len(self._workers))) - workers("killed")
        served = workers("ready") if self.recipe.driver == "loop" else workers("returned", since)
        return living <= served and any(run.done and run.began > since for run in log.guarded)

    def check(self) -> None:
        log = self.log()
        for promise in self.recipe.promises:
            promise(log)
        errors = {note["error"] for note in log.of("failed")}
        assert errors <= EXPECTED_ERRORS, errors

    @contextmanager
    def explained(self) -> Iterator[None]:
        """Add the recipe's name and its workers' last output to a failure."""
        try:
            yield
        except AssertionError as error:
            error.add_note(f"in {self.recipe.heading!r}; the log is {self._folder / 'notes'}")
            for output in sorted(self._folder.glob("output-*")):
                error.add_note(f"{output.name}: {output.read_text()[-1000:]}")
            raise

    def close(self) -> None:
        while self._workers:
            worker = self._workers.pop()
            with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a group of zombies
                os.killpg(worker.pid, signal.SIGKILL)
            worker.communicate(timeout=SOON_S)


@contextmanager
def running(recipes: Sequence[Recipe], folder: Path) -> Iterator[tuple[Service, list[Site]]]:
    """Start a server, and the workers of each recipe in a namespace of its own."""
    with ExitStack() as stack:
        ports = stack.enter_context(closing(ReservedPorts(2, HOST)))
        service = Service(folder, *ports.bases)
        stack.callback(service.kill)
        until(lambda: "leader" in (folder / "server.log").read_text(), "the server is ready")
        sites = [
            stack.enter_context(closing(Site(recipe, service, f"{recipe.driver}-{number}")))
            for number, recipe in enumerate(recipes)
        ]
        for site in sites:
            site.start()
        yield service, sites


def go_through_failures(recipes: Sequence[Recipe], folder: Path) -> None:
    """Take the recipes through all situations together. After each, they must work again and have kept their word."""
    with running(recipes, folder) as (service, sites):

        def expect(condition: Callable[[Site], object], description: str) -> None:
            for site in sites:
                with site.explained():
                    until(lambda site=site: condition(site), description, interval=POLL_S)
                    site.check()

        def expect_work(situation: str) -> None:
            since = time.monotonic()
            expect(lambda site: site.works(since), f"the recipe works {situation}")

        def let_a_minute_pass() -> None:
            """Make a situation last long enough that every recipe meets it."""
            end = time.monotonic() + MINUTE_S
            until(lambda: time.monotonic() > end, "a minute of the recipes has passed")

        def has_healthy_minute() -> bool:
            """A stall can cost a lease, but a recipe that leaves leases to expire loses one every minute."""
            before = service.count_losses()
            let_a_minute_pass()
            return service.count_losses() == before

        expect_work("at first")
        until(has_healthy_minute, "a minute passes without a loss")

        for site in sites:
            site.set("die")
        expect(lambda site: site.log().of("killed"), "a worker is killed during its work")
        expect_work("after a worker was killed")

        for site in sites:
            site.deploy()
        expect_work("with the replacement")

        for site in sites:
            site.set("raise")
        let_a_minute_pass()
        expect(lambda site: site.log().of("raised"), "the work raises")
        for site in sites:
            site.clear("raise")
        expect_work("after the work raised")

        with service.connect() as admin:
            for site in sites:  # room for one more claim, so that a recipe can meet the limit halfway through
                admin.create_namespace(site.namespace, claims_max=admin.describe_namespace(site.namespace).claims + 1)
            let_a_minute_pass()
            for site in sites:
                admin.alter_namespace(site.namespace, claims_max=1)
            let_a_minute_pass()
            for site in sites:
                admin.alter_namespace(site.namespace, claims_max=0)
        expect_work("after its quota was full")

        service.kill()
        let_a_minute_pass()
        wait_ports_released(f"tcp://{HOST}:{service.port}")
        service.start()
        expect_work("after the outage")

        service.kill()
        service.restore()
        wait_ports_released(f"tcp://{HOST}:{service.port}")
        service.start()
        expect_work("after the restore")
