"""No example for requests hangs a site: a page that needs no lock is served after a kill, and during an outage.

The examples run as printed, under four workers. To see how long that page waited, pass `-rP` to pytest.
"""

import ast
import select
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse, IncompleteRead
from pathlib import Path

import pytest

import lessor

from ..cli.commands import serving
from ..docs.manual import Example, example, examples
from ..support.children import read_program
from ..support.sockets import HOST, free_port
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from .recipe import DEFAULT_TTL_S, SOON_S, Recipe
from .sites import HEADERS, fastapi_guide, replace_once, wait_for_port, without_demonstrations

WORKERS = 4
REQUESTS = 8
TIMEOUT_S = 2
OUTAGE_S = 30
"""An outage ends after this long, unless all requests have been answered sooner."""

GUNICORN = f"gunicorn --workers {WORKERS} --bind {HOST}:0"
UVICORN = f"uvicorn --workers {WORKERS} --host {HOST} --port 0 --lifespan off --timeout-worker-healthcheck 60"
SERVERS = {
    "django": f"{GUNICORN} busy_django:wsgi",
    "django-asgi": f"{UVICORN} busy_django:asgi",
    "flask": f"{GUNICORN} busy_flask:app",
    "fastapi": f"{UVICORN} busy_fastapi:api",
}

BODY = '{"id": "evt_7", "account": 1, "amount": 5}'

DJANGO_MODELS = """
from django.db import models

class Account(models.Model):
    balance = models.IntegerField(default=0)
    credits = models.IntegerField(default=0)
    is_authenticated = True
"""
ENGINES = """
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine

blocking_engine = create_engine("sqlite:///bank.sqlite3")
engine = create_async_engine("sqlite+aiosqlite:///bank.sqlite3")
"""
WORK = "from shop import work\nprint = work\n"

DESCRIBED = {"# shop/async_checkout.py\n": "async_checkout.py", "# bank_payments.py\n": "bank_payments.py"}
"""The programs that the manual describes without printing them, by their first lines."""


@dataclass(frozen=True)
class Case:
    server: str
    request: str
    snippet: str
    """Finds the example in the manual, or in `DESCRIBED`."""
    after_a_kill: tuple[int, ...] = (503,)
    """The possible statuses. Where the example never waits for a holder, a 503 is the result of a stall."""
    in_an_outage: int = 503
    timeout_s: int = TIMEOUT_S

    @property
    def block(self) -> Example:
        if name := DESCRIBED.get(self.snippet):
            return Example(name, "", 1, "python", read_program(__file__, name))
        return example(self.snippet)

    def __str__(self) -> str:
        return f"{self.server}:{self.request.split()[1]}"


CASES = [
    Case("django", "POST /deposit", "# shop/accounts.py\n"),
    Case("django", "POST /earn", "# shop/credits.py\n"),
    Case("django", "POST /webhook", "# shop/webhooks.py\n"),
    Case("django", "POST /pay", "# shop/checkout.py\n"),
    Case("django", "POST /cart", "# views.py\n"),
    Case("django-asgi", "POST /pay-async", "# shop/async_checkout.py\n"),
    Case("flask", "POST /carts/1/checkout", "# carts.py\n"),
    Case("flask", "POST /oauth", "# oauth.py\n"),
    Case("flask", "GET /page", "# pages.py\n", (200,), 200, timeout_s=10),
    Case("flask", "POST /partner", "# partner.py\n"),
    Case("flask", "POST /webhook", "print(handle(1), handle(1), handle(2))"),
    Case("flask", "POST /charge", "def charge(key, amount)"),
    Case("fastapi", "GET /users/ann/search", "def limit_searches", (200, 429, 503)),
    Case("fastapi", "POST /webhooks/evt_7", "async def webhook(event_id"),
    Case("fastapi", "POST /users/ann/payments", "class Payment(BaseModel)"),
    Case("fastapi", "PUT /bob/messages/a", "# service.py\n"),
    Case("fastapi", "GET /quote", "def take_unit"),
    Case("fastapi", "GET /users/ann/export", "def lock_export", (409, 503)),
    Case("fastapi", "POST /credit", "# bank.py\n"),
    Case("fastapi", "POST /credit-async", "# bank.py\n"),
    Case("fastapi", "POST /accounts/1/credits?amount=5", "# bank_api.py\n"),
    Case("fastapi", "POST /credit-once", "# bank_payments.py\n"),
]


