"""Calls `aio.once` beside other users of `sync_to_async`, in a project that lacks lessor's app."""

import asyncio
import json
import sys
import threading
import uuid

import django
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.conf import settings
from django.db import transaction

import lessor

lessor.configure(sys.argv[1])
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()


@lessor.aio.once(lambda: uuid.uuid4().hex, keep=60, shield=False)
async def handle():
    return "ran"


async def attempt():
    try:
        return await handle()
    except lessor.LockMisused as error:
        return "busy" if "busy" in str(error) else "refused"


async def beside_another_call():
    """That call has a transaction of its own, and ends only after ours."""
    loop, has_begun, may_end = asyncio.get_running_loop(), asyncio.Event(), threading.Event()

    @transaction.atomic
    def occupy():
        loop.call_soon_threadsafe(has_begun.set)
        may_end.wait()

    other = asyncio.create_task(sync_to_async(occupy)())
    await has_begun.wait()
    try:
        return await attempt()
    finally:
        may_end.set()
        await other


async def in_own_transaction():
    await sync_to_async(transaction.set_autocommit)(False)
    return await attempt()


async def as_request(view):
    async with ThreadSensitiveContext():  # as Django's ASGI handler does
        return await view()


outcome = {"under async_to_sync in atomic": transaction.atomic(async_to_sync(attempt))()}
outcome["in a request's transaction"] = asyncio.run(as_request(in_own_transaction))

from lessor.adapters.django import once  # noqa: E402 - the first call must work without this import

once.THREAD_TIMEOUT_S = 3600  # the test fails if this call waits at all
outcome["beside another task's call"] = asyncio.run(beside_another_call())
once.THREAD_TIMEOUT_S = 0.05
outcome["beside its request's call"] = asyncio.run(as_request(beside_another_call))
print(json.dumps(outcome))
