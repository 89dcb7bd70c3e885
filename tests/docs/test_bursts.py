"""The README's common jobs and the FastAPI guide finish their work in a burst that follows a killed worker.

Only the killed worker's TTL and the windows of a minute are shortened. A request does not outwait that TTL, so it is
sent again after a timeout or a 503, as its client would.
"""

import ast
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

import lessor

from ..frameworks.recipe import SOON_S, VICTIM_TTL_S, speed_up, with_ttl
from ..support.sockets import HOST
from ..support.waiting import until
from .manual import example
from .running import provide_names, runnable
from .test_streaming import serve

pytestmark = pytest.mark.deep

BURST = 60
"""More than the 40 threads of FastAPI."""

STUBS = """
import types, lessor
account_id = 7
charge = export = print = work
shop = types.SimpleNamespace(call_api=work)
"""
FATAL_WORK = "import signal\ndef work(*args, **kwargs): signal.raise_signal(signal.SIGKILL)"
BODY, HEADERS = '{"amount": 5}', {"Idempotency-Key": "k1", "Content-Type": "application/json"}


@pytest.fixture
def names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """The globals of a healthy worker. `runs` has the time at which each piece of its work was done."""
    runs: list[float] = []
    with provide_names(tmp_path, monkeypatch) as provided:
        provided |= {"runs": runs, "work": lambda *_, **__: runs.append(time.monotonic())}
        exec(STUBS, provided)
        yield provided


def kill_a_worker_in(source: str) -> None:
    program = FATAL_WORK + STUBS + with_ttl(source, VICTIM_TTL_S).replace("timeout=2", f"timeout={SOON_S}")
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=SOON_S, check=False)
    assert done.returncode == -signal.SIGKILL, done.stderr


def burst(call: Callable[[], Any]) -> Counter[Any]:
    with ThreadPoolExecutor(BURST) as pool:
        return Counter(pool.map(lambda _: call(), range(BURST)))


def retried(call: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + 2 * SOON_S
    while time.monotonic() < deadline:
        with suppress(lessor.AcquireTimeout, lessor.Unavailable):
            return call()
    raise AssertionError("the call never got its turn")


def common_job(snippet: str) -> str:
    [job] = [job for job in example("# Take turns. A web").text.split("\n\n\n") if snippet in job]
    return job.replace(": ...", ": work()") + "\n"


@pytest.mark.parametrize("call", ["lessor.lock(", "semaphore("])
def test_every_caller_gets_its_turn(call: str, names: dict[str, Any]) -> None:
    kill_a_worker_in(common_job(call))
    burst(lambda: retried(lambda: exec(common_job(call), dict(names))))
    assert len(names["runs"]) == BURST


def test_one_delivery_handles_the_webhook(names: dict[str, Any]) -> None:
    kill_a_worker_in(common_job("once(") + "handle(1)")
    exec(common_job("once("), names)
    assert burst(lambda: retried(lambda: names["handle"](1))) == {None: 1, lessor.SKIPPED: BURST - 1}


def test_the_job_runs_again_in_a_later_period(names: dict[str, Any]) -> None:
    job = common_job("singleton(").replace('"1m"', '"3s"')
    kill_a_worker_in(job + "while True: report()")
    exec(job, names)
    until(lambda: burst(names["report"])[None], "a call runs the job", interval=0.5)


@pytest.mark.parametrize("page", ["README", "guide"])
def test_every_call_fits_the_rate_limit_in_the_end(page: str, names: dict[str, Any]) -> None:
    job = common_job("rate_limit(") if page == "README" else example("# geocoder.py\n").text.replace("import shop", "")
    job, call = speed_up(job, 60), "geocode('Oslo')" if page == "README" else "geocode()"
    kill_a_worker_in(job + call)
    exec(job, names)
    began = time.monotonic()
    burst(lambda: exec(call, names))
    assert len(names["runs"]) == BURST
    assert all(at - began >= number // 10 for number, at in enumerate(sorted(names["runs"])))


def fastapi_guide() -> str:
    """Return the guide's application without its demonstrations. Each route calls `work` or `print`."""
    source = "\n".join(block.text for block in runnable(example("def lock_export").page))
    for result in ('{"results"', '{"price"', 'f"{user},'):
        source = source.replace(result, f"work() or {result}")
    return "".join(ast.unparse(node) + "\n" for node in ast.parse(source).body if not isinstance(node, ast.With))


def start_fastapi_after_a_kill(names: dict[str, Any], method: str, path: str, wait_s: float = 2) -> Any:
    kill_a_worker_in(
        fastapi_guide() + f"TestClient(api).request({method!r}, {path!r}, content={BODY!r}, headers={HEADERS})"
    )
    exec(fastapi_guide().replace("timeout=2", f"timeout={wait_s}"), names)
    return serve(names["api"])


def request(port: int, method: str, path: str) -> int:
    def send() -> int:
        with closing(HTTPConnection(HOST, port, timeout=SOON_S)) as connection:
            connection.request(method, path, BODY, HEADERS)
            response = connection.getresponse()
            response.read()
        if response.status == 503:
            raise lessor.Unavailable("try again", indefinite=False)
        return response.status

    return retried(send)


@pytest.mark.parametrize(
    ("method", "path", "statuses", "runs"),
    [
        ("GET", "/users/ann/search", {200: 1, 429: BURST - 1}, 1),
        ("POST", "/webhooks/evt_7", {200: BURST}, 1),
        ("POST", "/users/ann/payments", {201: BURST}, 1),
    ],
)
def test_fastapi_answers_every_request(
    method: str, path: str, statuses: dict[int, int], runs: int, names: dict[str, Any]
) -> None:
    with start_fastapi_after_a_kill(names, method, path) as port:
        assert burst(lambda: request(port, method, path)) == statuses
    assert len(names["runs"]) == runs


def test_waiting_dependencies_leave_the_threads_to_the_routes(names: dict[str, Any]) -> None:
    client = names["client"]
    client.create_semaphore("partner-api", 4)
    with start_fastapi_after_a_kill(names, "GET", "/quote", wait_s=SOON_S) as port, ThreadPoolExecutor() as pool:
        with client.lock(lessor.units("partner-api", 4)):
            statuses = pool.submit(burst, lambda: request(port, "GET", "/quote"))
            until(lambda: len(client.describe("partner-api")) == 1 + BURST, "all the requests wait at once")
        assert statuses.result() == {200: BURST}


def test_an_export_can_be_repeated_after_a_kill(names: dict[str, Any]) -> None:
    with start_fastapi_after_a_kill(names, "GET", "/users/ann/export") as port:
        assert names["client"].wait_free(("export", "ann"), timeout=SOON_S)
        statuses = burst(lambda: request(port, "GET", "/users/ann/export"))
    assert statuses.keys() <= {200, 409}
    assert len(names["runs"]) == 3 * statuses[200] > 0