class Site:
    """A web server with all the examples for its framework, and a node in a process of its own."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        port = free_port()
        endpoint = f"tcp://{HOST}:{port}"
        self.node = stack.enter_context(serving("serve", "--data", str(folder / "data"), "--port", str(port)))
        wait_for_upgrade([endpoint])
        self.client = stack.enter_context(lessor.connect(endpoint))
        self.client.create_semaphore("partner-api", 1)  # so that one dead holder fills it
        self._files = Recipe("shop/accounts.py", folder, endpoint, self.client)
        self._stack = stack
        stack.callback(self._files.end)
        self._write_files()

    def _write_files(self) -> None:
        write = self._files.write
        for block in [*(case.block for case in CASES), example("# models.py\n", "fence_table")]:
            if block.file_name:
                write(block.file_name, block.text)
        for name in ("busy_django.py", "busy_fastapi.py", "busy_flask.py"):
            write(name, read_program(__file__, name))
        write("shop/__init__.py", read_program(__file__, "busy_shop.py"))
        write("shop/models.py", DJANGO_MODELS)
        write("database.py", ENGINES)
        write("workers", "")
        [configuration] = [it for it in examples("python") if it.heading == "Timeouts in web requests"]
        write("configuration.py", "import lessor\n" + configuration.text)
        once_guide = without_demonstrations([example("print(handle(1), handle(1)"), example("def charge(key, amount)")])
        write("once_guide.py", WORK + replace_once(once_guide, "'handled'", "work()"))
        write("service.py", WORK + replace_once(example("# service.py\n").text, "text.upper()", "work()"))
        guide = fastapi_guide()
        for result in ("{'results'", "{'price'", "f'{user},"):
            guide = replace_once(guide, result, f"work() or {result}")
        write("fastapi_guide.py", WORK + guide)

    def serve(self, server: str) -> None:
        if server != "flask":
            setup = self._files.start_unlisted(f"python busy_{server.removesuffix('-asgi')}.py")
            assert setup.wait(SOON_S) == 0, self._files.read_output(setup)
        self._server: subprocess.Popen[str] = self._files.start_unlisted(SERVERS[server])
        self._is_gunicorn = SERVERS[server].startswith(GUNICORN)
        self._port = wait_for_port(self._files, self._server)
        self._wait_for_workers(WORKERS)

    def _wait_for_workers(self, count: int) -> None:
        until(lambda: (self._files.folder / "workers").read_text().count("\n") >= count, "the workers are ready")

    def output(self) -> str:
        return self._files.read_output(self._server)

    def send(self, request: str) -> HTTPConnection:
        connection = self._stack.enter_context(closing(HTTPConnection(HOST, self._port, timeout=SOON_S)))
        method, path = request.split()
        connection.request(method, path, BODY if method == "POST" else None, HEADERS)
        return connection

    def kill_a_worker_in(self, request: str) -> None:
        """Send the request until its work has begun, because a stall can get it refused."""

        def has_died() -> bool:
            with suppress(ConnectionError, IncompleteRead):
                assert receive(self.send(request)).status in (409, 429, 503), self.output()
            return not (self._files.folder / "die").exists()

        self._files.write("die", "")
        until(has_died, "a worker dies in the example's work")
        # Only gunicorn needs all its workers, since each serves one request at a time. If uvicorn pings a worker as it
        # dies, it replaces that worker only after the health check's timeout, by which time the TTL has ended.
        if self._is_gunicorn:
            self._wait_for_workers(WORKERS + 1)

    def burst(self, request: str, seconds: float) -> Counter[int]:
        """Queue a request that needs no lock behind the others. All must be answered in time; count their statuses."""
        began = time.monotonic()
        connections = [self.send(request) for _ in range(REQUESTS)]
        free = self.send("GET /free")
        pending = {connection.sock: connection for connection in [*connections, free]}
        responses, waits = {}, {}
        while pending:
            answered, _, _ = select.select(pending, [], [], max(0, began + seconds - time.monotonic()))
            assert answered, "the requests still wait for the lock" if free in responses else "the site hangs"
            for connection in map(pending.pop, answered):
                responses[connection], waits[connection] = receive(connection), time.monotonic() - began
        free_wait, others = waits.pop(free), " ".join(f"{wait:.1f}" for wait in waits.values())
        print(f"the page without a lock waited for {free_wait:.1f} s, and the others for {others}")
        assert responses.pop(free).status == 200, self.output()
        assert all(int(it.getheader("Retry-After", "0")) > 0 for it in responses.values() if it.status in (429, 503))
        return Counter(response.status for response in responses.values())


def receive(connection: HTTPConnection) -> HTTPResponse:
    """Read the response and hang up, because a worker of gunicorn waits for that before it takes the next request."""
    with closing(connection):
        response = connection.getresponse()
        response.read()
        return response


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.mark.deep
@pytest.mark.parametrize("case", CASES, ids=str)
def test_the_site_is_served_before_a_killed_holders_ttl_has_ended(site: Site, case: Case) -> None:
    site.serve(case.server)
    site.kill_a_worker_in(case.request)
    statuses = site.burst(case.request, DEFAULT_TTL_S)
    assert "expired" not in [event.kind for event in site.client.events(since=0).events]
    assert statuses.keys() <= set(case.after_a_kill), site.output()


@pytest.mark.deep
@pytest.mark.parametrize("fault", ["SIGKILL", "SIGSTOP"])
@pytest.mark.parametrize("case", CASES, ids=str)
def test_the_site_is_served_during_an_outage(site: Site, case: Case, fault: str) -> None:
    site.serve(case.server)
    site.client.close()
    site.node.send_signal(signal.Signals[fault])
    assert site.burst(case.request, OUTAGE_S) == {case.in_an_outage: REQUESTS}, site.output()


@pytest.mark.deep
def test_djangos_middleware_tells_a_refusal_by_a_rate_limit_from_an_outage(site: Site) -> None:
    site.serve("django")
    refusal = until(lambda: (it := receive(site.send("GET /search"))).status == 429 and it, "a refusal")
    assert 5 < int(refusal.getheader("Retry-After")) <= 3600
    site.client.close()
    site.node.kill()
    assert site.burst("GET /search", OUTAGE_S) == {503: REQUESTS}, site.output()


WAITING_CALLS = {"lock", "lock_any", "lock_transaction", "locked_transaction", "once", "rate_limit", "semaphore"}


def list_timeouts(block: Example) -> list[object]:
    """Return the timeout of each call in the example that can wait for a holder, or None if it has none."""
    calls = [node for node in ast.walk(ast.parse(without_demonstrations([block]))) if isinstance(node, ast.Call)]
    waiting = [call for call in calls if ast.unparse(call.func).rpartition(".")[2] in WAITING_CALLS]
    return [next((ast.literal_eval(it.value) for it in call.keywords if it.arg == "timeout"), None) for call in waiting]


def has_view(block: Example) -> bool:
    """Whether the example has a view of Django, or a route of Flask or FastAPI."""
    functions = [it for it in ast.walk(ast.parse(block.text)) if isinstance(it, ast.FunctionDef | ast.AsyncFunctionDef)]
    decorators = [it.func for function in functions for it in function.decorator_list if isinstance(it, ast.Call)]
    is_route = any(getattr(it, "attr", "") in ("get", "post", "put", "patch", "delete", "route") for it in decorators)
    return is_route or any(it.arg == "request" for function in functions for it in function.args.args)


def test_every_view_that_can_wait_is_one_of_the_cases() -> None:
    views = {block for block in examples("python") if has_view(block) and list_timeouts(block)}
    assert views
    assert [f"{it.page}:{it.line}" for it in views - {case.block for case in CASES}] == []


def test_no_case_waits_for_long() -> None:
    assert [str(case) for case in CASES if not set(list_timeouts(case.block)) <= {0, case.timeout_s}] == []
