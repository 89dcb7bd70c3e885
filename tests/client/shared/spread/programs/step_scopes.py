"""Runs Django handlers with the guide's scope around each step, while PostgreSQL ends their connections once."""

import asyncio
import contextlib
import logging
import sys
import threading

import django.db
import psycopg
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import close_old_connections

import lessor

scope, endpoints, namespace, host, user, database = sys.argv[1:]
entry = {"ENGINE": "django.db.backends.postgresql", "HOST": host, "USER": user, "NAME": database}
settings.configure(DATABASES={"default": entry})
django.setup()
logging.disable()

results = []


def query():
    """The first step loses its connection. Errors are swallowed, so that no restart of the handler replaces it."""
    try:
        with django.db.connection.cursor() as cursor:
            (pid,) = cursor.execute("SELECT pg_backend_pid()").fetchone()
    except django.db.Error:
        results.append(False)
    else:
        results.append(True)
    if len(results) == 1:
        with psycopg.connect(host=host, user=user, dbname=database) as admin:
            admin.execute("SELECT pg_terminate_backend(%s, 60000)", [pid])


def define(source):
    names = {"contextlib": contextlib, "django": django, "query": query}
    names |= {"sync_to_async": sync_to_async, "close_old_connections": close_old_connections}
    exec(source, names)
    return names["step"]


def run_blocking():
    step, done = define(f"def step():\n {scope}\n  query()"), threading.Event()

    def follow(shard):
        for _ in range(3):
            step()
        done.set()
        shard.sleep()

    with lessor.connect(endpoints, namespace) as client:
        client.spread("feeds", ["news"], follow, settle=0, ttl=3600, until=done)


async def run_in_asyncio():
    step, done = define(f"async def step():\n {scope}\n await sync_to_async(query)()"), asyncio.Event()

    async def follow(shard):
        for _ in range(3):
            await step()
        done.set()
        await shard.sleep()

    async with lessor.aio.connect(endpoints, namespace) as client:
        await client.spread("feeds", ["news"], follow, settle=0, ttl=3600, until=done)


if scope.startswith("with "):
    run_blocking()
else:
    asyncio.run(run_in_asyncio())
print("recovered" if results[-1] else "broken")
