"""The Django guide's asynchronous payment, as printed, charges a caller that hangs up and retries only once."""

import json
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from ..docs.manual import example
from ..support import waiting
from ..support.sockets import HOST
from ..support.waiting import until
from .recipe import SOON_S, Recipe

pytestmark = pytest.mark.slow

MODELS = """
from django.db import models

class Account(models.Model):
    id = models.IntegerField(primary_key=True)
    balance = models.IntegerField()
"""


class Shop:
    """The guide's files, and a database with one account."""

    def __init__(self, site: Recipe) -> None:
        self.site = site
        site.write("shielding.py", example("# shielding.py\n").text)
        site.write("shop/__init__.py", "")
        site.write("shop/models.py", MODELS)
        site.write("asgi.py", (Path(__file__).parent / "programs/django_payments.py").read_text())
        site.write("waiting.py", Path(waiting.__file__).read_text())
        site.write("notes", "")
        self.query("CREATE TABLE shop_account AS SELECT 1 AS id, 0 AS balance")

    def query(self, statement: str) -> list[tuple[int]]:
        with closing(sqlite3.connect(self.site.folder / "db.sqlite3")) as database:
            return database.execute(statement).fetchall()

    def count(self, event: str) -> int:
        return (self.site.folder / "notes").read_text().split().count(event)

    @contextmanager
    def serve(self, middleware: str = "none") -> Iterator["subprocess.Popen[str]"]:
        self.site.commands.append(f"{sys.executable} -m uvicorn asgi:app --host {HOST} --port 0 --lifespan off")
        server = self.site.start(self.site.commands[-1], {"MIDDLEWARE": middleware})
        prefix = f"running on http://{HOST}:"
        until(lambda: prefix in self.site.read_output(server) or server.poll() is not None, "the server listens")
        assert server.poll() is None, self.site.read_output(server)
        self.port = int(self.site.read_output(server).partition(prefix)[2].split()[0])
        yield server

    def send(self) -> HTTPConnection:
        connection = HTTPConnection(HOST, self.port, timeout=SOON_S)
        connection.request("POST", "/1", '{"amount": 5}', {"Idempotency-Key": "k1"})
        return connection

    def hang_up_during_the_charge(self) -> None:
        with closing(self.send()) as impatient:
            until(lambda: self.count("charging"), "the charge begins")
            impatient.sock.shutdown(socket.SHUT_RDWR)
        until(lambda: self.count("hung-up"), "Django cancels the view")

    def check_paid(self, retry: HTTPConnection, *, charges: int) -> None:
        response = retry.getresponse()
        assert (response.status, json.load(response)) == (201, {"charge": "ch_7"})
        assert (self.count("charging"), self.query("SELECT balance FROM shop_account")) == (charges, [(5,)])


@pytest.fixture
def shop(recipe: Callable[[str], Recipe]) -> Shop:
    return Shop(recipe("shop/async_checkout.py"))


@pytest.mark.parametrize("middleware", ["none", "blocking"])
def test_the_retry_waits_for_the_first_charge(shop: Shop, middleware: str) -> None:
    with shop.serve(middleware) as server:
        shop.hang_up_during_the_charge()
        with closing(shop.send()) as retry:
            until(lambda: len(shop.site.client.leases()) == 2 or shop.count("charging") == 2, "the retry arrives")
            shop.site.write("let-go", "")
            shop.check_paid(retry, charges=1)
        until(lambda: shop.count("finished") == 2, "Django has cleaned up after both requests")
        assert "Traceback" not in shop.site.read_output(server)


def test_a_failure_after_the_caller_has_gone_is_logged_and_can_be_retried(shop: Shop) -> None:
    with shop.serve() as server:
        shop.hang_up_during_the_charge()
        shop.site.write("decline", "")
        shop.site.write("let-go", "")
        until(lambda: "the card was declined" in shop.site.read_output(server), "the failure is logged")
        with closing(shop.send()) as retry:
            shop.check_paid(retry, charges=2)


def test_a_server_that_stops_gracefully_finishes_the_charge(shop: Shop) -> None:
    with shop.serve() as server:
        shop.hang_up_during_the_charge()
        server.terminate()
        until(lambda: "Waiting for background tasks" in shop.site.read_output(server), "the server is stopping")
        shop.site.write("let-go", "")
        server.wait(SOON_S)
    with shop.serve(), closing(shop.send()) as retry:
        shop.check_paid(retry, charges=1)
