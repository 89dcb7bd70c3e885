"""Uses everything that runs on one of lessor's threads, and prints each module that such a thread loads."""

import datetime as dt
import logging
import os
import sys
import threading
from contextlib import suppress

import lessor


class Finder:
    def find_spec(self, name, *_):
        is_loading = sys._getframe(2).f_code.co_name == "_find_and_load_unlocked"  # and not only searching
        if is_loading and threading.current_thread() is not threading.main_thread():
            print(threading.current_thread().name, "imports", name, flush=True)


class Handler(logging.Handler):
    def emit(self, record):
        self.format(record)
        if record.exc_info:
            has_logged_traceback.set()


def fail(lease):
    raise ValueError("é" + lease.nam)  # for such a line, a traceback needs further modules


def follow(shard):
    if shard.name == dt.date.min:
        done.set()
    fail(shard)


if sys.argv[1] == "embedded":
    node = lessor.embedded(secure=True, http_port=0)  # it starts while its caller waits
    lessor.configure(node.endpoints, key=node.key)
else:
    node = None
    lessor.configure(sys.argv[1])

sys.meta_path.insert(0, Finder())
has_logged_traceback = threading.Event()
logging.getLogger().addHandler(Handler())
lessor.start_watching()

client = lessor.default_client()
with client.party("party").announce():
    (member,) = client.party("party").members()
    client.break_lease(member.token, "a test")
    lessor.client.shared.spread.shard_list.REFRESH_S = 0.01
    lists, done = [["a"]] * 2 + [[dt.date.min]], threading.Event()
    lessor.spread("feeds", lambda: lists.pop(0), follow, settle=0, until=done)

has_logged_traceback.clear()
lease = client.acquire("job", on_lost=fail)
client.break_lease(lease.token, "a test")
assert has_logged_traceback.wait(60)

election = client.election("election")
with suppress(lessor.recipes.LeadershipChanged), election.stable() as scope, election.campaign(b"me"):
    assert scope.changed.wait(60)
with lessor.lock_any(["a", "b"]), lessor.rate_limit("rate", 5, per=1):
    client.resume(client.acquire("detached", detached=True).ticket()).release()
lessor.once("once", keep=1)(os.getpid)()

if node is not None:
    import http.client

    for page in ("/metrics", "/readyz"):
        connection = http.client.HTTPConnection(node.http_url.removeprefix("http://"))
        connection.request("GET", page)
        connection.getresponse().read()
        connection.close()
