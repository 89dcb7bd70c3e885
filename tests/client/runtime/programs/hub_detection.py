"""Checks that the client finds the hub of the library given as the argument, `gevent` or `eventlet`."""

import sys
from importlib import import_module

from lessor.client.runtime import green

library = import_module(sys.argv[1])
assert green._get_scheduler() is None, "importing the library creates no hub"

greenlet = library.spawn(lambda: (green._get_scheduler(), green.spawned_greenlet()))
assert (greenlet.get() if sys.argv[1] == "gevent" else greenlet.wait()) == (library, greenlet)
assert (green._get_scheduler(), green.spawned_greenlet()) == (library, None), "the main greenlet counts as its thread"

in_hub = []
if sys.argv[1] == "gevent":
    library.get_hub().loop.run_callback(lambda: in_hub.append(green._get_scheduler()))
else:
    import_module("eventlet.hubs").get_hub().schedule_call_global(0, lambda: in_hub.append(green._get_scheduler()))
while not in_hub:
    library.sleep(0.001)
assert in_hub == [None], "the hub itself cannot yield"
