"""Checks that a forked child keeps neither the ports nor the directory of an embedded node."""

import os
import sys

import lessor

node = lessor.embedded(sys.argv[1])
port = int(node.endpoints.rpartition(":")[2])
client = lessor.connect(node.endpoints)
token = client.acquire("x").token
end, ready = os.pipe(), os.pipe()
child = os.fork()
if not child:
    os.close(end[1])
    os.write(ready[1], b"!")
    os.read(end[0], 1)
    os._exit(0)
os.read(ready[0], 1)
client.close()
node.stop()
with lessor.embedded(sys.argv[1], port) as again, lessor.connect(again.endpoints) as client:
    assert os.waitpid(child, os.WNOHANG) == (0, 0), "it is still running"
    print(client.acquire("x").token > token)
os.close(end[1])
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
