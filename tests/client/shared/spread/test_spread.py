"""`spread` with real threads, tasks and nodes. Its decisions are tested in `tests/client/sansio/spread/`."""

import asyncio
import enum
import itertools
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from contextvars import ContextVar

import pytest

import lessor
from lessor import BadRequest, ClientClosed, LockMisused
from lessor.client.sansio.spread.formats import Failures, decode_member
from lessor.client.sync import spread_runner
from lessor.transport.security.keys import make_key

from ....support.keyed import keyed
from ....support.waiting import until

HOUR = 3600


class Replica:
    """Runs a spread in a thread, with either API. Each handler records its shard, and then waits until it must stop."""

    def __init__(self, api, connect, running, shards, options):
        self.running, self.starts = running, []
        self.may_end = threading.Event()
        self.may_end.set()
        self.is_stopping = threading.Event()
        self._is_ready = threading.Event()
        self._pool = ThreadPoolExecutor(1)
        arguments = connect, shards, {"settle": 0, "ttl": HOUR} | options
        self.result = self._pool.submit(self._run if api is lessor else self._run_loop, *arguments)
        assert self._is_ready.wait(60)

    def _run(self, connect, shards, options):
        with connect(lessor) as client:
            done = threading.Event()
            self.stop, self.close = done.set, client.close
            self._is_ready.set()
            client.spread("feeds", shards, self._follow, until=done, **options)

    def _run_loop(self, connect, shards, options):
        async def main():
            async with connect(lessor.aio) as client:
                done, loop = asyncio.Event(), asyncio.get_running_loop()
                self.stop = lambda: loop.is_closed() or loop.call_soon_threadsafe(done.set)
                self.close = lambda: asyncio.run(client.close())
                self._is_ready.set()
                await client.spread("feeds", shards, self._follow_async, until=done, **options)

        asyncio.run(main())

    def _follow(self, shard):
        self._enter(shard)
        shard.sleep()
        self._exit(shard)

    async def _follow_async(self, shard):
        self._enter(shard)
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.to_thread(self._exit, shard)

    def _enter(self, shard):
        self.starts.append(shard)
        assert self.running.setdefault(shard.name, self) is self

    def _exit(self, shard):
        self.is_stopping.set()
        assert (shard.active, self.may_end.wait(60), shard.lease.held) == (False, True, True)
        del self.running[shard.name]

    def finish(self):
        self.may_end.set()
        self.stop()
        self._pool.shutdown()


@pytest.fixture(params=[lessor, lessor.aio], ids=["blocking", "asyncio"])
def api(request):
    return request.param


@pytest.fixture
def running():
    return {}


@pytest.fixture
def start(node, client, running, caplog):
    def start(api, shards=range(6), connect=lambda api: api.connect(node.endpoints, client.namespace), **options):
        replica = Replica(api, connect, running, shards, options)
        stack.callback(replica.finish)
        return replica

    with ExitStack() as stack:
        yield start
    assert "AssertionError" not in "".join(record.exc_text or "" for record in caplog.get_records("call"))
    until(lambda: not client.leases(), "every lease to be released")


def wait_for_loads(running, *loads):
    until(lambda: sorted(Counter(running.copy().values()).values()) == list(loads), f"loads of {loads}")


def test_both_apis_share_the_shards_and_hand_them_over(start, running, client):
    names = ["news", 7, uuid.UUID(int=1), ("eu", 2)]
    first = start(lessor, names)
    wait_for_loads(running, 4)
    second = start(lessor.aio, names)
    wait_for_loads(running, 2, 2)
    assert {shard.name: shard.lease.path[2:] for shard in first.starts} == {
        "news": ("news",),
        7: ("7",),
        names[2]: (str(names[2]),),
        ("eu", 2): ("eu", "2"),
    }
    assert len(client.describe(("feeds", "shards"))) == 4
    first.stop()
    assert first.result.result(60) is None
    wait_for_loads(running, 4)
    assert (len(first.starts), len(second.starts)) == (4, 4)
    assert (type(first.starts[0]), type(second.starts[0])) == (lessor.Shard, lessor.aio.Shard)


