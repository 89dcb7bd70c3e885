"""The cache stampede renders its page exactly once in each request, whatever happens to the lock."""

import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

import lessor

from ..docs.manual import example
from ..docs.running import provide_names
from ..frameworks.recipe import SOON_S
from ..support.nodes import running_node
from ..support.waiting import until

pytestmark = pytest.mark.slow

HOUR_S = 3600

ERRORS = [
    lessor.AcquireTimeout("another lock"),
    lessor.Unavailable("another service", indefinite=False),
    lessor.ServiceBusy("another quota"),
    lessor.LeaseLost("another lease"),
    ValueError("a bug"),
]


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[lessor.Client]:
    with provide_names(tmp_path, monkeypatch) as names:
        yield names["client"]


@pytest.fixture
def render(monkeypatch: pytest.MonkeyPatch) -> Mock:
    cache: dict[str, str] = {}
    shop = SimpleNamespace(
        cache=SimpleNamespace(get=cache.get, set=cache.__setitem__), render=Mock(return_value="html")
    )
    monkeypatch.setitem(sys.modules, "shop", shop)
    return shop.render


def load_page(timeout: float) -> Callable[[str], str]:
    """A test that needs the lock waits longer than the recipe, so that a stall cannot make it carry on without it."""
    text = example("# pages.py\n").text
    assert "timeout=10" in text
    names: dict[str, Any] = {}
    exec(text.replace("timeout=10", f"timeout={timeout}"), names)
    return names["page"]


@pytest.mark.parametrize("trouble", ["holder", "quota", "outage"])
def test_a_request_that_gets_no_lock_renders_and_caches(
    trouble: str, client: lessor.Client, render: Mock, caplog: pytest.LogCaptureFixture
) -> None:
    client.acquire("other" if trouble == "quota" else ("page", "home"), ttl=600)
    if trouble == "quota":
        client.create_namespace("default", claims_max=1)
    elif trouble == "outage":
        with running_node() as stopped:
            lessor.configure(stopped.endpoints, request_timeout=0.2)
            lessor.default_client().ping(SOON_S)
    page = load_page(0.1 if trouble == "holder" else HOUR_S)  # only a holder may make a request wait
    assert [page("home"), page("home")] == ["html", "html"]
    assert render.call_count == 1
    assert caplog.text.count("continuing without the lock") == 1


def test_the_others_wait_for_a_slow_render(client: lessor.Client, render: Mock) -> None:
    may_finish = threading.Event()
    render.side_effect = lambda _: may_finish.wait(SOON_S) and "html"
    page = load_page(SOON_S)
    with ThreadPoolExecutor(10) as pool:
        try:
            requests = [pool.submit(page, "home") for _ in range(10)]
            until(lambda: sum(claim.waiting for claim in client.describe(("page", "home"))) == 9, "nine requests wait")
        finally:
            may_finish.set()
    assert [request.result() for request in requests] == ["html"] * 10
    assert render.call_count == 1


@pytest.mark.parametrize("lock", ["free", "taken"])
def test_an_error_in_the_render_causes_no_second_one(lock: str, client: lessor.Client, render: Mock) -> None:
    if lock == "taken":
        client.acquire(("page", "home"), ttl=600)
    page = load_page(0.1 if lock == "taken" else SOON_S)
    for count, error in enumerate(ERRORS, start=1):
        render.side_effect = error
        with pytest.raises(type(error)) as raised:
            page("home")
        assert raised.value is error
        assert render.call_count == count


def test_a_lease_that_is_lost_during_the_render_causes_no_second_one(
    client: lessor.Client, render: Mock, caplog: pytest.LogCaptureFixture
) -> None:
    def lose_the_lease(key: str) -> str:
        [lease] = client.describe(("page", key))
        client.break_lease(lease.token, "test")
        until(lambda: any(str(lease.token) in message for message in caplog.messages), "the holder notices the loss")
        return "html"

    render.side_effect = lose_the_lease
    page = load_page(SOON_S)
    with pytest.raises(lessor.LeaseLost):
        page("home")
    assert page("home") == "html"
    assert render.call_count == 1
