"""Uses what runs on lessor's threads, and prints each module that such a thread imports.

The arguments are the endpoints or "embedded", the API, and the scenes to play. A scene can hide the imports of later
ones, so those that load the least come first. Each is a coroutine, which never suspends with the blocking API.
"""

import logging
import socket
import sys
import threading
from contextlib import AsyncExitStack, suppress

import lessor

endpoints, api_name, *scenes = sys.argv[1:]
is_blocking = api_name == "blocking"
has_logged_traceback, has_node_failed = threading.Event(), threading.Event()


def audit(event, arguments):
    if event == "import" and threading.get_ident() != threading.main_thread().ident:
        frames, frame = [], sys._getframe()
        while frame := frame.f_back:
            frames.append(f"{frame.f_globals['__name__']}:{frame.f_lineno}")
        if not any("importlib" in each for each in frames[6:]):  # the outermost import is the one to fix
            print(arguments[0], "is imported in", *frames, flush=True)


class Handler(logging.Handler):
    def emit(self, record):
        self.format(record)
        if record.exc_info:
            has_logged_traceback.set()


def fail(*arguments):
    raise ValueError("é" + arguments.cuont)  # for such a line, a traceback needs further modules


async def call(result):
    return result if is_blocking else await result


async def enter(manager):
    return stack.enter_context(manager) if is_blocking else await stack.enter_async_context(manager)


async def wait(event):
    assert await call(event.wait(60) if is_blocking else asyncio.to_thread(event.wait, 60))


async def connect(**options):
    return await enter(api.connect(endpoints, key=node and node.key, **options))


async def plain():
    client, other = await connect(), await connect()
    lease = await call(client.acquire("plain", ttl=60))
    with suppress(lessor.AcquireTimeout):
        await call(other.acquire("plain", timeout=0.01))
    await call(lease.renew())
    await call(client.session_ticket())
    await call(other.describe("plain"))
    await call(other.break_lease(lease.token, "a test"))
    await call(lease.lost.wait())
    with suppress(lessor.LessorError):
        await call(client.delete_semaphore("absent"))


async def outage():
    closed = stack.enter_context(socket.socket())
    closed.bind(("127.0.0.1", 0))
    with suppress(lessor.Unavailable):
        client = await enter(api.connect(f"tcp://localhost:{closed.getsockname()[1]}", request_timeout=0.1))
        await call(client.try_acquire("outage"))


async def unusable_directory():
    with suppress(lessor.LessorError):
        client = await enter(api.connect(f"local:{__file__}/locks", request_timeout=0.1))
        await call(client.try_acquire("unusable"))


async def failed_engine():
    client = await connect()
    await call(client.leases())
    client._connection.protocol.receive = fail
    with suppress(lessor.Unavailable):
        await call(client.leases())
    await wait(has_logged_traceback)


async def feed():
    client = await connect()
    watch = await enter(client.watch("feed"))
    await call(watch.next(timeout=0))
    await call(client.acquire("feed"))
    assert await call(watch.next(timeout=60))


async def keeper():
    client = await connect()
    lease = await call(client.acquire("keeper", keeper="process"))
    await call(lease.release())
    lease = await call(client.acquire("keeper", keeper="process"))
    await call(client.break_lease(lease.token, "a test"))
    await call(lease.lost.wait())


async def failed_callback():
    client = await connect()
    lease = await call(client.acquire("callback", on_lost=fail))
    await call(client.break_lease(lease.token, "a test"))
    await wait(has_logged_traceback)


async def recipes():
    lessor.configure(endpoints, key=node and node.key)
    lessor.start_watching()
    client = await connect()
    await enter(client.party("party").announce())
    (member,) = await call(client.party("party").members())
    await call(client.break_lease(member.token, "a test"))
    await enter(api.lock_any(["a", "b"], client=client))
    await enter(api.rate_limit("rate", 5, per=1, client=client))
    await enter(client.cached_lock("cached"))
    detached = await call(client.acquire("detached", detached=True))
    await call((await call(client.resume(detached.ticket()))).release())

    async def work():
        return 1

    once = api.once("once", keep=1, client=client, **({} if is_blocking else {"shield": True}))
    for decorator in (once, api.singleton("job", overdue_after=60, client=client)):
        await call(decorator((lambda: 1) if is_blocking else work)())
    election = client.election("election")
    if is_blocking:
        with suppress(lessor.recipes.LeadershipChanged), election.stable() as scope, election.campaign(b"me"):
            assert scope.changed.wait(60)


async def spread():
    from datetime import date

    client, done = await connect(), make_event()
    lists = [["a"], ["a"], [date.min]]

    def follow(shard):
        if shard.name == date.min:
            done.set()
        fail(shard)

    async def follow_in_task(shard):
        follow(shard)

    lessor.client.shared.spread.shard_list.REFRESH_S = 0.01
    handler = follow if is_blocking else follow_in_task
    await call(api.spread("feeds", lambda: lists.pop(0), handler, settle=0, until=done, client=client))


async def monitoring():
    from http.client import HTTPConnection

    for page in ("/metrics", "/readyz", "/absent"):
        connection = HTTPConnection(node.http_url.removeprefix("http://"))
        connection.request("GET", page)
        connection.getresponse().read()
        connection.close()


async def failed_node():
    client = await connect(request_timeout=0.1)
    lessor.core.paxos.acceptor.Acceptor.step = fail
    with suppress(lessor.Unavailable):
        await call(client.try_acquire("failed"))
    await wait(has_node_failed)


async def play():
    global stack
    for scene in scenes:
        has_logged_traceback.clear()
        async with AsyncExitStack() as stack:
            await globals()[scene]()


logging.getLogger().addHandler(Handler())
node = None
if endpoints == "embedded":  # the node may import while it starts, because its caller waits for that
    node = lessor.embedded(secure=True, http_port=0, on_failure=lambda *_: has_node_failed.set())
    endpoints = node.endpoints
sys.addaudithook(audit)

if is_blocking:
    api, make_event = lessor, threading.Event
    with suppress(StopIteration):
        play().send(None)
else:
    import asyncio

    api, make_event = lessor.aio, asyncio.Event
    asyncio.run(play())
