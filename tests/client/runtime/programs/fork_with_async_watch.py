"""Reads an inherited asyncio watch in a forked child."""

import asyncio
import os
import sys

import lessor

client = lessor.aio.connect(sys.argv[1], sys.argv[2])
watch = client.watch("x")


async def read():
    assert (await watch.next(timeout=20)).kind == "granted"


async def in_the_child():
    await read()
    await client.close()


async def in_the_parent():
    await client.acquire("x", ttl=60)
    await read()
    await client.close()


loop = asyncio.new_event_loop()
loop.run_until_complete(watch.__aenter__())
ready, go = os.pipe()
child = os.fork()
if not child:

    async def started():
        os.write(go, b"!")
        await in_the_child()

    asyncio.run(started())
    os._exit(0)
os.read(ready, 1)
loop.run_until_complete(in_the_parent())
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
loop.close()
