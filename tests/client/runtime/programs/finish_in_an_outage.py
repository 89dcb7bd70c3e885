"""Ends the work of `once` when a line arrives, and then ends in the way that the first argument names."""

import asyncio
import multiprocessing
import os
import signal
import sys
from concurrent.futures import ProcessPoolExecutor

import lessor

WAY, TTL = sys.argv[1], float(sys.argv[2])


def tell(word):
    os.write(1, f"{word}\n".encode())


def make_work(connection):
    def work():
        tell("working")
        os.read(0, 1)
        connection.request_timeout_ms = 100  # only now, so that a stall cannot fail the claim

    return work


def call(client):
    client.once(WAY, keep=600, ttl=TTL)(make_work(client._connection))()
    tell("returned")


async def call_async(client, *, shield=False):
    async def work():
        await asyncio.to_thread(make_work(client._connection))

    await client.once(WAY, keep=600, ttl=TTL, shield=shield)(work)()
    tell("returned")


def script():
    call(lessor.default_client())


def closed_client():
    with lessor.connect() as client:
        call(client)


def dropped_client():
    call(lessor.connect())


def ended_loop():
    asyncio.run(call_async(lessor.aio.default_client()))


def closed_asyncio_client():
    async def main():
        async with lessor.aio.connect() as client:
            await call_async(client, shield=True)

    asyncio.run(main())


def stopped_loop():
    asyncio.new_event_loop().run_until_complete(call_async(lessor.aio.default_client()))


def forked_worker():
    (worker := multiprocessing.get_context("fork").Process(target=script)).start()
    worker.join()


def spawned_worker():
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        pool.submit(ended_loop).result()


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)
    globals()[WAY]()
