"""`Unique` against a real node, with Celery's own tracer and a broker in memory. tests/frameworks has real workers."""

import abc
import datetime as dt
import functools
import re
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from decimal import Decimal
from unittest.mock import Mock

import pytest

import lessor
from lessor.client.shared import client_ref
from lessor.client.shared.settings import location as settings
from lessor.client.sync.connection import BlockingConnection

from ..docs.manual import example, manual_text
from ..support.given_warnings import forget_warnings
from ..support.waiting import until

celery = pytest.importorskip("celery")
pydantic = pytest.importorskip("pydantic")

from celery import chain, group, signals  # noqa: E402 - after the skip
from celery.app.task import Context  # noqa: E402
from celery.app.trace import build_tracer  # noqa: E402
from celery.exceptions import Ignore  # noqa: E402

from lessor.adapters.celery import Unique, contention, outage, receipts, reservations, results  # noqa: E402
from lessor.adapters.celery import task as adapter  # noqa: E402
from lessor.adapters.celery.names import Call, hash_options  # noqa: E402

HOUR = 3600


class Store(pydantic.BaseModel):
    name: str


class Warehouse(pydantic.BaseModel):
    name: str


class Aliased(pydantic.BaseModel):
    order_id: int = pydantic.Field(alias="orderId")


class Renamed(pydantic.BaseModel):
    order_id: int = pydantic.Field(validation_alias="orderId")


