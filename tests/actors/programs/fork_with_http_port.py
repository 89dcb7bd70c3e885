"""Checks that a forked child neither waits for an embedded node nor keeps its HTTP port."""

import asyncio
import os
import socket
import urllib.parse
import warnings

import uvloop

import lessor

with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # programs still set a policy
    asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())
node = lessor.embedded(http_port=0)
node.wait_ready(60)
end, ready = os.pipe(), os.pipe()
child = os.fork()
if not child:
    os.close(end[1])
    try:
        node.wait_ready()
    except lessor.NodeNotReady as error:
        print(node.running, node.ready, str(error).partition("; ")[2], flush=True)
    os.write(ready[1], b"!")
    os.read(end[0], 1)
    os._exit(0)
os.read(ready[0], 1)
node.stop()
socket.create_server(("127.0.0.1", urllib.parse.urlsplit(node.http_url).port)).close()
os.close(end[1])
os.waitpid(child, 0)
