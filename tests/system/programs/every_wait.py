"""Makes every kind of wait at once, and prints each kind that it gets. Lines on stdin tell it what to do next."""

import asyncio
import json
import sys
from contextlib import suppress

import lessor


class Unfinished(Exception):
    """Leaves the work of `once` to the next waiter."""


async def wait(kind, decorator, release):
    @decorator
    async def hold():
        print(kind, flush=True)
        await release.wait()
        raise Unfinished

    with suppress(Unfinished):
        await hold()


def start_waits(client, ttl, release):
    kinds = {
        "lock": client.lock(("all", "lock"), ttl=ttl),
        "path": client.lock([lessor.write("all", "path", "a"), lessor.read("all", "path", "b")], ttl=ttl),
        "units": client.lock(lessor.units(("all", "units"), 2, 3), ttl=ttl),
        "once": client.once(("all", "once"), keep=600, ttl=ttl, shield=False),
        "permit": client.rate_limit(("all", "permit"), 1, per=600),
        "pool": client.lock_any([("all", "pool", "free"), ("taken", "pool")], ttl=ttl),
        "pair": client.lock_any([("all", "pair", name) for name in "abc"], ttl=ttl, count=2),
    }
    return [asyncio.create_task(wait(kind, decorator, release)) for kind, decorator in kinds.items()]


async def main(ttl, **options):
    async with lessor.aio.connect(**options) as client:
        release = asyncio.Event()
        tasks = start_waits(client, ttl, release)
        while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
            if command == "release":
                release.set()
            elif command == "again":
                tasks += start_waits(client, 600, release)
            elif command == "cancel":
                for task in tasks:
                    task.cancel()


asyncio.run(main(**json.loads(sys.argv[1])))
