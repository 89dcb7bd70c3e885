"""Fixtures for the pages. The tests in a file share one browser and one node, and are skipped without Chromium."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any
from urllib.parse import parse_qs

import pytest

import lessor

from ...support.waiting import until
from ..browser import Page
from ..conftest import WebClient, run_app

START_MS = 1_700_000_000_000
MARKUP = "<script>document.title='taken'</script><img src=x onerror=\"document.title='taken'\">&path=#"


@pytest.fixture(scope="module")
def web(service: str) -> Iterator[WebClient]:
    """The dashboard does not depend on the server's event loop, so one is enough."""
    with run_app(service) as web_client:
        yield web_client


Visit = Callable[..., None]


@pytest.fixture
def visit(page: Page, web: WebClient) -> Visit:
    return lambda path="", width=1_400: page.open(f"http://{web.address}/{path}", width)


Connect = Callable[..., lessor.Client]


@pytest.fixture
def connect(service: str) -> Iterator[Connect]:
    with ExitStack() as clients:
        yield lambda holder, *args: clients.enter_context(lessor.connect(service, *args, holder=holder))


Enqueue = Callable[..., Any]


@pytest.fixture
def enqueue(service: str) -> Iterator[Enqueue]:
    """Start an acquire in the background, and return its future once the claim is queued.

    Request this fixture before `connect`, so that the clients are closed first, which ends their waits.
    """
    with ThreadPoolExecutor() as executor, lessor.connect(service) as observer:

        def count_waiters() -> int:
            return sum(lease.waiting for lease in observer.leases(all_namespaces=True))

        def start(client: lessor.Client, resources: Any) -> Any:
            before = count_waiters()
            future = executor.submit(client.acquire, resources)
            until(lambda: count_waiters() > before, "the claim is queued")
            return future

        yield start


def wait_for_query(page: Page, **expected: object) -> None:
    wanted = {name: [str(value)] for name, value in expected.items()}
    until(lambda: parse_qs((page.evaluate("location.search") or "?")[1:]) == wanted, f"the query is {expected}")


def wait_for_column(page: Page, expected: list[str]) -> None:
    until(lambda: page.texts("#list td:first-child") == expected, f"the list shows {expected}")
