"""Checks that an embedded node leaves the host program's sockets alone."""

import os
import socket
import warnings

import lessor
from lessor.transport.ingress import inspection

warnings.simplefilter("ignore", DeprecationWarning)  # a fork with threads
pair = socket.socketpair()
socket.setdefaulttimeout(30)
with lessor.embedded() as node:
    port = int(node.endpoints.rpartition(":")[2])
    listener = socket.create_server(("127.0.0.2", port))  # the node's port, at another address
    outgoing = socket.create_connection(("127.0.0.2", port))
    own = [*pair, listener, outgoing, listener.accept()[0]]
    for each in own[:-1]:
        each.setblocking(True)
    assert list(inspection.iter_connections([("127.0.0.1", port)])) == []
    if (child := os.fork()) == 0:
        try:
            for each in own:
                each.getsockname()
            os._exit(0)
        finally:
            os._exit(1)
    print(os.waitpid(child, 0)[1], *[os.get_blocking(each.fileno()) for each in own])
for each in own:
    each.close()
