"""Uses tooz groups in a forked child and in its parent."""

import os
import signal
import sys

from tooz import coordination

one = coordination.get_coordinator(sys.argv[1], b"one", timeout=600)
one.start(start_heart=True)
one.join_group_create(b"parents")
if not os.fork():  # a child whose only call is stop() must not wait for the heartbeat thread of its parent
    signal.alarm(60)
    one.stop()
    os._exit(0)
assert os.wait()[1] == 0
if not os.fork():
    signal.alarm(60)
    one.join_group_create(b"children")
    one.heartbeat()
    print(one.get_members(b"parents").get(), one.get_members(b"children").get(), one.heart.is_alive(), flush=True)
    one.stop()
    os._exit(0)
print(os.wait()[1], one.get_members(b"parents").get())
one.stop()
