"""The FastAPI guide's application behind a timeout middleware, whose time runs out during the first charge.

The provider is slow until a file `let-go` exists.
"""

import asyncio
import os
from pathlib import Path

import anyio
import fastapi_guide
from fastapi import Response
from waiting import until

expirations = []
"""For each request, a function that makes its time run out."""


def note(event):
    with Path("notes").open("a") as file:
        print(event, file=file)


async def charge():
    note("charging")
    if Path("notes").read_text().split() == ["charging"]:
        expirations[-1]()
        asyncio.get_running_loop().call_soon(note, "timed-out")
    await asyncio.to_thread(until, Path("let-go").exists, "the test lets the charge end")


async def with_asyncio(call):
    async with asyncio.timeout(None) as timeout:
        expirations.append(lambda: timeout.reschedule(0))
        return await call


async def with_anyio(call):
    """Unlike asyncio, a cancel scope cancels the request again at each of its awaits."""
    with anyio.fail_after(None) as scope:
        expirations.append(lambda: setattr(scope, "deadline", 0))
        return await call


def asgi_middleware(app):
    async def handle(scope, receive, send):
        try:
            await limit(app(scope, receive, send))
        except TimeoutError:
            await Response(status_code=504)(scope, receive, send)

    return handle


async def http_middleware(request, call_next):
    try:
        return await limit(call_next(request))
    except TimeoutError:
        return Response(status_code=504)


kind, library = os.environ["MIDDLEWARE"].split("-")
limit = {"asyncio": with_asyncio, "anyio": with_anyio}[library]
fastapi_guide.call_provider = charge
app = fastapi_guide.api
if kind == "asgi":
    app.add_middleware(asgi_middleware)
else:
    app.middleware("http")(http_middleware)
