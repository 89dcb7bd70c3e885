"""Blocks an event loop for two TTLs inside a lock. Prints whether it was kept, and what other threads have imported."""

import _thread
import os
import sys
import time

setting, url, ttl = sys.argv[1], sys.argv[2], float(sys.argv[3])
get_ident = _thread.get_ident  # before it is patched
if setting == "gevent":
    from gevent import monkey

    monkey.patch_all()
elif setting.startswith("eventlet"):
    import eventlet

    eventlet.monkey_patch(all=True, thread=setting == "eventlet-threads")

import asyncio  # noqa: E402 - after the patches

import lessor.aio  # noqa: E402


class Finder:
    def find_spec(self, name, *_):
        if get_ident() != main_thread:
            print("a thread imports", name, flush=True)


async def hold():
    try:
        async with lessor.aio.connect(url) as client, client.lock("x", ttl=ttl) as lease:
            end = time.monotonic() + 2 * ttl
            while lease.held and time.monotonic() < end:  # it yields to neither the loop nor a greenlet
                pass
    except lessor.LeaseLost:
        print("lost", flush=True)
    except lessor.LessorError as error:
        print("refused" if "needs native threads" in str(error) else error, flush=True)
    else:
        print("kept", flush=True)


async def hold_in_child():
    async with lessor.aio.connect(url) as client, client.lock("parent", ttl=600):
        if (pid := os.fork()) == 0:
            asyncio.run(hold())
            os._exit(0)
        os.waitpid(pid, 0)


main_thread = get_ident()
sys.meta_path.insert(0, Finder())
if setting == "uvloop":
    import uvloop

    uvloop.run(hold())
else:
    asyncio.run(hold_in_child() if setting == "fork" else hold())
