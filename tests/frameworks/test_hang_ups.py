"""The asynchronous payments of the Django and FastAPI guides charge a caller that hangs up and retries only once."""

import json
import select
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import chain
from pathlib import Path

import pytest

from ..support import waiting
from ..support.children import read_program
from ..support.sockets import HOST
from ..support.tiers import mostly_deep
from ..support.waiting import until
from .recipe import SOON_S, Recipe
from .sites import HEADERS, fastapi_guide, replace_once, wait_for_port

pytestmark = pytest.mark.slow

MODELS = """
from django.db import models

class Account(models.Model):
    id = models.IntegerField(primary_key=True)
    balance = models.IntegerField()
"""


class Payments:
    """A server whose provider is slow until a file `let-go` exists, and a caller that pays 5 with one key."""

    def __init__(self, site: Recipe, path: str, receipt: dict[str, object], program: str) -> None:
        self.site, self.path, self.receipt = site, path, receipt
        site.write("asgi.py", read_program(__file__, program))
        site.write("waiting.py", Path(waiting.__file__).read_text())
        site.write("notes", "")

    def count(self, event: str) -> int:
        return (self.site.folder / "notes").read_text().split().count(event)

    @contextmanager
    def serve(self, middleware: str = "none") -> Iterator["subprocess.Popen[str]"]:
        command = f"{sys.executable} -m uvicorn asgi:app --host {HOST} --port 0 --lifespan off"
        server = self.site.start_unlisted(command, {"MIDDLEWARE": middleware})
        self.port = wait_for_port(self.site, server)
        self.sent = 0
        yield server

    def send(self) -> HTTPConnection:
        connection = HTTPConnection(HOST, self.port, timeout=SOON_S)
        connection.request("POST", self.path, '{"amount": 5}', HEADERS)
        self.sent += 1
        return connection

    def send_until(self, condition: Callable[[], object], description: str) -> HTTPConnection:
        """Return a request under way once the condition holds. Like a client, retry after a 503, as in a stall."""
        connection = self.send()

        def holds() -> bool:
            nonlocal connection
            if condition():
                return True
            if select.select([connection.sock], [], [], 0)[0]:
                with closing(connection):
                    assert connection.getresponse().status == 503
                connection = self.send()
            return False

        until(holds, description)
        return connection

    def start_the_charge(self) -> HTTPConnection:
        return self.send_until(lambda: self.count("charging"), "the charge begins")

    def retry_during_the_charge(self) -> HTTPConnection:
        return self.send_until(
            lambda: len(self.site.client.leases()) == 2 or self.count("charging") == 2, "the retry arrives"
        )

    def check_paid(self, retry: HTTPConnection, *, charges: int) -> None:
        retries = chain([retry], iter(self.send, None))

        def get_outcome() -> tuple[int, bytes] | None:
            with closing(next(retries)) as connection:
                response = connection.getresponse()
                return None if response.status == 503 else (response.status, response.read())

        status, body = until(get_outcome, "a response other than 503")
        assert (status, json.loads(body), self.count("charging")) == (201, self.receipt, charges)


class Shop(Payments):
    """The Django guide's files, and a database with one account."""

    def __init__(self, site: Recipe) -> None:
        super().__init__(site, "/1", {"charge": "ch_7"}, "django_payments.py")
        site.write("shop/__init__.py", "")
        site.write("shop/models.py", MODELS)
        self.query("CREATE TABLE shop_account AS SELECT 1 AS id, 0 AS balance")

    def query(self, statement: str) -> list[tuple[int]]:
        with closing(sqlite3.connect(self.site.folder / "db.sqlite3")) as database:
            return database.execute(statement).fetchall()

    def hang_up_during_the_charge(self) -> None:
        with closing(self.start_the_charge()) as impatient:
            before = self.count("hung-up")
            impatient.sock.shutdown(socket.SHUT_RDWR)
        until(lambda: self.count("hung-up") > before, "Django cancels the view")

    def check_paid(self, retry: HTTPConnection, *, charges: int) -> None:
        super().check_paid(retry, charges=charges)
        assert self.query("SELECT balance FROM shop_account") == [(5,)]


@pytest.fixture
def shop(recipe: Callable[[str], Recipe]) -> Shop:
    site = recipe("shop/checkout.py")
    site.write("shop/async_checkout.py", read_program(__file__, "async_checkout.py"))
    return Shop(site)


@pytest.mark.parametrize("middleware", mostly_deep(["none", "blocking"]))
def test_the_retry_waits_for_the_first_charge(shop: Shop, middleware: str) -> None:
    with shop.serve(middleware) as server:
        shop.hang_up_during_the_charge()
        with closing(shop.retry_during_the_charge()) as retry:
            shop.site.write("let-go", "")
            shop.check_paid(retry, charges=1)
        until(lambda: shop.count("finished") == shop.sent, "Django has cleaned up after all requests")
        assert "Traceback" not in shop.site.read_output(server)


@pytest.mark.parametrize(
    "middleware", ["asgi-asyncio", *(pytest.param(it, marks=pytest.mark.deep) for it in ("asgi-anyio", "http-asyncio"))]
)
def test_fastapi_charges_once_behind_a_timeout_middleware(recipe: Callable[[str], Recipe], middleware: str) -> None:
    """An ASGI middleware cancels the route. One that is added with `@app.middleware("http")` only stops waiting."""
    site = recipe("bank_api.py")
    guide = replace_once(fastapi_guide(), "print('charging', payment.amount)", "await call_provider()")
    site.write("fastapi_guide.py", guide)
    payments = Payments(site, "/users/ann/payments", {"payment": 7, "amount": "5"}, "fastapi_payments.py")
    with payments.serve(middleware) as server:
        with closing(payments.start_the_charge()):
            until(lambda: payments.count("timed-out"), "the request's time runs out")
        with closing(payments.retry_during_the_charge()) as retry:
            site.write("let-go", "")
            payments.check_paid(retry, charges=1)
        assert "Traceback" not in site.read_output(server)


def test_a_failure_after_the_caller_has_gone_is_logged_and_can_be_retried(shop: Shop) -> None:
    with shop.serve() as server:
        shop.hang_up_during_the_charge()
        shop.site.write("decline", "")
        shop.site.write("let-go", "")
        until(lambda: "the card was declined" in shop.site.read_output(server), "the failure is logged")
        with closing(shop.send()) as retry:
            shop.check_paid(retry, charges=2)


@pytest.mark.deep
def test_a_server_that_stops_gracefully_finishes_the_charge(shop: Shop) -> None:
    with shop.serve() as server:
        shop.hang_up_during_the_charge()
        server.terminate()
        until(lambda: "Waiting for background tasks" in shop.site.read_output(server), "the server is stopping")
        shop.site.write("let-go", "")
        server.wait(SOON_S)
    with shop.serve(), closing(shop.send()) as retry:
        shop.check_paid(retry, charges=1)
