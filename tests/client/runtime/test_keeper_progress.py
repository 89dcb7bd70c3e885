"""Progress reports reach the keeper process."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.client.runtime.keeper import RENEW_UNTIL

from ...support.waiting import until


@pytest.mark.slow
def test_progress_extends_the_time_for_which_the_keeper_renews(client: lessor.Client) -> None:
    with client.acquire("x", ttl=600, keeper="process", progress_timeout=600) as lease:
        shared = lease._keeper._shared
        before = shared[RENEW_UNTIL]

        def is_extended() -> bool:
            lease.progress()
            return shared[RENEW_UNTIL] > before

        until(is_extended, "the keeper may renew for longer")


@pytest.mark.slow
def test_progress_from_a_thread_reaches_the_keeper_while_the_event_loop_is_blocked(namespace_url: str) -> None:
    async def main() -> None:
        async with (
            lessor.aio.connect(namespace_url) as client,
            client.lock("x", ttl=600, keeper="process", progress_timeout=600) as lease,
        ):
            shared = lease._keeper._shared
            before = shared[RENEW_UNTIL]
            with ThreadPoolExecutor(1) as pool:
                until(lambda: pool.submit(lease.progress).result() or shared[RENEW_UNTIL] > before, "it is extended")

    asyncio.run(main())
