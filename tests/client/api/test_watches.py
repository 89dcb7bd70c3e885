"""Watches of one name or a prefix deliver each event once and in order, and report gaps."""

import asyncio
import random
import threading
import time
from collections.abc import Callable
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.client.operations import Events
from lessor.client.sansio.cluster import History
from lessor.client.sansio.watch import POLL_INTERVAL_MAX_S, POLL_INTERVAL_NO_FEED_S, Missed, WatchState
from lessor.core import limits
from lessor.core.limits import EVENT_PAGE_MAX, LIST_SEARCH_MAX
from lessor.core.wire.events import DATA_CHANGED, DELETED, OWNERS_CHANGED, Event
from lessor.testing import Cluster

from ...support.nodes import running_node
from ...support.platforms import needs_linux
from ...support.sockets import free_port
from ...support.tiers import mostly_slow
from ...support.waiting import until
from ..loops import Body, run_with_client

SOON_S = 60.0


@pytest.fixture
def run(node: Embedded, request: pytest.FixtureRequest) -> Callable[[Body], None]:
    return lambda body: run_with_client(node, request.node.name[:200], body)


def without_polling(watch: Any) -> Any:
    """Make a watch poll only when the feed announces something."""
    watch._state.schedule_poll = lambda now: now + 3600
    return watch


def next_events(watch: Any, count: int) -> list[Any]:
    """Return the next events, each of which must come in time."""
    return [watch.next(timeout=SOON_S) for _ in range(count)]


def kinds(watch: Any, count: int) -> list[str]:
    """Return the kinds of the next events."""
    return [getattr(item, "kind", repr(item)) for item in next_events(watch, count)]


# --- the watch's logic, without I/O ----------------------------------------------------------------------------------


def event(revision: int, *path: str) -> Event:
    return Event(revision, 1, 0, "granted", "n", path or ("x",), 1, 1, 1, "me", 0)


def drained(state: WatchState) -> list[Any]:
    return list(iter(state.pop_event, None))


def test_a_watch_without_since_starts_now() -> None:
    state = WatchState("n", "x", None, below=False)
    state.handle_page(Events((), 41, 0))
    assert (state.revision, state.is_poll_due, drained(state)) == (41, False, [])


def test_only_events_of_the_watched_name_cause_a_request() -> None:
    state = WatchState("n", ("a", "b"), None, below=False)
    state.handle_page(Events((), 10, 0))
    state.hint([event(11, "a"), event(12, "a", "c"), event(13, "a", "b", "c")])
    before = state.is_poll_due
    state.hint([event(14, "a", "b")])
    assert (before, state.is_poll_due) == (False, True)
    state.handle_page(Events((event(14, "a", "b"),), 14, 0))
    after = state.is_poll_due
    assert not after, "one request per event"
    assert drained(state) == [event(14, "a", "b")]


def test_a_gap_is_reported_before_the_events_after_it() -> None:
    state = WatchState("n", "x", 5, below=False)
    state.handle_page(Events((event(30),), 31, 20))
    assert drained(state) == [Missed(6, 20), event(30)]


def test_the_revision_is_that_of_the_last_event_handed_out() -> None:
    """A reader that stops early can resume with the next event."""
    state = WatchState("n", "x", 5, below=False)
    state.handle_page(Events((event(7), event(9)), 11, 0))
    assert state.revision == 5
    state.pop_event()
    assert state.revision == 7
    state.pop_event()
    assert (state.pop_event(), state.revision) == (None, 11)


@pytest.mark.parametrize("page", [tuple(event(n) for n in range(1, EVENT_PAGE_MAX + 1)), ()])
def test_a_full_page_is_followed_by_the_next_request(page: tuple[Event, ...]) -> None:
    """A page is also full when the service has searched LIST_SEARCH_MAX events of other names."""
    state = WatchState("n", "x", None, below=False)
    state.handle_page(Events((), 0, 0))
    state.request_poll()
    state.handle_page(Events(page, len(page) or LIST_SEARCH_MAX, 0))
    before = state.is_poll_due
    state.handle_page(Events((), LIST_SEARCH_MAX + 1, 0))
    assert (before, state.is_poll_due) == (True, False)


def test_a_new_cluster_is_read_from_its_start() -> None:
    state = WatchState("n", "x", 500, below=False)
    state.handle_page(Events((), 2, 0))
    state.handle_page(Events((event(2),), 2, 0))
    assert drained(state) == [Missed(1, 0, reset=True), event(2)]


