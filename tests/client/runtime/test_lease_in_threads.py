"""The plain methods of an asyncio lease leave the client's state to its engine, whichever thread calls them."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.client import clock
from lessor.client.shared.engine.thread import Engine

from ...support.waiting import until

USES = {
    "progress": lambda lease: lease.progress(),
    "lost": lambda lease: lease.lost,
    "ended": lambda lease: lease.ended,
    "contended": lambda lease: lease.contended,
    "on_change": lambda lease: lease.on_change(lambda *_: None),
    "on_contended": lambda lease: lease.on_contended(lambda _: None),
}


def run(url, body):
    async def main():
        async with lessor.aio.connect(url) as client, client.lock("x", ttl=600, progress_timeout=600) as lease:
            await body(lease)

    asyncio.run(main(), debug=True)


def record_jobs(monkeypatch):
    jobs, submit = [], Engine.submit
    monkeypatch.setattr(Engine, "submit", lambda engine, job: (jobs.append(job), submit(engine, job)))
    return jobs


@pytest.mark.parametrize("use", USES)
def test_the_step_is_left_to_the_engine(namespace_url, monkeypatch, use):
    async def body(lease):
        jobs = record_jobs(monkeypatch)
        await asyncio.to_thread(USES[use], lease)
        assert len(jobs) == 1

    run(namespace_url, body)


def test_progress_from_a_thread_counts(namespace_url):
    async def body(lease):
        before = lease._record.progress_at_ms
        until(lambda: clock.now_ms() > before, "the clock advances", interval=0.001)
        await asyncio.to_thread(lease.progress)
        assert lease._record.progress_at_ms > before

    run(namespace_url, body)


def test_a_tight_loop_leaves_at_most_one_step_per_millisecond(namespace_url, monkeypatch):
    async def body(lease):
        start_ms, jobs = clock.now_ms(), record_jobs(monkeypatch)
        with ThreadPoolExecutor(1) as pool:  # this blocks the event loop
            pool.submit(lambda: [lease.progress() for _ in range(10_000)]).result()
        assert 0 < len(jobs) <= clock.now_ms() - start_ms + 1

    run(namespace_url, body)


def test_a_thread_sees_at_once_what_is_already_known(namespace_url, client):
    async def body(lease):
        client.break_lease(lease.token, "the test")
        await lease.ended.wait()
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(lambda own: own.lost.is_set(), lease).result()

    with pytest.raises(lessor.LeaseLost):
        run(namespace_url, body)