@pytest.mark.parametrize("how", ["stop", "close"])
def test_a_lease_outlasts_its_handler_however_the_call_ends(start, running, client, api, how):
    replica = start(api, ["a"])
    wait_for_loads(running, 1)
    replica.may_end.clear()
    with ThreadPoolExecutor(1) as pool:
        ending = pool.submit(getattr(replica, how))
        assert replica.is_stopping.wait(60)
        assert client.try_acquire(("feeds", "shards", "a")) is None
        assert not replica.result.done()
        replica.may_end.set()
        ending.result(60)
    assert replica.result.result(60) is None


def test_cancelling_twice_neither_abandons_a_handler_nor_cuts_its_cleanup_short(node, client):
    async def main():
        started, stopping, may_end, checkpoints = asyncio.Event(), asyncio.Event(), asyncio.Event(), []

        async def follow(shard):
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                stopping.set()
                await may_end.wait()
                checkpoints.append(await shard.lease.write(b"page 3"))

        async with lessor.aio.connect(node.endpoints, client.namespace) as own:
            task = asyncio.create_task(own.spread("feeds", ["a"], follow, settle=0))
            await started.wait()
            task.cancel()
            await stopping.wait()
            task.cancel()
            await own.ping()
            assert not task.done()
            may_end.set()
            await asyncio.wait([task])
            assert (task.cancelled(), len(checkpoints)) == (True, 1)

    asyncio.run(main())
    assert client.read_register(("feeds", "shards", "a")).data == b"page 3"


@pytest.mark.parametrize("wait", [lambda shard: shard.sleep(HOUR), lambda _: asyncio.Event().wait()])
def test_a_handler_is_cancelled_before_its_cleanup_even_if_a_task_group_has_failed_in_it(node, client, wait):
    async def fail():
        await asyncio.sleep(0)
        raise ValueError

    async def main():
        done = asyncio.Event()

        async def follow(shard):
            with suppress(ExceptionGroup):  # on some versions, this leaves the task's `cancelling()` at 1
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(fail())
            done.set()
            try:
                while shard.active:
                    await wait(shard)
            finally:
                await own.ping()
                await shard.lease.write(b"saved")

        async with lessor.aio.connect(node.endpoints, client.namespace) as own:
            await own.spread("feeds", ["a"], follow, settle=0, until=done)

    asyncio.run(main())
    assert client.read_register(("feeds", "shards", "a")).data == b"saved"


def test_the_end_of_a_loop_cancels_a_handler_only_once(node, client):
    async def main():
        async def follow(shard):
            started.set()
            try:
                await shard.sleep()
            finally:
                await own.ping()
                await shard.lease.write(b"saved")

        own, started = lessor.aio.connect(node.endpoints, client.namespace), asyncio.Event()
        spreading = asyncio.create_task(own.spread("feeds", ["a"], follow, settle=0))
        await started.wait()
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()  # as `asyncio.run` does
        await own.close()
        assert spreading.cancelled()

    asyncio.run(main())
    assert client.read_register(("feeds", "shards", "a")).data == b"saved"


@pytest.mark.deep
@pytest.mark.slow
def test_a_failing_handler_is_published_until_it_recovers(start, client, api, monkeypatch, caplog):
    for name in ("shards.RETRY_MS_MAX", "shards.SWEEP_MS", "failing.REPORT_MS"):
        monkeypatch.setattr(f"lessor.client.sansio.spread.{name}", 10)
    monkeypatch.setattr("lessor.client.sansio.spread.failing.RECOVERY_MS", HOUR * 1000)
    enter, is_reported, is_cured = Replica._enter, threading.Event(), threading.Event()

    def enter_if_cured(replica, shard):
        if not is_cured.is_set():
            if is_reported.is_set():  # a run's time to recover is fixed at its start, so this one still fails
                monkeypatch.setattr("lessor.client.sansio.spread.failing.RECOVERY_MS", 10)
                is_cured.set()
            raise ConnectionRefusedError("password")
        enter(replica, shard)

    def read_members():
        return [lease.data for lease in client.leases() if lease.path == ("feeds", "members")]

    monkeypatch.setattr(Replica, "_enter", enter_if_cured)
    start(api, [("news", 7)])
    until(lambda: any(decode_member(data).failures.count for data in read_members()), "the report")
    (data,) = read_members()
    report = decode_member(data).failures
    assert (report.count, report.error, report.shard) == (1, "ConnectionRefusedError", ("news", "7"))
    assert b"password" not in data
    is_reported.set()
    until(lambda: decode_member(*read_members()).failures == Failures(), "the report to clear")
    until(lambda: "no handler is failing any more" in caplog.text, "the warning")


