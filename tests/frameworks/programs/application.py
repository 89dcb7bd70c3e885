"""A web application that takes locks."""

import json
import os

import lessor

client = lessor.connect()
masters = client.acquire("master", ttl=600)
async_client = lessor.aio.connect()


def report(lease):
    return json.dumps({"token": lease.token, "holder": lease.holder, "pid": os.getpid(), "masters": masters.held})


@client.lock("outer")
def work():
    with client.lock("inner") as lease:
        return report(lease)


def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [work().encode()]


async def asgi(scope, receive, send):
    if scope["type"] == "http":
        async with async_client.lock("outer") as lease:
            body = report(lease).encode()
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": body})
