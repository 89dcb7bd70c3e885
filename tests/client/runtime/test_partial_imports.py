"""A module is in `sys.modules` before it has attributes, so a call can meet one that another thread is importing."""

import subprocess
import sys

import pytest

PROGRAM = """
import sqlite3, sys, threading, types
endpoints, api, *modules = sys.argv[1:]
for module in modules:
    assert module not in sys.modules
    sys.modules[module] = types.ModuleType(module)

import lessor
from lessor.fencing.connections import find_sessions
assert find_sessions(sqlite3.connect(":memory:")) == []
lessor.configure(endpoints, namespace=api)

async def main():
    async def work(argument):
        return "done"
    async with lessor.aio.lock("plain"):
        print(await lessor.aio.once(lambda argument: "event", keep=60, shield=True)(work)(1))

if api == "asyncio":
    import asyncio
    asyncio.run(main())
else:
    finished = threading.Event()
    with lessor.lock("plain"), (lock := lessor.default_client().reentrant_lock("nested")), lock:
        lessor.spread("shards", ["a"], lambda shard: finished.set(), until=finished, settle=0.1)
        once = lessor.once(lambda argument: "event", keep=60)(lambda argument: "done")
        print(lessor.singleton("job")(lambda: once(1))())
"""

LIBRARIES = """
anyio billiard.pool billiard.process celery.app.task django.conf django.db eventlet.hubs eventlet.patcher
flask_sqlalchemy.extension gevent._hub_local gevent.monkey greenlet huey.api sqlalchemy.orm
sqlalchemy.orm.session trio.lowlevel
""".split()


@pytest.mark.parametrize(("api", "modules"), [("blocking", [*LIBRARIES, "asyncio"]), ("asyncio", LIBRARIES)])
def test_a_library_that_is_being_imported_counts_as_absent(node, api, modules):
    command = [sys.executable, "-c", PROGRAM, node.endpoints, api, *modules]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert (ended.returncode, ended.stdout, "Traceback" in ended.stderr) == (0, "done\n", False), ended.stderr
