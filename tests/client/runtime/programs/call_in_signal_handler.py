"""Uses a client from a signal handler that interrupted it."""

import faulthandler
import signal
import sys

import lessor

faulthandler.dump_traceback_later(80, exit=True)
client = lessor.connect(sys.argv[1], sys.argv[2])
lease = client.acquire("x", ttl=60)
seen = []


def handler(*_):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    if sys.argv[3] == "close":
        client.close()
    else:
        assert lease.release()
        assert client.acquire("y", timeout=60).release()
    seen.append("handled")


signal.signal(signal.SIGTERM, handler)
protocol = client._connection.protocol
dispatch = protocol.dispatch


def interrupted(*arguments, **options):
    signal.raise_signal(signal.SIGTERM)
    return dispatch(*arguments, **options)


protocol.dispatch = interrupted
try:
    client.describe("x")
except lessor.ClientClosed:
    assert sys.argv[3] == "close"
assert seen == ["handled"]
with lessor.connect(sys.argv[1], sys.argv[2]) as observer:
    assert observer.wait_free("x", timeout=20)
