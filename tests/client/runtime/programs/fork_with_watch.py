"""Reads an inherited watch in a forked child."""

import os
import sys
import threading

import lessor

client = lessor.connect(sys.argv[1], sys.argv[2])
watch, gone = client.watch("x"), client.watch("x")
watch.__enter__(), gone.__enter__()
seen, feed = [], client._connection.feed
reads = threading.Thread(target=lambda: seen.extend(event.kind for event in watch))
reads.start()
ready, go = os.pipe(), os.pipe()
child = os.fork()
if not child:
    del gone
    os.write(ready[1], b"!")
    assert watch.next(timeout=20).kind == "granted", "it continues here by itself"
    assert client._connection.feed is not feed, "it does not use the sockets of the parent"
    client.close()
    assert watch.closed
    os._exit(0)
os.read(ready[0], 1)
lease = client.acquire("x", ttl=60)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
assert len(feed._members) == 2, "the child has left the feed of the parent alone"
assert gone.next(timeout=20).kind == "granted"
lease.release()
while "released" not in seen:
    pass
watch.close()
gone.close()
reads.join()
assert seen == ["granted", "released"]