@pytest.mark.slow
def test_a_handler_that_raises_exits_or_returns_is_logged_and_restarted(client, monkeypatch, caplog):
    monkeypatch.setattr("lessor.client.sansio.spread.shards.RETRY_MS_MAX", 1)
    done, tokens, endings = threading.Event(), [], [ValueError("bad feed"), SystemExit(1), None]
    variable = ContextVar("variable")
    variable.set("the caller's")

    def follow(shard):
        tokens.append((shard.lease.token, variable.get()))
        if not endings:
            until(lambda: "returned while" in caplog.text, "the warning")
            done.set()
            shard.sleep()
        elif error := endings.pop(0):
            raise error

    client.spread("feeds", ["a"], follow, settle=0, ttl=HOUR, until=done)
    assert tokens == [(tokens[0][0], "the caller's")] * 4
    records = [record for record in caplog.records if record.name == "lessor.client"]
    assert [record.exc_info and record.exc_info[0] for record in records] == [ValueError, SystemExit, None]
    assert all("shard 'a'" in record.message for record in records)


@pytest.mark.slow
def test_a_thread_that_cannot_start_is_logged_and_tried_again(start, running, monkeypatch, caplog):
    def start_thread(target, name):
        if name.startswith("shard") and "cannot start" not in caplog.text:
            raise RuntimeError("can't start new thread")
        real(target, name)

    real = spread_runner.start_thread
    monkeypatch.setattr(spread_runner, "start_thread", start_thread)
    start(lessor, ["a"])
    wait_for_loads(running, 1)
    assert "shard 'a': the handler cannot start" in caplog.text


def test_the_last_list_stays_while_its_function_fails(start, running, api, monkeypatch, caplog):
    monkeypatch.setattr("lessor.client.shared.spread.shard_list.REFRESH_S", 0.01)
    results = [OSError("no database")]

    def list_feeds():
        if isinstance(result := results[-1], Exception):
            raise result
        return iter(result)

    replica = start(api, list_feeds)
    until(lambda: "none yet: OSError: no database" in caplog.text, "the first failure")
    results.append(["a", "b"])
    wait_for_loads(running, 2)
    for result, logged in [
        (OSError("down"), "stays: OSError: down"),
        ([1.5], "1.5 cannot name"),
        ([10**5000], "stays: Value"),
    ]:
        results.append(result)
        until(lambda logged=logged: logged in caplog.text, logged)
    results.append(["b", "c"])
    until(lambda: set(running.copy()) == {"b", "c"}, "the new list")
    assert (len(replica.starts), caplog.text.count("cannot list the shards")) == (3, 4)


def test_a_list_function_that_hangs_or_returns_nothing_is_logged(start, api, monkeypatch, caplog):
    monkeypatch.setattr("lessor.client.shared.spread.shard_list.SLOW_MS", 0)
    monkeypatch.setattr(f"lessor.client.{'sync' if api is lessor else 'aio'}.spread_runner.CHECK_S", 0.01)
    may_return = threading.Event()

    def list_feeds():
        may_return.wait(60)
        return []

    start(api, list_feeds if api is lessor else lambda: asyncio.to_thread(list_feeds))
    until(lambda: "has not returned, so this replica has none yet" in caplog.text, "the warning")
    may_return.set()
    until(lambda: "the list of shards is empty" in caplog.text, "the warning")


def test_a_client_that_fails_stops_the_handlers_and_raises(client):
    def follow(shard):
        client._connection.run_soon(lambda: 1 / 0)
        shard.sleep()

    with pytest.raises(ClientClosed):
        client.spread("feeds", ["a"], follow, settle=0)


