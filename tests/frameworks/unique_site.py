"""Runs `programs/unique_tasks.py` as a Celery worker and as senders, with Redis as the broker and the result backend.

Each task takes a *key* as its first argument. Tests with different keys can share a site, and sites can share Redis.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple, Self

import pytest

import lessor

from ..support.children import default_signal_handling
from ..support.patience import python_path
from ..support.project import ROOT
from ..support.sockets import HOST, free_port
from ..support.startup.adjustments import PATIENCE_S
from ..support.waiting import until

PROGRAM = Path(__file__).with_name("programs") / "unique_tasks.py"

WORKERS = "celery.workers"

LONG_TTL_S = 600
"""Longer than any test, so a name that becomes free must have been released."""

SHORT_TTL_S = 5
"""For the tests that wait for a lease to expire."""

UNIQUE_FOR_S = 2
"""Of the task `brief`."""


def new_key() -> str:
    return uuid.uuid4().hex[:12]


@contextmanager
def running_redis(folder: Path) -> Iterator[str]:
    """Yield the URL of a new Redis server."""
    redis = pytest.importorskip("redis")
    if not shutil.which("redis-server"):
        pytest.skip("redis-server is not installed")
    port = free_port()
    url = f"redis://{HOST}:{port}/0"
    command = ["redis-server", "--bind", HOST, "--port", str(port), "--dir", str(folder), "--save", ""]
    launch = [sys.executable, "-m", "bench.compare.launch", *command]

    def responds() -> bool:
        assert server.poll() is None, (folder / "redis.log").read_text()
        with suppress(redis.ConnectionError), redis.Redis.from_url(url) as store:
            return store.ping()
        return False

    with (folder / "redis.log").open("w") as log, subprocess.Popen(launch, cwd=ROOT, stdout=log, stderr=log) as server:
        try:
            until(responds, "Redis responds")
            yield url
        finally:
            server.kill()


class Event(NamedTuple):
    kind: str
    """`began`, `ended`, `postponed`, `queued` for the lock, or `polled` for the end of its own first run."""
    id: str
    retries: int
    pid: int


class Sender:
    """A process that evaluates expressions in the tasks' module. An `AsyncResult` comes back as its ID."""

    def __init__(self, site: "Site") -> None:
        self.site, self.name = site, f"sender-{new_key()}"
        self.process = site.spawn(self.name, PROGRAM, self.name)
        self.warnings: list[str] = []
        self.seconds = 0.0

    def __call__(self, expression: str) -> Any:
        self.begin(expression)
        return self.finish()

    def begin(self, expression: str) -> None:
        self.site.store.rpush(self.name, expression)

    def finish(self) -> Any:
        """Return the value of the expression, and record the adapter's warnings and how long it took."""

        def pop() -> Any:
            assert self.process.poll() is None, self.site.read_logs()
            return self.site.store.blpop(f"{self.name}:responses", timeout=1)

        response = json.loads(until(pop, "the sender responds", timeout=2 * PATIENCE_S)[1])
        assert "error" not in response, response["error"]
        self.warnings, self.seconds = response["warnings"], response["seconds"]
        return response["value"]


