"""`Unique` against a real node, with Celery's own tracer and a broker in memory. tests/frameworks has real workers."""

import datetime as dt
import functools
import re
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from unittest.mock import Mock

import pytest

import lessor
from lessor.client.shared import client_ref, settings
from lessor.client.sync.connection import BlockingConnection

from ..docs.manual import manual_text
from ..support.given_warnings import forget_warnings
from ..support.waiting import until

celery = pytest.importorskip("celery")

from celery import chain, group, signals  # noqa: E402 - after the skip
from celery.app.task import Context  # noqa: E402
from celery.app.trace import build_tracer  # noqa: E402
from celery.exceptions import Ignore  # noqa: E402

from lessor.adapters.celery import Unique, outage, reservations  # noqa: E402

HOUR = 3600


class Site:
    """An application, whose messages wait until the test delivers them."""

    def __init__(self, client, connection):
        self.client, self.runs = client, []
        self.app = connection.app
        self._queue = connection.SimpleQueue(self.app.amqp.queues[self.app.conf.task_default_queue], no_ack=True)

    def define(self, function=None, **options):
        def export(store, pages=1):
            self.runs.append(store)

        return self.app.task(function or export, **{"base": Unique, "name": "export", "shared": False} | options)

    def count(self):
        return self._queue.qsize()

    def take(self):
        return self._queue.get_nowait()

    def deliver(self, message=None):
        """Run the next message as a worker's process does, and return its state and its exception or value."""
        message, outcomes = message or self.take(), []
        (args, kwargs, embedded), headers = message.decode(), message.headers
        task = self.app.tasks[headers["task"]]
        request = headers | embedded | {"delivery_info": {"exchange": "", "routing_key": self._queue.queue.name}}

        def record(state, retval, **_):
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
    lessor.configure(namespace_url)
    with (
        lessor.connect(namespace_url) as client,
        celery.Celery(broker="memory://", set_as_current=False, fixups=[]) as app,
    ):
        app.conf.task_default_queue = str(uuid.uuid4())
        with app.connection() as connection:
            connection.app = app
            yield Site(client, connection)


def elsewhere(function, *args):
    """Call a function outside the current task."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


# --- sending ---------------------------------------------------------------------------------------------------------


def test_equal_calls_share_one_task_until_it_has_run(site):
    export = site.define()
    first = export.delay("north")
    equal = [export.delay("north", 1), export.delay(pages=1, store="north"), export.s("north").apply_async(countdown=9)]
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
    monkeypatch.setattr(site.app, "send_task", Mock(side_effect=ConnectionError))
    with pytest.raises(ConnectionError):
        export.delay("north")
    until(lambda: not site.holders(), "the release")


def test_the_reservation_is_short_until_the_task_has_been_sent(site, monkeypatch):
    export, during = site.define(), []
    monkeypatch.setattr(site.app, "send_task", lambda *_, **__: during.append(site.expires_in()))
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
    ],
)
@pytest.mark.parametrize("place", ["decorator", "annotations"])
def test_a_wrong_option_is_named_before_anything_is_sent(site, options, text, place):
    if place == "annotations":
        site.app.conf.task_annotations, options = {"export": options}, {}
    with pytest.raises(lessor.BadRequest, match=text):
        site.define(**options).delay("north")
    assert (site.count(), site.holders()) == (0, [])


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
    pydantic = pytest.importorskip("pydantic")
    site.app.conf.task_serializer = "pickle"
    export, store = site.define(), pydantic.create_model("Store", name=(str, ...))(name="north")
    assert export.delay({"name": "north"}).id == export.delay(store).id
    with pytest.raises(lessor.BadRequest, match="argument 'store'"):
        export.delay(pydantic.create_model("Login", name=(pydantic.SecretStr, ...))(name="ada"))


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


@pytest.mark.parametrize("how", ["retry", "autoretry_for"])
def test_a_retry_is_sent_and_keeps_duplicates_out(site, how):
    def export(self, store):
        if not self.request.retries:
            raise self.retry() if how == "retry" else ConnectionError

    task = site.define(export, bind=True, autoretry_for=[ConnectionError])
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

        def __init__(self):
            self.label = "held by"

        def __call__(self, *args, **kwargs):
            return self.run(*args, **kwargs)

        def run(self, store):
            return self.label, [(view.holder, view.detached) for view in site.client.leases()]

    result = site.app.register_task(Export).delay("north")
    assert site.deliver() == ("SUCCESS", ("held by", [(result.id, False)]))
