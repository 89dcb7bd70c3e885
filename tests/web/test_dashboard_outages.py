"""The dashboard never shows the past as the present, whether the nodes or `lessor web` stop responding."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

import lessor
from lessor.testing import Cluster

from ..support.sockets import HOST, free_port
from ..support.waiting import until
from .browser import Page
from .conftest import WebClient, run_app

pytestmark = pytest.mark.deep


@contextmanager
def paused(cluster: Cluster) -> Iterator[None]:
    nodes = cluster.running
    for node in nodes:
        cluster.pause(node)
    try:
        yield
    finally:
        for node in nodes:
            cluster.resume(node)


def test_hanging_reads_cannot_hide_an_outage(page: Page, monkeypatch: pytest.MonkeyPatch) -> None:
    """No read times out in this test, so only the news of the outage can free a connection."""
    monkeypatch.setenv("LESSOR_REQUEST_TIMEOUT", "600")
    with ThreadPoolExecutor() as executor, Cluster(3, processes=True) as cluster, run_app(cluster.endpoints) as web:
        for name in "abc":
            cluster.client(holder="holder").acquire(name, ttl=600)
            executor.submit(cluster.client(holder="waiter").acquire, name)
        with page.preload("AbortSignal.timeout = () => new AbortController().signal"):
            page.open(f"http://{web.address}/")
            page.wait_for("#why", *["waiter has waited"] * 3)
        page.wait_for("#live", "Live")
        # Hold back the health until the reads of this window, and those of an imaginary second one, are under way.
        page.evaluate("""{
            const original = fetch;
            const gate = new Promise((resolve) => (window.openGate = resolve));
            window.fetch = (url, options) =>
                url === "api/nodes" ? gate.then(() => original(url, options)) : original(url, options);
        }""")
        cluster.kill(1)
        cluster.kill(2)
        page.evaluate("""import("./static/lib/api.js").then(({ request }) => {
            for (let index = 0; index < 12; index++) request(`api/leases?search=${index}`).catch(() => {});
            openGate();
        })""")
        page.wait_for("#outage", "The cluster is unavailable")
        page.wait_for("#live", "Offline")
        assert "healthy" not in page.text("#status")
        cluster.restart(1)
        page.wait_for("#live", "Live")
        page.open("about:blank")