class Site:
    """A worker and a sender with a queue of their own.

    Args:
        client: inspects the leases. It must use the same namespace as `endpoints`.
        request_timeout_s: None keeps the adapter's own.
        first_on_path: folders whose packages replace those of the environment.
        worker_bases: the base classes in the workers, if they differ from those in the senders.
        constants: other values for the adapter's constants, by names such as `contention.PAUSE_S`.
    """

    def __init__(
        self,
        folder: Path,
        redis_url: str,
        endpoints: str,
        client: lessor.Client,
        *,
        key: str | Path = "",
        pool: str = "prefork",
        concurrency: int = 3,
        bases: Sequence[str] = ("Unique",),
        ttl_s: float = LONG_TTL_S,
        request_timeout_s: float | None = PATIENCE_S,
        first_on_path: Sequence[Path] = (),
        worker_bases: Sequence[str] = (),
        constants: Mapping[str, float] | None = None,
    ) -> None:
        import redis

        self.folder, self.client, self.queue = folder, client, f"queue-{new_key()}"
        self.store = redis.Redis.from_url(redis_url, decode_responses=True, socket_timeout=PATIENCE_S)
        settings = {"redis": redis_url, "queue": self.queue, "bases": bases, "unique_for_s": UNIQUE_FOR_S}
        settings |= {"ttl_s": ttl_s, "request_timeout_s": request_timeout_s}
        settings |= {"worker_bases": worker_bases or bases, "constants": constants or {}}
        self._path = [*first_on_path, PROGRAM.parent]
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("CELERY_")} | {
            "UNIQUE_TASKS": json.dumps(settings),
            "LESSOR_ENDPOINTS": endpoints,
        }
        if key:
            self._environment["LESSOR_KEY"] = str(key)
        self._worker_options = [f"--pool={pool}", f"--concurrency={concurrency}"]
        self._processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        try:
            self.send = Sender(self)
            self.start_worker()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            self.kill(process)
        self.store.close()
        print(self.read_logs())

    def spawn(self, name: str, *arguments: str | Path, first_on_path: Sequence[Path] = ()) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("w") as log, default_signal_handling():
            process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.folder,
                env=self._environment | {"PYTHONPATH": python_path(*first_on_path, *self._path)},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    def kill(self, process: subprocess.Popen[bytes]) -> None:
        """Kill a process and its children."""
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(PATIENCE_S)

    def start_worker(self, first_on_path: Sequence[Path] = ()) -> None:
        """Start a further worker, which becomes `self.worker`."""

        def is_ready() -> bool:
            assert self.worker.poll() is None, self.read_logs()
            return self.store.srem("ready", self.worker.pid)

        name = f"worker-{new_key()}"
        self.worker_name = f"{name}@site"
        options = [f"--hostname={self.worker_name}", "--loglevel=INFO", "--without-mingle", "--without-gossip"]
        command = ["-m", "celery", "-A", PROGRAM.stem, "worker", *options, *self._worker_options]
        self.worker = self.spawn(name, *command, first_on_path=first_on_path)
        until(is_ready, "the worker is ready")

    @contextmanager
    def paused_worker(self) -> Iterator[None]:
        """Keep what the block sends from starting."""
        self.worker.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.worker.send_signal(signal.SIGCONT)

    @contextmanager
    def closed_gate(self, key: str) -> Iterator[None]:
        """Keep the runs with this key from ending during the block."""
        self.store.delete(f"open:{key}")
        self.store.set(f"gate:{key}", 1)
        try:
            yield
        finally:
            self.store.rpush(f"open:{key}", 1)

    def read_logs(self) -> str:
        return "\n".join(f"--- {path.name}\n{path.read_text()[-8000:]}" for path in sorted(self.folder.glob("*.log")))

    def events(self, key: str, *kinds: str) -> list[Event]:
        """Return the events of these kinds, or by default all."""
        events = [Event(**json.loads(text)) for text in self.store.lrange(f"events:{key}", 0, -1)]
        return [event for event in events if not kinds or event.kind in kinds]

    def runs(self, key: str) -> list[str]:
        """Return the IDs of the runs in their order, after checking that they have ended and that none overlapped."""
        ids = [event.id for event in self.events(key, "began")]
        found = [(event.kind, event.id) for event in self.events(key, "began", "ended")]
        assert found == [(kind, task_id) for task_id in ids for kind in ("began", "ended")]
        return ids

    def wait_for(self, key: str, kind: str, count: int = 1) -> Event:
        """Wait until there are `count` events of a kind, and return the last of those."""
        return until(lambda: self.events(key, kind)[count - 1 :], f"{count} × {kind}")[0]

    def wait_for_receipt(self, task_id: str) -> None:
        until(lambda: self.store.sismember("received", task_id), "the worker receives the task")

    def read_outcome(self, task_id: str) -> dict[str, Any] | None:
        """Return Celery's record of a task that has ended."""
        record = json.loads(self.store.get(f"celery-task-meta-{task_id}") or "{}")
        return record if record.get("status") in ("SUCCESS", "FAILURE", "REVOKED") else None

    def wait_for_result(self, task_id: str, status: str = "SUCCESS") -> Any:
        record = until(lambda: self.read_outcome(task_id), f"the task {task_id} ends")
        assert record["status"] == status, record
        return record["result"]

    def leases(self, *task_ids: str) -> list[lessor.LeaseView]:
        """Return the leases of these tasks, or by default of all."""
        views = [view for view in self.client.leases() if not view.waiting and WORKERS not in view.path]
        return [view for view in views if not task_ids or view.holder in task_ids]

    def wait_for_signature(self, task_id: str, other_than: tuple[str, ...] = ()) -> tuple[str, ...]:
        """Wait until a worker has signed a task's reservation, and return the name that this worker holds."""

        def find() -> list[tuple[str, ...]]:
            paths = [("celery", WORKERS, view.data.decode()) for view in self.leases(task_id) if view.data]
            return [path for path in paths if path != other_than]

        return until(find, "a worker signs the reservation")[0]

    def wait_until_free(self, *task_ids: str) -> None:
        until(lambda: not self.leases(*task_ids), "no lease is left")