def test_a_handler_cannot_close_its_client_and_a_closed_client_starts_nothing(client):
    done, errors = threading.Event(), []

    def follow(shard):
        with pytest.raises(LockMisused, match="until") as caught:
            client.close()
        errors.append((caught.value, shard.active))
        done.set()
        shard.sleep()

    client.spread("feeds", ["a"], follow, settle=0, until=done)
    assert [is_active for _, is_active in errors] == [True]
    client.close()
    with pytest.raises(ClientClosed):
        client.spread("feeds", ["a"], follow)


async def coroutine(shard=None):
    pass


def generator(shard):
    yield


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"name": ""}, "name"),
        ({"name": ("x",) * 31}, "segments"),
        ({"shards": "abc"}, "collection"),
        ({"shards": 12}, r"range\(12\)"),
        ({"shards": lambda: None}, "collection"),
        ({"shards": lambda missing: []}, "no arguments"),
        ({"shards": itertools.count()}, "at most 10000"),
        ({"shards": [None]}, "None cannot name"),
        ({"shards": [""]}, "cannot name"),
        ({"shards": [()]}, "cannot name"),
        ({"shards": [["a", "b"]]}, "cannot name"),
        ({"shards": ["x" * 2000]}, "cannot name"),
        ({"shards": [1, "1"]}, "the same name"),
        ({"shards": [("a", "b"), "a0", "a"]}, "'a' and \\('a', 'b'\\)"),
        ({"handler": None}, "takes one shard"),
        ({"handler": lambda: None}, "takes one shard"),
        ({"handler": generator}, "generator"),
        ({"capacity": 0}, "capacity"),
        ({"ttl": 0}, "ttl"),
        ({"settle": -1}, "settle"),
        ({"until": 60}, "event"),
    ],
)
def test_bad_arguments_are_refused(node, client, api, change, message):
    handler = coroutine if api is lessor.aio else print
    arguments = {"name": "feeds", "shards": range(3), "handler": handler} | change

    async def main():
        async with lessor.aio.connect(node.endpoints) as own:
            await own.spread(**arguments)

    with pytest.raises(BadRequest, match=message):
        asyncio.run(main()) if api is lessor.aio else client.spread(**arguments)


def test_the_wrong_api_is_named():
    with pytest.raises(BadRequest, match=r"lessor\.aio\.spread"):
        lessor.spread("feeds", [], coroutine)
    with pytest.raises(BadRequest, match=r"lessor\.aio\.spread"):
        lessor.spread("feeds", coroutine, print)
    with pytest.raises(BadRequest, match=r"lessor\.spread"):
        asyncio.run(lessor.aio.spread("feeds", [], print))
    with pytest.raises(BadRequest, match=r"asyncio\.Event"):
        asyncio.run(lessor.aio.spread("feeds", [], coroutine, until=threading.Event()))


def test_an_enum_is_a_list_and_a_repeated_name_counts_once(start, running):
    region = enum.StrEnum("Region", "eu us")
    start(lessor, region), start(lessor, ["asia", "asia"])
    until(lambda: set(running.copy()) == {region.eu, region.us, "asia"}, "three shards")


@pytest.mark.slow
def test_a_restricted_key_needs_only_the_right_to_hold_the_name(tmp_path, start, running):
    with keyed(tmp_path, 1) as cluster, lessor.connect(cluster.connect_to, key=cluster.key("alice")) as operator:
        cluster.wait_for_upgrade()
        key, public = make_key(tmp_path / "shop", "shop", services=(cluster.keys / "service.pub").read_text().split())
        operator.allow_key("shop", public, right="hold", namespace="default", under="feeds")

        def connect(api):
            return api.connect(cluster.connect_to, key=key)

        with connect(lessor) as shop, pytest.raises(lessor.NotAllowed):
            shop.spread("other", ["a"], print)
        replicas = [start(api, range(shards), connect) for api, shards in ((lessor, 5), (lessor.aio, 6))]
        wait_for_loads(running, 3, 3)
        for replica in replicas:
            replica.finish()