@pytest.mark.parametrize(
    ("before", "after", "is_reset"),
    [
        (History(7, 0), History(8, 1), True),
        (History(7, 0), History(7, 1), True),  # rolled back
        (History(7, 1), History(8, 0), True),  # forked, and then replaced
        (History(7, 1), History(7, 0), False),  # forked
        (History(0, 0), History(7, 0), False),  # the first response
    ],
)
def test_a_new_cluster_that_has_passed_the_cursor_is_a_reset(
    before: History, after: History, *, is_reset: bool
) -> None:
    state = WatchState("n", "x", 5, below=False)
    state.begin_request(before)
    state.handle_page(Events((event(9),), 9, 0), after)
    assert drained(state) == [Missed(1, 0, reset=True) if is_reset else event(9)]
    state.handle_page(Events((event(10),), 10, 0), after)
    assert drained(state) == [event(10)]


def test_a_watch_from_the_beginning_counts_lost_events_from_the_start_of_a_single_server() -> None:
    state = WatchState("n", "x", 0, below=False)
    state.handle_page(Events((event(1030),), 1030, 1020, start=1000))
    assert drained(state) == [Missed(1001, 1020), event(1030)]


def test_events_that_a_restored_cluster_has_lost_are_counted_from_its_start() -> None:
    state = WatchState("n", "x", 5, below=False)
    while state.is_poll_due:
        state.handle_page(Events((event(1030),) * (state._cursor < 1030), 1030, 1020, start=1000))
    assert drained(state) == [Missed(1001, 1000, reset=True), Missed(1001, 1020), event(1030)]


def test_polling_slows_down_but_never_stops() -> None:
    """P10: a watch must not poll fast."""
    state = WatchState("n", "x", None, below=False)
    intervals = [state.next_poll_interval() for _ in range(20)]
    assert intervals == sorted(intervals)
    assert sum(intervals[:5]) > 2
    assert intervals[-1] == POLL_INTERVAL_MAX_S


def test_polling_stays_frequent_until_a_feed_is_connected() -> None:
    state = WatchState("n", "x", None, below=False)
    state.has_feed = False
    assert max(state.next_poll_interval() for _ in range(20)) == POLL_INTERVAL_NO_FEED_S
    state.has_feed = True
    assert state.next_poll_interval() == POLL_INTERVAL_MAX_S


def test_polling_starts_over_when_hints_may_have_been_lost() -> None:
    state = WatchState("n", "x", 0, below=False)
    state.handle_page(Events((), 5, 0))
    times = [state.schedule_poll(100.01) for _ in range(20)]
    assert (times[-1], state.needs_reader) == (state.schedule_poll(100.3), False), "idle watches poll together"
    state.note_lost_hints()
    assert state.needs_reader
    assert (state.restart_polling(100.01), state.needs_reader) == (times[0], False)


@pytest.mark.parametrize("seed", mostly_slow(range(20)))
def test_each_event_is_delivered_once_whatever_the_feed_loses(seed: int) -> None:
    rng = random.Random(seed)
    history: list[Event] = []
    state, events = WatchState("n", "x", 0, below=False), []
    for _ in range(2000):
        for _ in range(rng.choice((0, 0, 1, 5))):
            history.append(event(len(history) + 1, rng.choice("xy")))
        state.hint([each for each in history[-5:] if rng.random() < 0.3])
        if rng.random() < 0.1:
            state.request_poll()
        if state.is_poll_due:
            after = state._cursor or 0
            span = history[after : after + rng.choice((1, 3, 600))]
            state.handle_page(
                Events(tuple(e for e in span if e.path == ("x",)), span[-1].revision if span else after, 0)
            )
        events += drained(state) if rng.random() < 0.5 else []
    state.request_poll()
    while state.is_poll_due:
        rest = history[state._cursor or 0 :][:600]
        state.handle_page(
            Events(tuple(e for e in rest if e.path == ("x",)), rest[-1].revision if rest else len(history), 0)
        )
    assert events + drained(state) == [each for each in history if each.path == ("x",)]


# --- the blocking client with nodes ----------------------------------------------------------------------------------


def test_a_watch_reports_owner_data_and_release_of_its_name_only(client: lessor.Client) -> None:
    with client.watch("x") as watch, client.lock("other"):
        with client.lock("x") as lease:
            lease.update(b"data")
            lease.write(b"register")
            lease.erase()
        event_kinds = kinds(watch, 5)
    assert event_kinds == ["granted", "amended", "written", "erased", "released"]
    assert [kind in OWNERS_CHANGED for kind in event_kinds] == [True, True, False, False, True]
    assert event_kinds[2] in DATA_CHANGED
    assert event_kinds[3] in DELETED


