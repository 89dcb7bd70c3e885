"""A queued waiter says why it cannot continue when its node is gone and it cannot start another."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.client.runtime import local_node

from ..support.tiers import mostly_deep
from ..support.waiting import until


def wait_blocking(endpoint):
    with lessor.connect(endpoint) as client:
        return client.acquire("job", timeout=240).release()


def wait_in_asyncio(endpoint):
    async def wait():
        async with lessor.aio.connect(endpoint) as client:
            return await (await client.acquire("job", timeout=240)).release()

    return asyncio.run(wait())


@pytest.mark.parametrize("wait", mostly_deep([wait_blocking, wait_in_asyncio]))
@pytest.mark.slow
def test_the_waiter_logs_the_cause_and_the_fix_and_keeps_waiting(wait, directory, endpoint, monkeypatch, caplog):
    with ThreadPoolExecutor(1) as pool:
        with lessor.connect(endpoint) as client:
            token = client.acquire("job", ttl=600, detached=True).token
            waiter = pool.submit(wait, endpoint)
            until(lambda: len(client.describe("job")) == 2, "the waiter is queued")
        try:
            with monkeypatch.context() as patch:
                patch.setattr(local_node, "find_spec", lambda _: None)
                directory.stop()
                until(lambda: "requires the server extra" in caplog.text, "the warning")
        finally:
            with lessor.connect(endpoint) as client:
                client.release(token)
        assert waiter.result()
    assert "pip install" in caplog.text
