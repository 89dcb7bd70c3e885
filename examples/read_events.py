"""Prints each retained event after a revision exactly once and in order, without lessor's client.

    python read_events.py 0 tcp://h1:7411 tcp://h2:7411 tcp://h3:7411

It requests the events from the leader, and uses the feed only as a signal that there is something new. If the cluster
has a secret, set LESSOR_KEY to an issued key. See docs/internals/reading-events.md.
"""

import itertools
import os
import pathlib
import re
import sys
import time

import cbor2
import zmq
from zmq.utils import z85

PACKET_FORMAT, VERSION, PAGE_SIZE, FEED_PORT_OFFSET = 1, 11, 500, 4
REQUEST, RESPONSE, REDIRECT, ANNOUNCE, EVENTS, READ_EVENTS = 110, 111, 112, 129, 146, 166  # message codes


def open_socket(kind):
    socket: zmq.Socket = zmq.Context.instance().socket(kind)
    if key := os.environ.get("LESSOR_KEY"):
        # Do not print it: it may be a secret. `Path.exists` would put a long one into a traceback.
        if not key.startswith("lessor-key:") and not os.path.exists(key):  # noqa: PTH110
            sys.exit("LESSOR_KEY must be a key from `lessor keys issue`, or a key file. The secret does not work here")
        text = key if key.startswith("lessor-key:") else pathlib.Path(key).read_text()
        secret, service, *_ = (z85.encode(bytes.fromhex(field)) for field in re.findall("[0-9a-f]{64}", text))
        socket.curve_secretkey, socket.curve_publickey = secret, zmq.curve_public(secret)
        socket.curve_serverkey = service
    return socket


def read_events(node, after):
    """Request a page of events from all namespaces. Return the node's answer, or None if it is silent."""
    session, number, namespace, below = 0, 1, "", True
    request = [REQUEST, session, number, 0, [READ_EVENTS, namespace, [], below, after, PAGE_SIZE], 0]
    with open_socket(zmq.DEALER) as service:
        service.linger = 0
        service.connect(node)
        service.send(cbor2.dumps([PACKET_FORMAT, [[ANNOUNCE, VERSION], request]]))
        if not service.poll(timeout=2000):  # milliseconds
            return None
        _, messages = cbor2.loads(service.recv())
        return messages[0]


since, nodes = int(sys.argv[1]), itertools.cycle(sys.argv[2:])  # REVISION tcp://HOST:BASE_PORT ...
node, feed = next(nodes), open_socket(zmq.SUB)
feed.subscribe(b"")
for each in sys.argv[2:]:
    host, port = each.rsplit(":", 1)
    feed.connect(f"{host}:{int(port) + FEED_PORT_OFFSET}")
while True:
    match read_events(node, since):
        case [code, _, _, [result, events, upto, missed_upto, *rest], *_] if (code, result) == (RESPONSE, EVENTS):
            start = rest[0] if rest else 0
        case [code, _, _, leader_endpoint, *_] if code == REDIRECT and leader_endpoint:
            time.sleep(0.1)
            node = leader_endpoint
            continue
        case answer:
            print(node, answer or "is down or rejects the key", file=sys.stderr)
            time.sleep(0.1)
            node = next(nodes)
            continue
    if not start <= since <= upto:  # the cluster was restored or replaced
        print("reset", flush=True)
        since = start
        continue
    if missed_upto > since:
        print("missed", since + 1, "to", missed_upto, flush=True)
    for _, revision, _slot, _clock_ms, kind, _namespace, path, *_ in events:
        print(revision, kind, "/".join(path), flush=True)
    if upto == since and feed.poll(timeout=5000):  # nothing is new, so wait for the feed
        while feed.poll(timeout=0):
            feed.recv_multipart()
    since = upto