def test_a_watch_with_below_includes_names_under_the_prefix(client: lessor.Client) -> None:
    with client.watch("a", below=True) as wide, client.watch("a") as narrow:
        for path in (("a", "b"), ("ab",), ("a", "b", "c"), ("a",)):
            client.acquire(path).release()
        seen = [each.path for each in next_events(wide, 6) if isinstance(each, Event)]
        assert seen == [("a", "b")] * 2 + [("a", "b", "c")] * 2 + [("a",)] * 2
        assert [each.path for each in next_events(narrow, 2) if isinstance(each, Event)] == [("a",)] * 2


def test_a_watch_resumes_from_a_revision(client: lessor.Client) -> None:
    since = client.revision()
    client.acquire("x").release()
    with client.watch("x", since=since) as first:
        granted = next(first)
        assert isinstance(granted, Event)
        assert granted.kind == "granted"
        resume = first.revision
    assert resume == granted.revision
    with client.watch("x", since=resume) as second:
        assert kinds(second, 1) == ["released"]


def test_a_watch_omits_events_from_before_its_start(client: lessor.Client) -> None:
    client.acquire("x").release()
    before = client.revision()
    with client.watch("x") as watch:
        received: list[Any] = []

        def until_started() -> bool:
            received.append(watch.next(timeout=0))
            return watch.revision > 0

        until(until_started, "its start is known")
        assert set(received) == {None}
        assert before <= watch.revision <= client.revision()


@pytest.mark.deep
def test_a_watch_reads_past_events_across_pages(client: lessor.Client) -> None:
    since = client.revision()
    for _ in range(EVENT_PAGE_MAX):
        client.acquire("x").release()
    with client.watch("x", since=since) as watch:
        assert kinds(watch, 2 * EVENT_PAGE_MAX) == ["granted", "released"] * EVENT_PAGE_MAX


