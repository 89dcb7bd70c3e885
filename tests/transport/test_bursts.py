"""Reading a burst leaves no message half read."""

import subprocess
import sys

DISCONNECT_AFTER_A_BURST = """
import zmq
from lessor.transport.sockets import receive

with zmq.Context() as context, context.socket(zmq.XPUB) as feed, context.socket(zmq.SUB) as subscriber:
    feed.bind("inproc://feed")
    subscriber.subscribe(b"")
    subscriber.connect("inproc://feed")
    feed.recv()
    for _ in range(3):
        feed.send_multipart([b"topic", b"event"])
    assert receive(subscriber, 2) == [[b"topic", b"event"]] * 2
    subscriber.disconnect("inproc://feed")
    receive(subscriber, 2)
"""


def test_a_subscriber_can_disconnect_after_a_full_burst():
    """ZeroMQ would abort the process."""
    done = subprocess.run([sys.executable, "-c", DISCONNECT_AFTER_A_BURST], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
