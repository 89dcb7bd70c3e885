"""Starts each of the client's threads in a monkey-patched process, and prints every place where one creates a hub.

Arguments: `gevent` or `eventlet`, whether to patch `before` or `after` importing lessor, and a local directory.
"""

import _thread
import os
import sys
import traceback

LIBRARY, WHEN, DIRECTORY = sys.argv[1:]
get_ident = _thread.get_ident  # before it is patched
main_thread = get_ident()
vars(os).pop("eventfd", None)  # wake the engine through a pipe, as on macOS

if WHEN == "after":
    import lessor

    lessor.connect().close()

if LIBRARY == "eventlet":
    import eventlet as green
    from eventlet.hubs.hub import BaseHub as Hub

    green.monkey_patch(thread=False)
else:
    import gevent as green
    from gevent import monkey
    from gevent.hub import Hub

    monkey.patch_all()

import lessor  # noqa: E402 - the order is under test
from lessor.platforms import native  # noqa: E402 - see above
from lessor.transport.security.handshakes import probe_mechanism  # noqa: E402 - see above


def report(hub, *args, create=Hub.__init__, **kwargs):
    if get_ident() != main_thread:
        traceback.print_stack(file=sys.stdout)
    create(hub, *args, **kwargs)


Hub.__init__ = report

with lessor.connect() as client, client.lock("kept", ttl=60, keeper="process"):
    pass
with lessor.connect(f"local:{DIRECTORY}") as client, client.lock("local"):
    pass
port = int(os.environ["LESSOR_ENDPOINTS"].rpartition(":")[2])
native.start_thread(lambda: probe_mechanism("localhost", port), "probe").join()  # as after a failed handshake
while _thread._count():
    green.sleep(0.01)