class Strict(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    order_id: uuid.UUID


class Site:
    """An application, whose messages wait until the test delivers them."""

    def __init__(self, client, connection):
        self.client, self.runs = client, []
        self.app = connection.app
        self._queue = connection.SimpleQueue(
            self.app.amqp.queues[self.app.conf.task_default_queue], no_ack=True, accept=["json", "pickle"]
        )

    def define(self, function=None, **options):
        def export(store, pages=1):
            self.runs.append(store)

        defaults = {"base": Unique, "name": "export", "shared": False, "unique_until": "end"}
        return self.app.task(function or export, **defaults | options)

    def count(self):
        return self._queue.qsize()

    def take(self):
        return self._queue.get_nowait()

    def deliver(self, message=None, *, redelivered=False):
        """Run the next message as a worker's process does, and return its state and its exception or value."""
        message, outcomes, thread = message or self.take(), [], threading.current_thread()
        (args, kwargs, embedded), headers = message.decode(), message.headers
        task = self.app.tasks[headers["task"]]
        delivery = {"exchange": "", "routing_key": self._queue.queue.name, "redelivered": redelivered}
        request = headers | embedded | {"delivery_info": delivery}

        def record(state, retval, **_):
            if threading.current_thread() is thread:
                outcomes.append((state, retval))

        signals.task_postrun.connect(record, sender=task)
        try:
            build_tracer(task.name, task, app=self.app)(headers["id"], args, kwargs, request)
        finally:
            signals.task_postrun.disconnect(record, sender=task)
        return outcomes[-1]

    def holders(self):
        return [view.holder for view in self.client.leases()]

    def expires_in(self):
        (view,) = self.client.leases()
        return view.expires_in


@pytest.fixture
def site(namespace_url, monkeypatch):
    monkeypatch.setattr(settings, "_configured", None)
    monkeypatch.setattr(client_ref, "_pool", {})
    monkeypatch.setattr(reservations, "REQUEST_TIMEOUT_S", 60)
    monkeypatch.setattr(reservations, "TTL_S", 600)
    monkeypatch.setattr(reservations, "TURN_WAIT_S", 0)
    monkeypatch.setattr("lessor.adapters.celery.task._outage", outage.Outage())
    monkeypatch.setattr("lessor.adapters.celery.task._contention", contention.Contention())
    monkeypatch.setattr("lessor.adapters.celery.task._results", results.Results())
    lessor.configure(namespace_url)
    with (
        lessor.connect(namespace_url) as client,
        celery.Celery(broker="memory://", set_as_current=False, fixups=[]) as app,
    ):
        app.conf.task_default_queue = str(uuid.uuid4())
        with app.connection() as connection:
            connection.app = app
            yield Site(client, connection)


def do_nothing():
    pass


def elsewhere(function, *args):
    """Call a function outside the current task."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


# --- sending ---------------------------------------------------------------------------------------------------------


def test_equal_calls_share_one_task_until_it_has_run(site):
    export = site.define()
    first = export.delay("north")
    equal = [export.delay("north", 1), export.delay(pages=1, store="north"), export.s("north").apply_async(priority=9)]
    assert ({result.id for result in equal}, site.count(), site.holders()) == ({first.id}, 1, [first.id])
    assert (site.deliver()[0], site.holders()) == ("SUCCESS", [])
    assert len({first.id, export.delay("north").id, export.delay("north", 2).id, export.delay("south").id}) == 4


def test_a_call_during_the_run_is_a_duplicate_unless_it_is_the_successor(site):
    ids = []

    def export(store):
        if not ids:
            ids.extend([task.request.id, elsewhere(task.delay, store).id, task.delay(store).id])

    task = site.define(export)
    task.delay("north")
    site.deliver()
    assert (ids[0] == ids[1] != ids[2], site.holders()) == (True, [ids[2]])
    assert (site.deliver()[0], site.holders()) == ("SUCCESS", [])


def test_a_successor_is_sent_although_its_task_has_changed_its_arguments(site):
    def export(options):
        if not site.runs:
            site.runs.append(task.delay({"store": options.pop("store")}).id)

    task = site.define(export)
    task.delay({"store": "north"})
    assert (site.deliver()[0], site.count(), site.holders()) == ("SUCCESS", 1, site.runs)


def test_until_start_a_call_during_the_run_is_sent_once_and_runs_afterwards(site):
    def export(store):
        if task.request.id == first.id:
            ids.extend(elsewhere(task.delay, store).id for _ in range(3))
            assert elsewhere(site.deliver)[0] == "RETRY", "equal tasks still take turns"
            ids.extend([elsewhere(task.delay, store).id, task.delay(store).id])

    task, ids = site.define(export, unique_until="start"), []
    first = task.delay("north")
    assert task.delay("north").id == first.id
    assert (site.deliver()[0], len(set(ids) - {first.id}), site.holders()) == ("SUCCESS", 1, ids[:1])
    assert (site.deliver()[0], site.holders(), site.count()) == ("SUCCESS", [], 0)


def run_once(site, body, **options):
    """Deliver a task whose first run calls `body` with the task, and return what that returns."""

    def export(store, page=1):
        return body(task)

    task = site.define(export, **options)
    task.delay("north")
    state, result = site.deliver()
    assert state == "SUCCESS", result
    return result


each_until = pytest.mark.parametrize("unique_until", ["end", "start"])


@each_until
@pytest.mark.parametrize("unique_on", [None, ["store"]])
def test_a_task_that_calls_itself_repeatedly_sends_one_successor(site, unique_until, unique_on):
    def call(task):
        return {task.delay("north").id for _ in range(8)} | {task.delay(page=1, store="north").id}

    ids = run_once(site, call, unique_until=unique_until, unique_on=unique_on)
    assert (site.count(), site.holders()) == (1, list(ids))


OTHER_SUCCESSORS = {
    "another page": lambda task: task.delay("north", 2),
    "another option": lambda task: task.apply_async(("north",), countdown=60),
    "its own ID": lambda task: task.apply_async(("north",), task_id="mine"),
    "a callback": lambda task: task.apply_async(("north",), link=task.si("next")),
    "no JSON": lambda task: task.apply_async(("north", {2}), serializer="pickle"),
}


@each_until
@pytest.mark.parametrize("other", OTHER_SUCCESSORS)
def test_every_other_successor_is_sent(site, unique_until, other):
    def call(task):
        return task.delay("north").id, OTHER_SUCCESSORS[other](task).id, task.delay("north").id

    first, second, third = run_once(site, call, unique_until=unique_until, unique_on=["store"])
    assert (first == third != second, site.count()) == (True, 2)


@each_until
def test_a_successor_that_expires_is_not_returned_to_a_later_call(site, unique_until):
    def call(task):
        return len({task.apply_async(("north",), expires=HOUR).id for _ in range(2)})

    assert run_once(site, call, unique_until=unique_until, unique_on=["store"]) == 2


def test_a_successor_is_not_returned_once_the_lock_has_been_lost(site):
    def export(store):
        site.runs.append(task.delay(store).id)
        lease = adapter._delivery.get().lease
        site.client.break_lease(lease.token, "the test")
        assert lease.lost.wait(60)
        site.runs.append(task.delay(store).id)

    task = site.define(export, unique_until="start")
    task.delay("north")
    site.deliver()
    assert len(set(site.runs)) == site.count() == 2


def test_a_successor_that_may_have_started_is_not_returned_to_a_call_after_the_run(site):
    def on_success(task, *_):
        site.take()
        site.runs.append(task.delay("north").id)

    first = run_once(site, lambda task: task.delay("north").id, on_success=on_success)
    assert (site.runs != [first], site.count()) == (True, 1)


@pytest.fixture
def backend(site, monkeypatch):
    """A result backend that may be asked, and whose method `get_task_meta` is a mock."""
    site.app.conf.result_backend = "cache+memory://"
    monkeypatch.setattr(results, "_can_ask", lambda _: True)
    monkeypatch.setattr(results, "TIMEOUT_S", 60)
    monkeypatch.setattr(site.app.backend, "get_task_meta", Mock(wraps=site.app.backend.get_task_meta))
    return site.app.backend


def test_a_task_that_has_ended_makes_no_call_a_duplicate(site, backend):
    """Each one has been run by a worker without `Unique`, which leaves its reservation."""
    export, ids = site.define(), set()
    for number in range(reservations.HOLDERS_ASKED_MAX + 2):
        backend.get_task_meta.reset_mock()
        sent = export.delay("north")
        assert backend.get_task_meta.call_count == min(number, reservations.HOLDERS_ASKED_MAX)
        assert (sent.id not in ids, export.delay("north").id, site.count()) == (True, sent.id, 1)
        site.take()
        ids.add(sent.id)
        backend.store_result(sent.id, None, "SUCCESS")


def test_a_backend_that_fails_or_hangs_leaves_the_call_a_duplicate(site, backend, monkeypatch):
    export, resumed = site.define(), threading.Event()
    first = export.delay("north")
    backend.get_task_meta.side_effect = ConnectionError
    assert export.delay("north").id == first.id
    monkeypatch.setattr(results, "TIMEOUT_S", 0)
    backend.get_task_meta.side_effect = lambda *_, **__: resumed.wait(60)
    try:
        assert {export.delay("north").id for _ in range(3)} == {first.id}
    finally:
        resumed.set()
    until(lambda: backend.get_task_meta.call_count > 1, "the thread has asked")
    assert backend.get_task_meta.call_count == 2, "only one duplicate waits for a backend that hangs"


@pytest.mark.parametrize(
    ("broker", "backend", "is_asked"),
    [
        ("redis://h/0", "redis://:secret@h:6379/1", True),
        ("redis+socket:///run/redis", "redis+socket:///run/redis?virtual_host=1", True),
        ("redis://h/0", "redis://other/0", False),
        ("redis://h/0;redis://other/0", "redis://h/0", False),
        ("amqp://h", "redis://h", False),
        ("amqp://h", "rpc://", False),
        ("redis://h", "django-db", False),
        ("redis://h", None, False),
    ],
)
def test_only_a_backend_that_the_broker_shares_a_server_with_is_asked(broker, backend, is_asked):
    app = celery.Celery(broker=broker, backend=backend, set_as_current=False, fixups=[])
    app = Mock(conf=app.conf)
    assert results._can_ask(Mock(app=app, backend=app.backend, ignore_result=False)) is is_asked
    assert not results._can_ask(Mock(app=app, backend=app.backend, ignore_result=True))
    assert not results._can_ask(Mock(app=app, backend="its own", ignore_result=False))


@pytest.mark.parametrize(("unique_on", "count"), [(None, 3), (["store"], 2), (("pages",), 2), ([], 1)])
def test_only_the_listed_arguments_count(site, unique_on, count):
    export = site.define(unique_on=unique_on)
    assert len({export.delay(*args).id for args in [("north", 1), ("north", 2), ("south", 1)]}) == count


AWAITED = {
    "task_id": lambda task: task.apply_async(("north",), task_id="mine"),
    "link": lambda task: task.apply_async(("north",), link=task.si("next")),
    "link_error": lambda task: task.apply_async(("north",), None, None, None, None, task.si("next")),
    "chain": lambda task: chain(task.si("north"), task.si("north")).delay(),
    "group": lambda task: group([task.si("north")]).delay(),
}


@pytest.mark.parametrize("send", AWAITED.values(), ids=AWAITED)
def test_a_call_that_somebody_waits_for_is_sent_and_reserved(site, send):
    export = site.define()
    export.delay("north")
    send(export)
    assert (site.count(), len(site.holders())) == (2, 2)
    while site.count():
        assert site.deliver()[0] == "SUCCESS"
    assert site.holders() == []


def test_a_new_task_awaits_three_requests_and_a_duplicate_two(site, monkeypatch):
    export, waits = site.define(), []
    export.delay("opens the session")
    for name in ("request", "acquire"):
        method = getattr(BlockingConnection, name)
        monkeypatch.setattr(BlockingConnection, name, lambda *a, call=method, **k: waits.append(1) or call(*a, **k))
    export.delay("north")
    assert len(waits) == 3
    export.delay("north")
    assert len(waits) == 3 + 2


def test_a_send_that_fails_leaves_no_reservation(site, monkeypatch):
    export = site.define()
    monkeypatch.setattr(site.app.amqp, "send_task_message", Mock(side_effect=ConnectionError))
    with pytest.raises(ConnectionError):
        export.delay("north")
    until(lambda: not site.holders(), "the release")


def test_the_reservation_is_short_until_the_task_has_been_sent(site, monkeypatch):
    export, during = site.define(), []
    monkeypatch.setattr(site.app.amqp, "send_task_message", lambda *_, **__: during.append(site.expires_in()))
    export.delay("north")
    assert during[0] <= reservations.TTL_S < site.expires_in()


def in_hours(hours):
    return dt.datetime.now(dt.UTC) + dt.timedelta(hours=hours)


@pytest.mark.parametrize(
    ("settings", "options", "hours"),
    [
        ({}, dict, 1),
        ({"unique_for": "2h"}, lambda: {"countdown": HOUR}, 3),
        ({}, lambda: {"eta": in_hours(2)}, 3),
        ({}, lambda: {"eta": in_hours(2).replace(tzinfo=None)}, 3),
        ({}, lambda: {"eta": in_hours(2).isoformat()}, 3),
        ({}, lambda: {"eta": in_hours(-2)}, 1),
        ({}, lambda: {"countdown": 900 * HOUR}, 7 * 24),
        ({}, lambda: {"countdown": HOUR, "expires": 1.5 * HOUR}, 1.5),
        ({}, lambda: {"expires": in_hours(0.1)}, 0.1),
        ({"expires": 0.5 * HOUR}, dict, 0.5),
    ],
)
def test_a_reservation_lasts_from_when_its_task_is_due_but_not_beyond_its_expiry(site, settings, options, hours):
    started = time.monotonic()
    site.define(**settings).apply_async(("north",), **options())
    assert hours * HOUR - 1 <= site.expires_in() + (time.monotonic() - started)
    assert site.expires_in() <= hours * HOUR + (time.monotonic() - started)


def test_a_lock_on_a_parent_is_no_duplicate(site, monkeypatch, caplog):
    monkeypatch.setattr(reservations, "REQUEST_TIMEOUT_S", 0.2)
    with site.client.lock("celery", holder="an operator"):
        assert site.define().delay("north").id != "an operator"
    assert (site.count(), "without a reservation" in caplog.text) == (1, True)


@pytest.mark.parametrize("endpoints", ["tcp://127.0.0.1:9", None])
def test_without_the_service_the_sender_warns_and_sends(site, monkeypatch, caplog, endpoints):
    monkeypatch.setattr(reservations, "REQUEST_TIMEOUT_S", 0.05)
    monkeypatch.setattr(settings, "_configured", None)
    lessor.configure(endpoints)
    export = site.define()
    assert export.delay("north").id != export.delay("north").id
    assert (site.count(), caplog.text.count("without a reservation")) == (2, 2)


def test_a_refused_extension_is_logged(site, caplog):
    site.client.create_namespace(site.client.namespace, ttl_max=reservations.TTL_S)
    site.define().delay("north")
    assert (site.count(), "was not extended" in caplog.text) == (1, True)


# --- headers and options ---------------------------------------------------------------------------------------------

TOMORROW = dt.datetime.now(dt.UTC) + dt.timedelta(days=1)
SCOPES = [
    {},
    {"headers": {"tenant": "acme"}},
    {"headers": {"tenant": "globex"}},
    {"headers": {"headers": {"tenant": "initech"}}},
    {"headers": {"baggage_owner": "acme"}},
    {"stamped_headers": ["tenant"], "tenant": "hooli"},
    {"queue": "host1"},
    {"queue": "host2"},
    {"exchange": "hosts", "routing_key": "host1"},
    {"countdown": HOUR},
    {"countdown": 2 * HOUR},
    {"eta": TOMORROW},
    {"expires": HOUR},
    {"expires": 2 * HOUR},
    {"expires": TOMORROW},
    {"ignore_result": True},
]
ACME = {"headers": {"tenant": "acme"}}


def send(task, **options):
    return task.apply_async(("north",), **options).id


@pytest.mark.parametrize("unique_on", [None, ["store"]])
def test_a_call_is_a_duplicate_only_with_the_same_headers_queue_and_times(site, unique_on):
    task = site.define(unique_on=unique_on)
    first, second = ([send(task, **options) for options in SCOPES] for _ in range(2))
    assert (len(set(first)), second) == (len(SCOPES), first)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ({}, {"countdown": 0, "eta": None, "expires": None, "headers": {}, "queue": None, "ignore_result": False}),
        ({}, {"headers": {"celery_beat_task": True, "periodic_task_name": "nightly"}}),
        ({}, {"headers": {"traceparent": "1", "baggage": "2", "X-B3-TraceId": "3", "headers": {"sentry-trace": "4"}}}),
        ({"headers": {"request_id": 1}}, {"headers": {"request_id": 2, "headers": {"request_id": 2}}}),
        (ACME, {"headers": {"tenant": "acme", "headers": {"tenant": "acme"}}}),
        ({"countdown": 60}, {"countdown": 60.0}),
        ({"eta": TOMORROW}, {"eta": TOMORROW.astimezone(dt.timezone(dt.timedelta(hours=2))).isoformat()}),
    ],
)
def test_what_says_nothing_about_the_work_does_not_count(site, one, other):
    task = site.define(unique_ignore_headers=["request_id"])
    assert send(task, **one) == send(task, **other)


def test_a_header_that_cannot_be_compared_equals_no_other(site, monkeypatch):
    monkeypatch.setattr(site.app.amqp, "send_task_message", Mock())
    task, headers = site.define(), {"tenant": object()}
    assert send(task, headers=headers) != send(task, headers=headers)


@pytest.mark.parametrize("place", ["base class", "send_task", "router"])
def test_a_tenant_counts_wherever_it_is_added(site, monkeypatch, place):
    def add_tenant(function):
        return lambda *args, **options: function(*args, **options | {"headers": {"tenant": tenant}})

    class TenantTask(celery.Task):
        apply_async = add_tenant(celery.Task.apply_async)

    if place == "send_task":
        monkeypatch.setattr(site.app, "send_task", add_tenant(site.app.send_task))
    if place == "router":
        site.app.conf.task_routes = [lambda *_, **__: {"queue": tenant}]
    task, ids = site.define(base=type("Base", (Unique, TenantTask), {}) if place == "base class" else Unique), []
    for tenant in ["acme", "globex", "acme"]:  # noqa: B007 - the functions above read it
        ids.append(send(task))  # noqa: PERF401 - they would not see a comprehension's variable
    assert ids[0] == ids[2] != ids[1]


@pytest.mark.parametrize(
    ("options", "routes"),
    [
        ({"queue": "own", "expires": HOUR}, None),
        ({"exchange": "hosts", "routing_key": "own"}, None),
        ({}, {"export": "own"}),
        ({}, {"exp*": {"queue": "own", "routing_key": "key", "headers": {"team": "shop"}}}),
        ({}, {"export": {"priority": 3}}),
        ({"queue": "own"}, {"export": {"queue": "overridden"}}),
        ({}, [lambda *_, **__: None, {"other": "other"}, {"export": "own"}]),
    ],
)
@pytest.mark.filterwarnings(r"ignore:\s*The '\w+' task attribute is deprecated")
def test_a_plain_call_keeps_the_name_of_earlier_releases_whatever_its_task_has(site, options, routes):
    """Do not update the hash, which is that of 0.14.0."""
    site.app.conf.task_routes = routes
    task = site.define(**options)
    first = send(task)
    assert [view.path[2] for view in site.client.leases()] == ["3e5a69116c8414c8d9595339c821f112"]
    assert first == send(task, **options) != send(task, queue="another")


@pytest.mark.parametrize("protocol", [1, 2])
@pytest.mark.parametrize("how", ["retry", "before_start", "put back"])
def test_a_task_that_is_sent_again_still_counts_as_its_call(site, how, protocol):
    def export(self, store):
        if how == "retry" and not self.request.retries:
            self.retry(countdown=9)
        return send_elsewhere(**options)

    def before_start(self, *_):
        if how == "before_start" and not self.request.retries:
            self.retry(countdown=9)

    def send_elsewhere(**options):
        return elsewhere(lambda: send(task, **options))

    def take():
        message = site.take()
        ours = {name: value for name, value in message.headers.items() if name.startswith("lessor_")}
        if protocol == 1:  # a worker then has the headers only in `request.headers`
            message.headers = {name: message.headers[name] for name in message.headers.keys() - ours}
        message.headers["headers"] = ACME["headers"] | (ours if protocol == 1 else {})  # Sentry's copy lacks ours
        return message

    task, options = site.define(export, bind=True, before_start=before_start), ACME | {"countdown": 1, "expires": HOUR}
    first = send(task, **options)
    with site.client.lock(("celery", "export", hash_options("export", {"store": "north"}), "running")) as lease:
        if how != "put back":
            lease.release()
        assert site.deliver(take())[0] == "RETRY"
    assert (send(task, **options), site.count()) == (first, 1)
    assert (site.deliver(take()), site.holders()) == (("SUCCESS", first), [])


def test_tasks_that_differ_only_in_their_headers_take_turns(site):
    def export(store):
        return elsewhere(site.deliver)[0]

    task = site.define(export)
    send(task), send(task, **ACME)
    assert site.deliver() == ("SUCCESS", "RETRY")


@pytest.mark.parametrize("headers", [{}, ACME["headers"]])
def test_the_run_of_a_task_from_send_task_drops_only_calls_with_its_headers(site, headers):
    def export(store):
        return [elsewhere(lambda each=each: send(task, headers=each)) == first.id for each in ({}, ACME["headers"])]

    task = site.define(export)
    first = site.app.send_task("export", ("north",), headers=headers)
    assert site.deliver() == ("SUCCESS", [not headers, bool(headers)])


@each_until
def test_a_successor_has_its_own_headers_queue_and_expiry(site, unique_until):
    def call(task):
        again = elsewhere(send, task)
        return again, [send(task, **each) for each in (ACME, {"queue": "host1"}, {"expires": HOUR})]

    again, ids = run_once(site, call, unique_until=unique_until)
    task = site.app.tasks["export"]
    assert len({again, *ids}) == 4
    assert [send(task, **each) for each in (ACME, {"queue": "host1"}, {"expires": HOUR})] == ids


@each_until
@pytest.mark.parametrize("options", [{}, {"countdown": 5}])
def test_a_successor_counts_as_having_its_senders_time_only_if_it_is_due_later(site, unique_until, options):
    def export(store):
        return send(task, countdown=HOUR), send(task, **ACME)

    task = site.define(export, unique_until=unique_until)
    send(task, **options)
    later, at_once = site.deliver()[1]
    assert (send(task, **options), send(task, **ACME)) == (later, at_once)


@each_until
def test_a_task_whose_successor_has_other_options_keeps_one_chain(site, unique_until):
    def export(store):
        return send(task, countdown=60, queue="chains")

    task = site.define(export, unique_until=unique_until)
    assert len({send(task) and site.deliver()[1] for _ in range(3)}) == 1


@each_until
@pytest.mark.parametrize("unique_on", [None, ["store"]])
@pytest.mark.parametrize(("outside", "own"), [({"expires": HOUR}, {}), ({}, {"expires": HOUR})])
def test_the_calls_of_a_watchdog_keep_one_chain(site, unique_until, unique_on, outside, own):
    def export(store, pages=1):
        send(task, countdown=60, **own)

    task = site.define(export, unique_until=unique_until, unique_on=unique_on)
    for _ in range(3):
        send(task, **outside)
        for message in [site.take() for _ in range(site.count())]:
            site.deliver(message)
    assert site.count() == 1


def test_extra_chains_are_listed_and_merge_under_the_settings_that_the_manual_advises(site):
    def export(store):
        send(task, countdown=60)

    task = site.define(export, unique_until="start")
    for _ in range(3):
        send(task, task_id=str(uuid.uuid4()))
    for message in [site.take() for _ in range(3)]:
        site.deliver(message)
    assert site.count() == 1
    assert site.holders() == [site.take().headers["id"]]


@each_until
def test_a_successor_with_other_arguments_does_not_join_another_chain(site, unique_until):
    def export(store, page):
        return task.delay(store, page + 1).id

    task = site.define(export, unique_until=unique_until, unique_on=["store"])
    task.apply_async(("north", 1), expires=HOUR)
    other = task.delay("north", 7)
    assert site.deliver()[1] != other.id


def test_a_task_that_passes_on_its_headers_does_not_pass_on_its_scope(site):
    def export(self, store):
        if self.request.headers["tenant"] == "acme":
            return site.app.send_task("export", (store,), headers=self.request.headers | {"tenant": "globex"}).id
        return elsewhere(lambda: send(task, **ACME))

    task = site.define(export, bind=True)
    send(task, **ACME)
    assert site.deliver()[1] != site.deliver()[1]


@each_until
def test_two_successors_for_another_tenant_that_are_due_at_different_times_are_both_sent(site, unique_until):
    def call(task):
        return len({send(task, countdown=seconds, **ACME) for seconds in (60, HOUR, 60)})

    assert run_once(site, call, unique_until=unique_until) == 2


def test_a_base_class_does_not_take_a_duplicate_for_a_failure(site):
    class Forgiving(celery.Task):
        def apply_async(self, *args, **options):
            with suppress(Exception):
                return super().apply_async(*args, **options)

    task = site.define(base=type("Base", (Unique, Forgiving), {}))
    assert send(task) == send(task)


class Deferred(celery.Task):
    """Puts off the sending, as until a commit."""

    sends: list

    def apply_async(self, *args, **options):
        self.sends.append(functools.partial(super().apply_async, *args, **options))


class DeferringMixin:
    sends: list

    def apply_async(self, *args, **options):
        self.sends.append(functools.partial(super().apply_async, *args, **options))


class Unrelated(celery.Task):
    def apply_async(self, *args, **options):
        return super().apply_async(*args, **options)


def combine(*bases):
    return type("Base", bases, {})


@pytest.mark.parametrize(
    "make_base",
    [
        lambda: combine(Unique, Deferred),
        lambda: combine(Unique, DeferringMixin, celery.Task),
        lambda: combine(combine(Unique, Deferred), Unrelated),
        lambda: combine(combine(Unique, Unrelated), Deferred),
    ],
)
def test_a_call_that_a_later_base_class_puts_off_is_refused_and_never_sent(site, make_base):
    task = site.define(base=make_base(), sends=[])
    with pytest.raises(lessor.BadRequest, match=r"task export .*Deferr.* before Unique"):
        task.delay("north")
    with pytest.raises(lessor.BadRequest, match="before Unique"):
        task.sends.pop()()  # the caller has caught the error, and commits
    assert (site.count(), site.holders()) == (0, [])


def test_the_order_that_the_refusal_and_the_manual_advise_drops_duplicates(site):
    site.app.task_cls = Deferred
    with pytest.raises(lessor.BadRequest) as caught:
        site.define(base=combine(Unique, site.app.Task), name="refused", sends=[]).delay("north")
    advice, names = re.search(r"`(class .*?)`", str(caught.value))[1], {"app": site.app, "Unique": Unique}
    assert advice in manual_text()
    exec(f"{advice}: pass", names)
    task = site.define(base=names["AppUnique"], sends=[])
    task.delay("north"), task.delay("north")
    assert len({each().id for each in task.sends}) == site.count() == 1


@pytest.mark.parametrize(
    "make_base",
    [
        lambda: combine(Deferred, Unique),
        lambda: combine(Deferred, Unique, abc.ABC),
        lambda: combine(DeferringMixin, Unique),
        lambda: combine(Deferred, combine(Unique, Unrelated)),
    ],
)
def test_a_call_that_an_earlier_base_class_puts_off_is_compared_when_it_is_sent(site, caplog, make_base):
    task = site.define(base=make_base(), sends=[])
    forget_warnings()
    for store in ["rolled back", "north", "north", "south"]:
        task.delay(store)
    assert site.holders() == []
    first, again, other = [each().id for each in task.sends[1:]]
    assert (first, site.count(), "not dropped" in caplog.text) == (again, 2, False)
    assert sorted(site.holders()) == sorted([first, other])
    site.deliver(), site.deliver()
    assert (site.runs, site.holders()) == (["north", "south"], [])


def test_a_call_that_is_put_off_counts_with_the_arguments_and_headers_of_its_sending(site, monkeypatch):
    def send_task(*args, **options):
        return celery.Celery.send_task(site.app, *args, **options | {"headers": {"tenant": tenant}})

    monkeypatch.setattr(site.app, "send_task", send_task)
    task, stores, ids = site.define(base=combine(Deferred, Unique), sends=[]), ["north"], []
    task.delay(stores), task.delay(["north"]), task.delay(["north"]), task.delay(["north"])
    stores.append("south")
    for tenant, each in zip(["acme", "acme", "globex", "acme"], task.sends, strict=True):  # noqa: B007 - read above
        ids.append(each().id)
    assert (len(set(ids)), ids[1]) == (3, ids[3])


@pytest.mark.parametrize("options", [{"task_id": "7"}, {"link": celery.signature("other")}])
def test_an_awaited_call_that_is_put_off_is_always_sent(site, options):
    task = site.define(base=combine(Deferred, Unique), sends=[])
    task.delay("north"), task.apply_async(("north",), **options)
    assert len({each().id for each in task.sends}) == site.count() == 2


def test_a_retry_that_a_later_base_class_puts_off_is_not_lost(site):
    def export(store):
        raise task.retry(countdown=0)

    task = site.define(export, base=combine(Unique, Deferred), sends=[])
    site.app.send_task("export", ["north"])
    assert site.deliver()[0] == "RETRY"
    task.sends.pop()()
    assert site.count() == 1


def test_a_call_whose_result_is_returned_before_its_sending_is_always_sent(site, caplog):
    class Promising(Deferred):
        def apply_async(self, *args, **options):
            super().apply_async(*args, **options)
            return self.AsyncResult(options["task_id"])

    task = site.define(base=combine(Unique, Promising), sends=[])
    forget_warnings()
    promised = [task.delay("north").id for _ in range(2)]
    assert ([each().id for each in task.sends], site.count()) == (promised, 2)
    assert caplog.text.count("duplicates of the task export are not dropped") == 1


def test_a_send_task_that_puts_off_the_sending_causes_a_warning_since_no_order_would_help(site, caplog, monkeypatch):
    def send_task(*args, **options):
        sends.append(functools.partial(celery.Celery.send_task, site.app, *args, **options))

    monkeypatch.setattr(site.app, "send_task", send_task)
    task, sends = site.define(), []
    forget_warnings()
    task.delay("north"), task.delay("north")
    assert len({each().id for each in sends}) == site.count() == 2
    assert caplog.text.count("duplicates of the task export are not dropped") == 1


@pytest.mark.parametrize(
    "send", [lambda late: late(), lambda late: elsewhere(copy_context().run, late)], ids=["here", "another thread"]
)
def test_a_successor_that_is_put_off_is_no_duplicate_of_its_caller(site, send):
    def export(store):
        task.delay(store)
        send(task.sends.pop())

    task = site.define(export, base=combine(Deferred, Unique), sends=[])
    task.delay("north")
    task.sends.pop()()
    for _ in range(3):
        assert (site.deliver()[0], site.count()) == ("SUCCESS", 1)


@pytest.mark.parametrize("options", [{"unique_until": "end"}, {"unique_until": "start", "unique_on": ["store"]}])
def test_equal_successors_that_are_sent_as_the_function_commits_are_one(site, options):
    def export(store):
        task.delay(store), task.delay(store)
        while task.sends:
            task.sends.pop(0)()

    task = site.define(export, base=combine(Deferred, Unique), sends=[], **options)
    task.delay("north")
    task.sends.pop()()
    for _ in range(3):
        assert (site.deliver()[0], site.count()) == ("SUCCESS", 1)


def test_with_start_a_successor_that_is_sent_after_the_run_does_not_share_an_earlier_one(site):
    class Atomic(Deferred):
        def __call__(self, *args, **kwargs):
            super().__call__(*args, **kwargs)
            site.take()  # the first successor can start before the commit
            self.sends.pop()()

    def export(store):
        task.delay(store)
        task.sends.pop()()
        task.delay(store)

    task = site.define(export, base=combine(Atomic, Unique), sends=[], unique_until="start")
    task.delay("north")
    task.sends.pop()()
    assert (site.deliver()[0], site.count()) == ("SUCCESS", 1)


def test_a_base_class_may_send_a_successor_at_once_and_return_nothing(site):
    class Silent(celery.Task):
        def apply_async(self, *args, **options):
            super().apply_async(*args, **options)  # as `on_commit` does outside a transaction

    def export(store):
        task.delay(store)

    task = site.define(export, base=combine(Unique, Silent))
    task.delay("north")
    assert (site.deliver()[0], site.count()) == ("SUCCESS", 1)


def test_the_bases_of_a_class_stay_as_they_were_written():
    assert combine(Unique, Unrelated).__bases__ == (Unique, Unrelated)


# --- names and mistakes ----------------------------------------------------------------------------------------------


def test_the_names_are_those_of_earlier_releases_and_hide_the_arguments(site):
    """Do not update this test: during a deploy, two releases would no longer exclude each other."""

    def export(store, options=None):
        seen.extend(site.client.leases())

    call, seen = ("celery", "export", "fe425569fc942338d260db3c67d04a62"), []
    values = {"b": (1, 2.5, None), 3: dt.date(2027, 1, 31), "a": [uuid.UUID(int=7), Decimal("1.10"), "é"]}
    site.define(export).apply_async(("north", values), task_id="7")
    seen.extend(site.client.leases())
    site.deliver()
    assert [({resource.path for resource in view.resources}, view.holder, view.data) for view in seen] == [
        ({(*call, "active"), ("celery", "export", "id", "7")}, "7", b""),
        ({(*call, "active"), (*call, "running")}, "7", b""),
    ]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"unique_on": ["shop"]}, "unique_on .* 'shop'.*: store, pages"),
        ({"unique_on": "store"}, r"unique_on .* \['store'\]"),
        ({"unique_on": 1}, "unique_on"),
        ({"unique_for": 0}, "unique_for"),
        ({"unique_for": None}, "unique_for"),
        ({"unique_for": "soon"}, "unique_for"),
        ({"unique_for": "8d"}, "unique_for"),
        ({"unique_until": "started"}, 'unique_until .* "end" or "start"'),
        ({"unique_until": None}, "unique_until"),
        ({"unique_ignore_headers": "trace"}, r"unique_ignore_headers .* \['trace'\]"),
        ({"unique_ignore_headers": [1]}, "unique_ignore_headers"),
    ],
)
@pytest.mark.parametrize("place", ["decorator", "annotations"])
def test_a_wrong_option_is_named_before_anything_is_sent(site, options, text, place):
    if place == "annotations":
        site.app.conf.task_annotations, options = {"export": options}, {}
    with pytest.raises(lessor.BadRequest, match=text):
        site.define(**options).delay("north")
    assert (site.count(), site.holders()) == (0, [])


@pytest.mark.parametrize("is_eager", [False, True])
def test_a_task_without_unique_until_is_refused_but_the_others_are_sent(site, is_eager):
    site.app.conf.task_always_eager = is_eager
    omitted, other = site.app.task(do_nothing, base=Unique, name="reindex", shared=False), site.define()
    other.delay("north")
    with pytest.raises(lessor.BadRequest, match=r'unique_until of the task reindex .* not set.*"end".*"start"'):
        omitted.delay()
    other.delay("south")
    assert site.count() + len(site.runs) == 2


def test_a_worker_does_not_start_and_names_each_task_without_unique_until(site):
    site.app.conf.task_annotations = {"annotated": {"unique_until": "start"}}
    for name in ("first", "second", "annotated", "celery.builtin"):
        site.app.task(do_nothing, base=Unique, name=name, shared=False)
    with pytest.raises(SystemExit) as stopped:
        site.app.WorkController(pool="solo")
    assert re.findall(r"unique_until of the task (\S+)", stopped.value.code) == ["first", "second"]


def test_an_argument_that_cannot_be_compared_is_named_unless_it_does_not_count(site):
    site.app.conf.task_serializer = "pickle"
    export = site.define()
    with pytest.raises(lessor.BadRequest, match="argument 'pages' of the task export"):
        export.delay("north", {1, 2})
    with pytest.raises(TypeError, match="store"):
        export.delay()
    assert (site.count(), site.holders()) == (0, [])
    site.define(name="other", unique_on=["store"]).delay("north", {1, 2})
    assert site.count() == 1


def test_a_default_need_not_be_json(site):
    def export(store, age=dt.timedelta(days=1)):
        pass

    task = site.define(export)
    assert task.delay("north").id == task.delay("north").id != task.delay("north", None).id


def test_a_decorator_may_supply_an_argument(site):
    def export(session, store):
        return session, store

    task = site.define(functools.wraps(export)(lambda *args: export("a session", *args)))
    assert task.delay("north").id == task.delay("north").id != task.delay("south").id
    assert site.deliver() == ("SUCCESS", ("a session", "north"))
    with pytest.raises(TypeError, match="decorator"):
        site.define(task.__wrapped__, name="other", unique_on=["store"]).delay("north")


def test_a_model_counts_as_its_dump_only_if_that_loses_nothing(site):
    site.app.conf.task_serializer = "pickle"
    export = site.define()
    assert export.delay(Store(name="north")).id == export.delay(Store(name="north")).id
    with pytest.raises(lessor.BadRequest, match="argument 'store'"):
        export.delay(pydantic.create_model("Login", name=(pydantic.SecretStr, ...))(name="ada"))


def test_pickled_models_of_different_classes_are_no_duplicates_but_take_turns_as_in_earlier_releases(site):
    def export(store):
        return {
            resource.path[3]: resource.path[2]
            for view in site.client.leases()
            if not view.detached
            for resource in view.resources
        }

    site.app.conf.update(task_serializer="pickle")
    task = site.define(export)
    values = [{"name": "north"}, Store(name="north"), Warehouse(name="north")]
    assert len({task.delay(value).id for value in values * 2}) == 3
    reserved = [view.path[2] for view in site.client.leases()]
    names = [site.deliver()[1] for _ in values]
    assert [each["active"] for each in names] == reserved
    assert {each["running"] for each in names} == {names[0]["active"]}


def test_a_model_of_the_class_of_its_default_keeps_the_name_of_earlier_releases(site):
    def export(store=Store(name="north")):  # noqa: B008 - as users write it
        pass

    task = site.define(export, serializer="pickle")
    assert task.delay().id == task.delay(Store(name="north")).id == task.delay({"name": "north"}).id
    assert task.delay(Warehouse(name="north")).id != task.delay().id


def test_a_pickled_model_may_have_an_alias_that_its_dump_lacks(site):
    task = site.define(serializer="pickle")
    assert task.delay(Renamed(orderId=1)).id == task.delay(Renamed(orderId=1)).id != task.delay(Renamed(orderId=2)).id


@pytest.mark.parametrize("serializer", ["json", "pickle"])
@pytest.mark.parametrize("model", [Aliased(orderId=1), Strict(order_id=uuid.UUID(int=7))], ids=["aliased", "strict"])
def test_a_model_that_celery_can_send_has_the_same_name_in_the_queue_and_in_the_run(site, model, serializer):
    def export(order: type(model)):
        return order == model, elsewhere(task.delay, order).id

    if not hasattr(celery.Task, "_dump_pydantic_arguments"):
        pytest.skip("this version of Celery does not send models")
    task = site.define(export, pydantic=True, pydantic_dump_kwargs={"by_alias": True}, serializer=serializer)
    first = task.delay(model)
    assert (task.delay(order=model).id, site.deliver()) == (first.id, ("SUCCESS", (True, first.id)))


def test_celerys_own_tasks_are_not_unique(site):
    builtin = site.define(name="celery.builtin")
    assert (builtin.delay("north").id != builtin.delay("north").id, site.holders()) == (True, [])


@pytest.mark.slow
def test_importing_lessor_does_not_import_celery():
    program = "import sys, lessor, lessor.adapters; lessor.lock('x'); assert 'celery' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True)


# --- running ---------------------------------------------------------------------------------------------------------


def test_a_task_that_must_wait_is_put_back_with_its_retries_and_one_reservation(site):
    def export(store):
        if task.request.id == first.id:
            for _ in range(3):
                assert elsewhere(site.deliver)[0] == "RETRY"
                assert sorted(site.holders()) == sorted([first.id, second.id])
        return task.request.retries

    task = site.define(export, max_retries=0)
    first, second = task.delay("north"), site.app.send_task("export", kwargs={"store": "north"})
    assert (site.deliver(), site.expires_in() > reservations.TTL_S) == (("SUCCESS", 0), True)
    assert (site.deliver(), site.holders()) == (("SUCCESS", 0), [])


def test_a_process_skips_the_wait_for_a_lock_only_just_after_one_has_timed_out(site, monkeypatch):
    def deliver(store):
        site.app.send_task("export", (store,))
        return site.deliver(next(message for message in iter(site.take, None) if not message.headers["eta"]))[0]

    make_run_lock = Mock(wraps=reservations.make_run_lock)
    monkeypatch.setattr("lessor.adapters.celery.task.make_run_lock", make_run_lock)
    monkeypatch.setattr(contention, "PAUSE_S", HOUR)
    site.define()
    deliver("north")
    with site.client.lock(make_run_lock.call_args.args[0].running):
        assert [deliver(store) for store in ("north", "north", "south")] == ["RETRY", "RETRY", "SUCCESS"]
    assert [deliver("north") for _ in range(2)] == ["SUCCESS"] * 2
    assert [call.kwargs["waits"] for call in make_run_lock.call_args_list] == [True, True, False, True, False, True]


def test_the_memory_of_timeouts_is_brief_and_bounded(monkeypatch):
    memory = contention.Contention()
    monkeypatch.setattr(contention, "PAUSE_S", HOUR)
    for number in range(contention.NAMES_MAX + 1):
        memory.note_timeout((str(number),))
    monkeypatch.setattr(contention, "PAUSE_S", 0)
    memory.note_timeout(("1",))
    assert [memory.should_wait((name,)) for name in "012"] == [True, True, False]


@each_until
@pytest.mark.parametrize(
    ("acks_late", "redelivered", "state"), [(True, True, "SUCCESS"), (False, True, "RETRY"), (True, False, "RETRY")]
)
def test_only_an_unacknowledged_copy_of_a_running_task_waits_for_it(
    site, monkeypatch, unique_until, acks_late, redelivered, state
):
    def export(store):
        if not copies:
            copies.append(pool.submit(site.deliver, message, redelivered=redelivered))
            until(lambda: polled.is_set() or copies[0].done(), "the copy waits, or has been put back")

    copies, polled = [], threading.Event()
    monkeypatch.setattr(reservations, "time", Mock(wraps=time, sleep=lambda _: polled.set()))
    site.define(export, acks_late=acks_late, unique_until=unique_until).delay("north")
    with ThreadPoolExecutor(1) as pool:
        site.deliver(message := site.take())
    assert (copies[0].result()[0], site.count()) == (state, int(state == "RETRY"))


@pytest.mark.parametrize("is_alive", [False, True])
def test_a_copy_is_put_back_if_the_lock_has_another_holder(site, monkeypatch, is_alive):
    site.define(acks_late=True).apply_async(("north",), task_id="own")
    monkeypatch.setattr(reservations, "_is_alive", lambda _: is_alive)
    with site.client.lock((*site.client.leases()[0].path[:3], "running"), holder="another"):
        assert site.deliver(redelivered=True)[0] == "RETRY"


def test_a_copy_pauses_between_attempts_at_a_lock_that_nobody_holds(site, monkeypatch):
    monkeypatch.setattr(reservations, "time", Mock(wraps=time, sleep=Mock()))
    assert reservations.wait_for_own_run(Call("export", "0", "0"), "own", has_waited=True, even_if_dead=False)
    reservations.time.sleep.assert_called_once()


@each_until
@pytest.mark.parametrize("how", ["retry", "autoretry_for"])
def test_a_retry_is_sent_and_keeps_duplicates_out(site, how, unique_until):
    def export(self, store):
        if not self.request.retries:
            raise self.retry() if how == "retry" else ConnectionError

    task = site.define(export, bind=True, autoretry_for=[ConnectionError], unique_until=unique_until)
    first = task.delay("north")
    assert (site.deliver()[0], task.delay("north").id, site.count()) == ("RETRY", first.id, 1)
    assert (site.deliver()[0], site.holders()) == ("SUCCESS", [])


@pytest.mark.parametrize("error", [ValueError(), lessor.AcquireTimeout("its own"), lessor.ServiceBusy("its own")])
@pytest.mark.parametrize("place", ["run", "before_start"])
def test_a_failure_frees_the_name_and_is_not_put_back(site, error, place):
    def fail(*_):
        raise error

    task = site.define(fail) if place == "run" else site.define(before_start=fail)
    task.delay("north")
    assert (site.deliver(), site.holders(), site.count()) == (("FAILURE", error), [], 0)


def test_a_reservation_counts_only_while_the_worker_that_has_signed_it_holds_its_name(site):
    task, worker = site.define(), receipts.Receipts()
    waiting, left = task.delay("north").id, task.delay("south").id
    worker._worker, worker._unsigned = "one", {("export", waiting): lambda: False, ("export", left): lambda: True}
    worker._sign_batch()
    (lease,) = site.client.describe(("celery", "celery.workers", "one"))
    assert [reservations.find_reservation("export", each).data for each in (waiting, left)] == [b"one", b""]
    assert task.delay("north").id == waiting
    site.client.release(lease.token)
    assert (task.delay("south").id, task.delay("north").id == task.delay("north").id != waiting) == (left, True)


@pytest.mark.parametrize("exitcode", [None, 0, 1])
def test_only_a_clean_shutdown_extends_a_workers_lease(site, monkeypatch, exitcode):
    monkeypatch.setattr(adapter, "_receipts", worker := receipts.Receipts())
    worker._lease = reservations.hold_worker_name("one")
    signals.worker_shutdown.send(Mock(exitcode=exitcode))
    assert (site.expires_in() > reservations.TTL_S) == (not exitcode)
    worker._lease.release()


def test_a_worker_that_discards_a_task_frees_its_name(site):
    export = site.define()
    signals.task_revoked.send(export, request=Context(id=export.delay("north").id))
    signals.task_unknown.send(None, name="export", id=export.delay("south").id)
    signals.task_failure.send(export, task_id=export.delay("west").id)  # as the parent of a dead process does
    assert site.holders() == []


@pytest.mark.parametrize(
    ("hook", "is_queued"),
    [
        ({"before_start": Mock(side_effect=Ignore)}, False),
        ({"__call__": lambda *_: "cached"}, False),
        ({"before_start": lambda self, *_: self.retry()}, True),
    ],
    ids=["ignored", "not called", "retried"],
)
def test_a_task_that_is_skipped_keeps_its_name_only_if_it_is_queued_again(site, hook, is_queued):
    result = site.define(**hook).delay("north")
    site.deliver()
    assert (site.runs, site.holders()) == ([], [result.id] * is_queued)


def test_a_worker_makes_no_request_just_after_one_has_had_no_response(site, monkeypatch):
    monkeypatch.setattr(outage, "PAUSE_S", HOUR)
    export = site.define()
    ids = [export.delay(store).id for store in range(3)]
    down = Mock(side_effect=lessor.Unavailable("down", indefinite=False))
    monkeypatch.setattr(reservations, "default_client", down)
    assert [site.deliver()[0] for _ in ids] == ["RETRY"] * 3
    signals.task_revoked.send(export, request=Context(id=ids[0]))
    assert (down.call_count, site.count()) == (1, 3)


def test_a_worker_whose_code_has_another_default_still_ends_the_reservation(site):
    def export(store, pages=2):
        pass

    site.define().delay("north")
    del site.app.tasks["export"]
    site.define(export)
    assert (site.deliver()[0], site.holders()) == ("SUCCESS", [])


@pytest.mark.parametrize("is_elsewhere", [False, True])
def test_a_worker_warns_if_the_sender_has_made_its_reservation_elsewhere(site, caplog, is_elsewhere):
    forget_warnings()
    site.define().apply_async(("north",), headers={"tenant": "acme"})
    site.app.send_task("export", ("south",))
    if is_elsewhere:
        lessor.configure(namespace=f"{site.client.namespace}-other")
    assert (message := site.take()).headers["tenant"] == "acme"
    assert (site.deliver(message)[0], site.deliver()[0]) == ("SUCCESS", "SUCCESS")
    assert caplog.text.count("is missing") == is_elsewhere


def test_the_manuals_class_for_a_flask_factory_has_the_context_and_the_lock(site):
    flask, names = pytest.importorskip("flask"), {"Unique": Unique}
    exec(re.search(r"class FactoryUnique.*?(?=```)", manual_text(), re.DOTALL)[0], names)

    def export(store):
        return flask.current_app.name, [view.detached for view in site.client.leases()]

    class FlaskTask(celery.Task):
        def __call__(self, *args, **kwargs):
            with flask.Flask("shop").app_context():
                return self.run(*args, **kwargs)

    task = site.define(export, base=names["FactoryUnique"])
    site.app.Task = FlaskTask
    task.delay("north")
    assert site.deliver() == ("SUCCESS", ("shop", [False]))


def test_the_manuals_loop_frees_all_reservations_of_one_task(site):
    export, other = site.define(name="exports.export"), site.define(name="exports.exporter").delay(0)
    for store in range(3):
        export.delay(store)
    exec(example('("celery", "exports.export")').text, {"lessor": lessor})
    assert site.holders() == [other.id]


def test_a_backlog_that_exceeds_a_quota_drains(site):
    site.client.create_namespace(site.client.namespace, claims_max=3)
    export = site.define()
    ids = [export.delay(store).id for store in range(6)]
    assert export.delay(0).id == ids[0]
    messages = [site.take() for _ in range(6)]
    assert [site.deliver(message)[0] for message in reversed(messages)] == ["RETRY"] * 3 + ["SUCCESS"] * 3
    assert [site.deliver()[0] for _ in range(3)] == ["SUCCESS"] * 3
    assert (sorted(site.runs), site.holders(), site.count()) == (list(range(6)), [], 0)


@pytest.mark.parametrize(
    ("error", "state"),
    [
        (lessor.Unavailable("down", indefinite=False), "RETRY"),
        (lessor.AcquireTimeout("down", indefinite=True), "RETRY"),
        (lessor.KeyRefused("refused", indefinite=False), "FAILURE"),
        (lessor.NotAllowed("refused"), "FAILURE"),
        (lessor.NoSuchNamespace("refused"), "FAILURE"),
        (lessor.BadRequest("refused"), "FAILURE"),
    ],
)
@pytest.mark.parametrize("step", ["_acquire", "release"])
def test_an_outage_puts_a_task_back_but_a_refusal_fails_it(site, monkeypatch, error, state, step):
    site.define().delay("north")
    monkeypatch.setattr(f"lessor.client.sync.lease_client.LeaseClient.{step}", Mock(side_effect=error))
    found, cause = site.deliver()
    assert (found, getattr(cause, "exc", cause), site.count(), site.runs) == (state, error, int(state == "RETRY"), [])


@pytest.mark.parametrize("is_blocked", [False, True])
def test_a_write_lease_that_a_failure_has_left_is_not_extended(site, monkeypatch, is_blocked):
    """It keeps its own task from running, so that task would be put back forever."""
    with monkeypatch.context() as patch:
        patch.setattr(lessor.Lease, "share", Mock(side_effect=lessor.Unavailable("down", indefinite=True)))
        if is_blocked:
            patch.setattr(lessor.Lease, "release", Mock())
        site.define().delay("north")
    until(lambda: is_blocked or not site.holders(), "the release")
    assert site.deliver()[0] == ("RETRY" if is_blocked else "SUCCESS")
    assert not is_blocked or site.expires_in() <= reservations.TTL_S


def test_direct_and_eager_calls_do_not_use_lessor(site, monkeypatch):
    monkeypatch.setattr(reservations, "default_client", Mock(side_effect=AssertionError))
    export = site.define()
    export("direct"), export.run("run"), export.apply(("apply",), throw=True)
    site.app.conf.update(task_always_eager=True, task_eager_propagates=True)
    export.delay("eager"), export.map(["map"]).delay(), export.chunks([("chunks",)], 1).apply_async()
    assert site.runs == ["direct", "run", "apply", "eager", "map", "chunks"]


def test_a_task_can_call_itself_directly(site):
    def export(depth, store):
        return depth and task(depth - 1, store) + 1

    task = site.define(export, unique_on=["store"])
    task.delay(3, "north")
    assert site.deliver() == ("SUCCESS", 3)


def test_a_class_that_replaces_call_and_init_still_takes_its_lock(site):
    class Export(Unique):
        name = "export"
        unique_until = "end"

        def __init__(self):
            self.label = "held by"

        def __call__(self, *args, **kwargs):
            return self.run(*args, **kwargs)

        def run(self, store):
            return self.label, [(view.holder, view.detached) for view in site.client.leases()]

    result = site.app.register_task(Export).delay("north")
    assert site.deliver() == ("SUCCESS", ("held by", [(result.id, False)]))
