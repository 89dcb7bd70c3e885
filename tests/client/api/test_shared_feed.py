"""The watches of a client share one connection to the feed, and each still gets its hints."""

import asyncio
import gc
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest.mock import Mock, patch

import pytest

import lessor
from lessor.client.aio.loop import resolve
from lessor.client.operations import Events
from lessor.client.sansio import feed as topics
from lessor.client.sansio.cluster import NO_HISTORY
from lessor.client.sansio.watch import POLL_INTERVAL_MAX_S, WatchState
from lessor.client.shared.engine import feed
from lessor.core.errors import Malformed
from lessor.platforms.fd_limits import NoDescriptors
from lessor.transport.topics import encode_topic

from ...support.nodes import running_node
from ...support.platforms import needs_linux
from ...support.sockets import free_port
from ...support.waiting import until
from ...transport.test_feed import event as make_event

SOON_S = 60.0


@pytest.fixture(autouse=True)
def without_polling(monkeypatch):
    monkeypatch.setattr(WatchState, "schedule_poll", lambda _, now: now + 3600)


def count_descriptors():
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208


def wait_subscribed(node, client, count):
    def is_subscribed():
        waiting = [each for each in client._connection.feed._members.copy() if each.has_feed and not each.is_poll_due]
        return len(waiting) == count <= len(node._node._feed._topics)

    until(is_subscribed, "the node has every subscription")


def hear(client, watch, name):
    """Change a name until the feed announces that, and return the watch's next event."""
    state = watch._state
    until(lambda: (client.acquire(name).release(), state._hinted_revision > state._cursor)[1], "a hint")
    return watch.next(SOON_S)


@pytest.mark.deep
@needs_linux("/proc")
@pytest.mark.parametrize("api", ["threads", "tasks"])
def test_a_thousand_waiters_share_a_connection_and_wake_after_a_restart(tmp_path, api):
    """They never poll, so each depends on its own subscription."""
    port, names = free_port(), [f"gate {number}" for number in range(1000)]
    with ExitStack() as stack:
        first_run = stack.enter_context(ExitStack())
        node = first_run.enter_context(running_node(tmp_path, port))
        admin = stack.enter_context(lessor.connect(node.endpoints))
        with ThreadPoolExecutor(50) as pool:
            assert all(pool.map(lambda name: admin.gate(name).shut(), names))
        before = count_descriptors()
        pool = stack.enter_context(ThreadPoolExecutor(len(names)))
        if api == "threads":
            client = stack.enter_context(lessor.connect(node.endpoints))
            waiters = [pool.submit(client.gate(name).wait, 10 * SOON_S) for name in names]
        else:
            client = lessor.aio.connect(node.endpoints)
            stack.callback(client._watches.close_all)

            async def wait_for_all():
                async with client:
                    return all(await asyncio.gather(*[client.gate(name).wait(10 * SOON_S) for name in names]))

            waiters = [pool.submit(asyncio.run, wait_for_all())]
        wait_subscribed(node, client, len(names))
        assert count_descriptors() - before < 50
        first_run.close()
        with running_node(tmp_path, port) as node:
            wait_subscribed(node, client, len(names))
            with ThreadPoolExecutor(50) as openers:
                assert all(openers.map(lambda name: admin.gate(name).open(), names))
            assert all(waiter.result(SOON_S) for waiter in waiters)
            client.close() if api == "threads" else None
            admin.close()


def test_a_watch_of_the_longest_path_gets_hints(client):
    name = ("x" * 1024,) * 4
    with client.watch(name) as watch:
        assert hear(client, watch, name).path == name


def test_a_watch_that_is_not_read_delays_no_other_and_loses_nothing(client):
    with client.watch("x") as slow, client.watch("x") as fast:
        first = hear(client, fast, "x")
        for _ in range(20):
            client.acquire("x").release()
        expected = client.events("x", since=0).events
        assert (first, *[fast.next(SOON_S) for _ in expected[1:]]) == expected
        assert tuple(slow.next(SOON_S) for _ in expected) == expected