@pytest.mark.slow
def test_a_watch_works_without_the_feed(client: lessor.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """If it believed that it had a feed, this watch would poll only after an hour."""
    monkeypatch.setattr("lessor.client.shared.engine.feed.for_role", lambda *_: f"tcp://127.0.0.1:{free_port()}")
    with client.watch("x") as watch:
        watch._state._poll_interval_s = 3600.0
        until(lambda: watch.next(timeout=0.1) is None and watch._state._poll_interval_s != 3600, "it has polled")
        client.acquire("x").release()
        assert kinds(watch, 2) == ["granted", "released"]


@pytest.mark.slow
def test_events_arrive_by_the_feed_not_by_polling(client: lessor.Client) -> None:
    """This watch would poll only after an hour."""
    with client.watch("x") as watch:
        without_polling(watch)._next_poll_at = time.monotonic() + 3600

        def is_heard() -> bool:
            client.acquire("x").release()
            return watch.next(timeout=0.3) is not None

        until(is_heard, "the feed is connected")
        [*_, last] = client.events("x", since=0).events
        while watch.revision < last.revision:
            next_events(watch, 1)
        for _ in range(3):
            client.acquire("x").release()
            assert kinds(watch, 2) == ["granted", "released"]


def test_closing_a_watch_ends_its_reader_at_once(client: lessor.Client) -> None:
    watch = without_polling(client.watch("x"))
    ended = threading.Event()

    def read() -> None:
        assert list(watch) == []
        ended.set()

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    until(lambda: watch._state.has_started, "it has begun")
    watch.close()
    watch.close()
    assert ended.wait(SOON_S)
    reader.join()
    assert list(watch) == []


def test_a_watch_closes_at_once_while_no_node_responds() -> None:
    with lessor.connect(f"tcp://127.0.0.1:{free_port()}", request_timeout=600) as client:
        watch = client.watch("x")
        ended = threading.Event()

        def read() -> None:
            assert list(watch) == []
            ended.set()

        reader = threading.Thread(target=read, daemon=True)
        reader.start()
        until(lambda: watch._interrupt, "it polls")
        watch.close()
        assert ended.wait(SOON_S)
        reader.join()


@pytest.mark.parametrize("read", [lambda watch: watch.__enter__(), lambda watch: watch.next(0)], ids=["start", "next"])
@pytest.mark.parametrize("moment", ["during its request", "as it returns"])
def test_a_watch_that_is_closed_during_a_call_closes_its_feed(client, monkeypatch, read, moment):
    watch, members = client.watch("x"), []
    poll, reader_lock = watch._poll, watch._reader_lock

    def close():
        members.extend(client._connection.feed._members)
        watch.close()

    def close_and_poll(*arguments):
        close()
        poll(*arguments)

    @contextmanager
    def close_before_unlocking():
        with reader_lock():
            yield
            close()

    if moment == "during its request":
        monkeypatch.setattr(watch, "_poll", close_and_poll)
    else:
        monkeypatch.setattr(watch, "_reader_lock", close_before_unlocking)
    read(watch)
    assert members == [watch._state]
    until(lambda: not client._connection.feed._running.locked(), "the feed is closed")


@pytest.mark.deep
def test_next_respects_its_timeout_while_no_node_responds() -> None:
    """In both clients: the request itself would wait much longer."""
    unreachable = f"tcp://127.0.0.1:{free_port()}"
    with lessor.connect(unreachable, request_timeout=3_600) as client:
        assert client.watch("x").next(timeout=0.1) is None

    async def in_asyncio() -> None:
        async with lessor.aio.connect(unreachable, request_timeout=3_600) as client:
            assert await client.watch("x").next(timeout=0.1) is None

    asyncio.run(in_asyncio())


def test_a_watch_closed_before_its_start_yields_nothing(client: lessor.Client) -> None:
    watch = client.watch("x", since=0)
    watch.close()
    with watch:
        assert list(watch) == []
    seen = client.election("e").observe()
    seen.close()
    assert list(seen) == []


@pytest.mark.slow
@needs_linux("/proc")
def test_the_watches_of_a_client_share_its_threads(client: lessor.Client) -> None:
    """P10."""

    def threads() -> int:
        return len(list(Path("/proc/self/task").iterdir()))

    since = client.revision()  # a slow machine might not learn the start of each watch in time
    before = threads()
    watches = [client.watch(("x", str(number)), since=since) for number in range(30)]
    for watch in watches:
        watch.next(timeout=0)
    until(lambda: watches[-1]._state.has_feed, "the feed is connected")
    until(lambda: threads() <= before + 3, "only the threads of one feed are left")
    client.acquire(("x", "7")).release()
    assert kinds(watches[7], 2) == ["granted", "released"]
    for watch in watches:
        watch.close()
    until(lambda: threads() <= before, "they have ended")


def test_closing_the_client_raises_client_closed_in_a_watchs_reader(node: Embedded) -> None:
    client = lessor.connect(node.endpoints)
    watch = without_polling(client.watch("x"))
    received: list[Any] = []

    def read() -> None:
        try:
            next(watch)
        except lessor.ClientClosed as error:
            received.append(error)

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    until(lambda: watch._state.has_started, "it has begun")
    client.close()
    reader.join(SOON_S)
    assert len(received) == 1


@pytest.mark.parametrize(("name", "since"), [(7, None), ("x", -1), ("x", "now"), (("a", 1.5), None)])
def test_a_watch_with_invalid_arguments_is_refused_when_created(client: lessor.Client, name: Any, since: Any) -> None:
    with pytest.raises(lessor.BadRequest):
        client.watch(name, since=since)


def test_watching_from_a_huge_revision_does_not_stop_the_node(client: lessor.Client, node: Embedded) -> None:
    """P11."""
    client.acquire("x").release()
    for since in (2**40, 2**62, 2**63 - 3):
        assert client.events("x", since=since).events == ()
    assert node.failure is None


@pytest.mark.slow
def test_events_survive_a_restart_of_the_node(tmp_path: Path) -> None:
    port = free_port()
    with running_node(tmp_path, port) as node, lessor.connect(node.endpoints) as client:
        client.acquire("x").release()
        with client.watch("x", since=0) as watch:
            before = next_events(watch, 2)
    with running_node(tmp_path, port) as node, lessor.connect(node.endpoints) as client:
        client.acquire("x").release()
        with client.watch("x", since=0) as watch:
            assert next_events(watch, 2) == before
            assert kinds(watch, 2) == ["granted", "released"]


@pytest.mark.slow
def test_discarded_events_are_reported_as_missed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after a restart."""
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 4)
    monkeypatch.setattr(limits, "EVENT_ARCHIVE_BYTES_MAX", 0)
    port = free_port()
    with running_node(tmp_path, port) as node, lessor.connect(node.endpoints) as client:
        for _ in range(4):
            client.acquire("x").release()
        last = client.revision()
    with running_node(tmp_path, port) as node, lessor.connect(node.endpoints) as client:
        now = client.revision()
        assert now > last, "the session of the first client has ended"
        with client.watch("x", since=1) as watch:
            assert next_events(watch, 1) == [Missed(2, now - 4)]
            assert kinds(watch, 3) == ["released", "granted", "released"]


@pytest.mark.slow
def test_a_watch_resumes_from_the_archive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only old renewals are left out, and they are no gap."""
    port = free_port()
    with running_node(tmp_path, port) as node, lessor.connect(node.endpoints) as client:
        for _ in range(4):
            lease = client.acquire("x", ttl=600, auto_renew=False)
            for _ in range(5):
                lease.renew()
            lease.release()
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 4)  # not earlier: the archive starts only with the first save
    with (
        running_node(tmp_path, port) as node,
        lessor.connect(node.endpoints) as client,
        client.watch("x", since=0) as watch,
    ):
        assert kinds(watch, 10) == ["granted", "released"] * 3 + ["granted", "renewed", "renewed", "released"]


