"""The programs of the guide to `spread` share their feeds, and hand them over when they are stopped."""

import signal
from collections import Counter

import pytest

from ..support.waiting import until
from .recipe import SOON_S

pytestmark = pytest.mark.slow

SHOP = """
def poll(name): pass
async def fetch(name): pass
"""


def test_a_worker_and_a_server_share_the_feeds_and_release_them_at_sigterm(recipe):
    pytest.importorskip("fastapi")
    site = recipe("worker.py")
    site.write("shop/__init__.py", SHOP)

    def wait_for_loads(*loads):
        def count():
            views = site.client.describe(("feeds", "shards"))
            return sorted(Counter(view.holder for view in views if not view.waiting).values())

        until(lambda: count() == list(loads), f"loads of {loads}")

    worker, server = site.start("python worker.py"), site.start("uvicorn feeds:app")
    wait_for_loads(1, 2)
    worker.terminate()
    assert worker.wait(SOON_S) == 143
    wait_for_loads(3)
    server.terminate()
    assert server.wait(SOON_S) == -signal.SIGTERM
    assert "Application shutdown complete" in site.read_output(server)
    until(lambda: not site.client.leases(), "every lease to end")
    assert "Traceback" not in site.read_output(worker) + site.read_output(server)