def test_closing_a_watch_leaves_the_others_their_hints(client):
    with client.watch("x") as kept:
        with client.watch("x") as closed:
            hear(client, closed, "x")
        while kept.next(0):
            pass
        assert hear(client, kept, "x").kind == "granted"


@pytest.mark.slow
def test_the_topics_of_closed_watches_do_not_pile_up_in_the_node(tmp_path, monkeypatch):
    monkeypatch.setattr(topics, "SPARE_TOPICS", 0)
    with running_node(tmp_path, free_port()) as node, lessor.connect(node.endpoints) as client:
        with client.watch("kept") as kept:
            for number in range(10):
                with client.watch(str(number)) as watch:
                    hear(client, watch, str(number))
            until(lambda: len(node._node._feed._topics) <= 4, "the node has dropped the topics")
            assert hear(client, kept, "kept").kind == "granted"
        until(lambda: not node._node._feed._topics, "the client has disconnected")


def test_the_feed_ends_when_its_last_watch_is_collected(client):
    watch = client.watch("x").__enter__()
    until(lambda: watch._state.has_feed, "the feed is connected")  # noqa: F821 - deleted only afterwards
    del watch
    until(lambda: (gc.collect(), not client._connection.feed._running.locked())[1], "its thread has ended")


def test_a_watch_polls_soon_if_the_feed_has_an_event_that_it_cannot_decode(client, monkeypatch):
    def refuse(_):
        raise Malformed("from a later release")

    monkeypatch.setattr(feed, "decode_event", refuse)
    with client.watch("x") as watch:
        until(lambda: watch._state.has_feed and watch._state.has_lost_hints, "the feed is connected")
        watch.next(0)
        until(lambda: (client.acquire("x").release(), watch._state.has_lost_hints)[1], "it knows of the event")


@pytest.mark.parametrize("shortage", ["start_bare_thread", "start_thread", "make_waker"])
def test_a_watch_does_without_the_feed_during_a_shortage(client, monkeypatch, caplog, shortage):
    refused = threading.Event()

    def refuse(*_):
        refused.set()
        raise NoDescriptors("none left") if shortage == "make_waker" else RuntimeError("can't start new thread")

    since = client.revision()
    client.acquire("x").release()
    monkeypatch.setattr(feed, "RETRY_S", 0.01)
    watch = client.watch("x", since=since)
    with monkeypatch.context() as patched:
        patched.setattr(feed if shortage == "make_waker" else feed.native, shortage, refuse)
        assert [watch.next(SOON_S).kind for _ in range(2)] == ["granted", "released"]
        assert refused.wait(SOON_S)
        until(lambda: (watch.next(0), "cannot read the event feed" in caplog.text)[1], "the warning")
        assert not watch._state.has_feed
    with watch:
        assert hear(client, watch, "x").kind == "granted"
    assert caplog.text.count("cannot read the event feed") == 1


@pytest.fixture
def sent(monkeypatch):
    """The topics that have been subscribed to. Any of them may be sent more than once."""
    found, subscribe = set(), feed.FeedSubscriber.subscribe
    monkeypatch.setattr(feed.FeedSubscriber, "subscribe", lambda *args: (subscribe(*args), found.add(args[1])))
    return found


def test_a_watch_that_was_refused_subscribes_again(client, monkeypatch, sent):
    """A node with keys applies the rights that a key has when it subscribes."""
    with client.watch("other"), client.watch("x") as watch:
        until(lambda: len(sent) == 2, "both have subscribed")
        sent.clear()
        watch._state.request_poll()
        with monkeypatch.context() as patched:
            patched.setattr(client._connection, "request", Mock(side_effect=lessor.NotAllowed("no right")))
            with pytest.raises(lessor.NotAllowed):
                watch.next(0)
        watch.next(0)
        until(lambda: encode_topic(client.namespace, ("x",)) in sent, "it has subscribed again")