@pytest.mark.deep
def test_a_watch_survives_a_leaders_death_and_restarts() -> None:
    """Each grant of a name that is acquired repeatedly appears once and in order."""
    with Cluster(3) as cluster, cluster.client() as client, cluster.client() as reader:
        with reader.watch("x") as watch:
            tokens = [acquire_and_release(client)]
            killed = cluster.kill_leader()
            tokens.append(acquire_and_release(client))
            cluster.restart(killed)
            cluster.kill(cluster.wait_for_leader())
            tokens += [acquire_and_release(client), acquire_and_release(client)]
            received = next_events(watch, 8)
        events = [each for each in received if isinstance(each, Event)]
        assert len(events) == len(received), received
        assert [each.token for each in events if each.kind == "granted"] == tokens
        assert [each.revision for each in events] == sorted({each.revision for each in events})


def acquire_and_release(client: lessor.Client) -> int:
    with client.lock("x") as lease:
        return lease.token


async def until_started(watch: Any) -> None:
    async with asyncio.timeout(SOON_S):
        while not watch._state.has_started:  # noqa: ASYNC110 - the watch has no event for it
            await asyncio.sleep(0)


# --- the asyncio client ----------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_cancelling_a_read_loses_no_event(run: Callable[[Body], None]) -> None:
    async def body(client: lessor.aio.Client) -> None:
        async with client.watch("x") as watch:
            waiting = asyncio.create_task(anext(watch))
            await asyncio.sleep(0)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            for _ in range(3):
                await (await client.acquire("x")).release()
                received = [await anext(watch), await watch.next(timeout=SOON_S)]
                assert [getattr(each, "kind", None) for each in received] == ["granted", "released"]
            assert await watch.next(timeout=0.01) is None

    run(body)


def test_an_asyncio_watch_ends_when_it_or_its_client_is_closed(run: Callable[[Body], None]) -> None:
    async def body(client: lessor.aio.Client) -> None:
        async def read(watch: Any) -> list[Any]:
            return [item async for item in watch]

        watch = without_polling(client.watch("x"))
        reader = asyncio.create_task(read(watch))
        await until_started(watch)
        await watch.close()
        assert await reader == []
        watch = without_polling(client.watch("x"))
        reader = asyncio.create_task(read(watch))
        await until_started(watch)
        await client.close()
        with pytest.raises(lessor.ClientClosed):
            await reader

    run(body)


@pytest.mark.slow
def test_cancelling_reads_at_any_moment_loses_no_event(run: Callable[[Body], None]) -> None:
    async def body(client: lessor.aio.Client) -> None:
        since = await client.revision()
        for _ in range(10):
            await (await client.acquire("x")).release()
        watch, turns = client.watch("x", since=since), 0
        received: list[Any] = []
        async with watch:
            while len(received) < 20:
                reading = asyncio.create_task(anext(watch))
                for _ in range(turns % 7):
                    await asyncio.sleep(0)
                turns += 1
                if turns < 200:
                    reading.cancel()
                try:
                    received.append(await reading)
                except asyncio.CancelledError:
                    continue
        revisions = [each.revision for each in received if isinstance(each, Event)]
        assert len(revisions) == 20
        assert revisions == sorted(set(revisions))

    run(body)