def test_a_watch_subscribes_again_if_its_poll_finds_an_event_that_was_never_announced(client, monkeypatch, sent):
    monkeypatch.setattr(feed.Feed, "_deliver", lambda *_: None)
    with client.watch("other"), client.watch("x") as watch:
        state = watch._state
        until(lambda: len(sent) == 2 and state.has_feed and state.has_lost_hints, "both have subscribed")
        until(lambda: (watch.next(0), not state.needs_reader)[1], "it is idle")
        sent.clear()
        client.acquire("x").release()
        state._poll_interval_s, watch._next_poll_at = POLL_INTERVAL_MAX_S, 0
        assert [watch.next(SOON_S).kind for _ in range(2)] == ["granted", "released"]
        watch.next(0)
        until(lambda: encode_topic(client.namespace, ("x",)) in sent, "it has subscribed again")


def test_the_feed_leaves_no_thread_behind_in_threading(client, monkeypatch):
    threads, serve = [], feed.Feed._serve
    monkeypatch.setattr(feed.Feed, "_serve", lambda self: (threads.append(threading.current_thread()), serve(self)))
    with client.watch("x") as watch:
        hear(client, watch, "x")
    threads[0].join(SOON_S)
    assert threads[0] not in threading.enumerate()


def test_hints_do_not_pile_up_in_a_stopped_loop(node, client):
    other = lessor.aio.connect(node.endpoints, client.namespace)
    watch = other.watch("x")

    async def block():
        async with other, watch:
            reader = asyncio.create_task(watch.next(10 * SOON_S))
            while watch._wake_reader is None:  # noqa: ASYNC110 - there is no such event
                await asyncio.sleep(0)
            loop, state = asyncio.get_running_loop(), watch._state
            with patch.object(loop, "call_soon_threadsafe", wraps=loop.call_soon_threadsafe) as schedule:
                until(lambda: (client.acquire("x").release(), state._unread_hints > 20)[1], "many hints")
            assert (await reader).kind == "granted"
            return [call for call in schedule.call_args_list if getattr(call.args[0], "func", None) is resolve]

    assert len(asyncio.run(block())) <= 1


def test_events_are_not_decoded_for_a_watch_that_nobody_reads(client, monkeypatch):
    monkeypatch.setattr("lessor.client.sansio.watch.UNREAD_HINTS_MAX", 2)
    monkeypatch.setattr(feed, "decode_event", decode := Mock(wraps=feed.decode_event))
    with client.watch("x") as unread, client.watch("last") as last:
        until(lambda: (client.acquire("x").release(), unread._state._hinted_revision)[1], "a hint")
        for _ in range(10):
            client.acquire("x").release()
        hear(client, last, "last")
        assert len([call for call in decode.call_args_list if call.args[0][0].endswith(b"\0x\0")]) <= 2
        expected = client.events("x", since=0).events
        assert tuple(unread.next(SOON_S) for _ in expected) == expected


@pytest.mark.parametrize("is_late", [False, True], ids=["before the request", "during the request"])
def test_an_event_that_was_not_decoded_is_read_even_if_a_page_ends_before_it(is_late):
    state, event = WatchState("n", "x", 0, below=False), make_event(1, "n", "x")
    state.handle_page(Events((), 0, 0))
    state.hint([event])
    steps = [state.hint_blindly, lambda: state.begin_request(NO_HISTORY)]
    for step in reversed(steps) if is_late else steps:
        step()
    state.handle_page(Events((event,), 1, 0))
    assert state.is_poll_due
    state.begin_request(NO_HISTORY)
    state.handle_page(Events((), 2, 0))
    assert not state.is_poll_due


def test_a_watch_gets_hints_in_a_later_event_loop(node, client):
    later = lessor.aio.connect(node.endpoints, client.namespace)
    watch = later.watch("x")
    assert asyncio.run(watch.next(0.01)) is None

    async def read():
        async with later, watch:
            reader = asyncio.create_task(watch.next(SOON_S))
            await asyncio.to_thread(until, lambda: (client.acquire("x").release(), reader.done())[1], "an event")
            assert (await reader).path == ("x",)

    asyncio.run(read())
