"""When a waiting `Unique` task goes back to its queue, and when it stays. tests/frameworks has a real RabbitMQ."""

import time
from unittest.mock import Mock

import pytest

from ..support.given_warnings import forget_warnings
from . import test_celery  # without Celery, that module also skips this one

# isort: split
from celery import signals
from celery.exceptions import OperationalError, SoftTimeLimitExceeded
from kombu import Exchange, Queue

from lessor.adapters.celery import put_back, reservations

site = test_celery.site

LIMITS = [(place, kind) for place in ("call", "task", "app", "worker") for kind in ("time_limit", "soft_time_limit")]

DEATHS = {"x-death": [{"queue": "celery_delayed_1"}], "x-first-death-queue": "celery_delayed_1"}


def send(site, place="", kind="", **options):
    """Queue the task `own`, with a time limit in this place. Return the lock of an earlier run of it."""
    limit = {kind: 600}
    if place == "app":
        site.app.conf[f"task_{kind}"] = 600
    worker = {"time_limit": None, "soft_time_limit": None} | (limit if place == "worker" else {})
    signals.worker_init.send(Mock(app=site.app, **worker))
    task = site.define(**options, **limit if place == "task" else {})
    task.apply_async(("north",), task_id="own", **limit if place == "call" else {})
    (reservation,) = [view for view in site.client.leases() if view.holder == "own"]
    return site.client.acquire((*reservation.path[:3], "running"), holder="own", ttl=600)


def on_sleep(monkeypatch, module, *actions):
    """Replace the module's next sleeps with these actions."""
    remaining = iter(actions)
    monkeypatch.setattr(module, "time", Mock(wraps=time, sleep=lambda _: next(remaining)()))


def refuse(site, monkeypatch, error):
    monkeypatch.setattr(site.app.amqp, "send_task_message", refusal := Mock(side_effect=error))
    return refusal


def test_a_copy_waits_for_its_own_dead_run(site, monkeypatch):
    lock = send(site, acks_late=True)
    monkeypatch.setattr(reservations, "_is_alive", lambda _: False)
    on_sleep(monkeypatch, reservations, lock.release)
    assert (site.deliver(redelivered=True)[0], site.runs, site.count()) == ("SUCCESS", ["north"], 0)


@pytest.mark.parametrize(("place", "kind"), LIMITS)
def test_a_copy_with_a_time_limit_is_put_back_if_its_own_run_is_dead(site, monkeypatch, place, kind):
    lock = send(site, place, kind, acks_late=True)
    monkeypatch.setattr(reservations, "_is_alive", lambda _: False)
    on_sleep(monkeypatch, reservations, lock.release)
    assert (site.deliver(redelivered=True)[0], site.runs, site.count()) == ("RETRY", [], 1)


@pytest.mark.parametrize("error", [OperationalError(""), ConnectionResetError()], ids=repr)
@pytest.mark.parametrize(("acks_late", "place"), [(False, ""), (True, ""), (False, "task")])
def test_a_refused_task_stays_and_keeps_its_name_until_it_runs(site, monkeypatch, caplog, acks_late, place, error):
    forget_warnings()
    lock, holders = send(site, place, "time_limit", acks_late=acks_late), []
    refusal = refuse(site, monkeypatch, error)
    on_sleep(monkeypatch, put_back, lambda: holders.extend(site.holders()), lock.release)
    assert (site.deliver()[0], site.runs, refusal.call_count) == ("SUCCESS", ["north"], 2)
    assert (holders.count("own"), site.holders().count("own"), caplog.text.count("could not go back")) == (2, 0, 1)


def test_a_refused_task_goes_back_once_the_queue_has_room(site, monkeypatch):
    send(site)
    accept = site.app.amqp.send_task_message
    refusal = refuse(site, monkeypatch, OperationalError(""))
    on_sleep(monkeypatch, put_back, lambda: refusal.configure_mock(side_effect=accept))
    assert (site.deliver()[0], site.count(), site.holders().count("own")) == ("RETRY", 1, 2)


@pytest.mark.parametrize(("place", "kind"), LIMITS)
def test_a_refused_task_with_acks_late_and_a_time_limit_is_requeued(site, monkeypatch, place, kind):
    send(site, place, kind, acks_late=True)
    refuse(site, monkeypatch, OperationalError(""))
    on_sleep(monkeypatch, put_back)
    state, rejection = site.deliver()
    assert (state, rejection.requeue, site.holders().count("own")) == ("REJECTED", True, 2)


@pytest.mark.parametrize("during", ["send", "pause"])
def test_a_soft_time_limit_ends_a_refused_task_and_its_reservation(site, monkeypatch, during):
    send(site, "task", "soft_time_limit")
    error = SoftTimeLimitExceeded()
    refuse(site, monkeypatch, error if during == "send" else OperationalError(""))
    on_sleep(monkeypatch, put_back, *[Mock(side_effect=error)] * (during == "pause"))
    assert (site.deliver(), site.holders().count("own")) == (("FAILURE", error), 1)


@pytest.mark.parametrize("how", ["put back", "retry"])
def test_the_next_message_has_no_record_of_earlier_delays(site, monkeypatch, how):
    def export(self, store):
        raise self.retry()

    monkeypatch.setattr("celery.app.task.X_DEATH_HEADERS", (), raising=False)  # as before Celery 5.6.3
    lock = send(site, function=export, bind=True)
    if how == "retry":
        lock.release()
    (message := site.take()).headers.update(DEATHS, tenant="acme")
    assert site.deliver(message)[0] == "RETRY"
    assert site.take().headers.keys() & {*DEATHS, "tenant"} == {"tenant"}


def test_the_headers_that_rabbitmq_adds_do_not_set_a_task_apart(site):
    def export(store):
        return test_celery.elsewhere(task.delay, store).id

    task = site.define(export)
    first = site.app.send_task("export", ("north",))
    (message := site.take()).headers.update(DEATHS | {"x-delivery-count": 1})
    assert site.deliver(message) == ("SUCCESS", first.id)


@pytest.mark.parametrize(
    ("exchange", "key", "queue"),
    [
        ("shop", "urgent", "fast"),
        ("celery_delayed_0", "0." * 27 + "1.urgent", "fast"),
        ("other", "urgent", None),
        ("shop", "shared", None),
        ("shop", "unknown", None),
    ],
)
def test_a_put_back_names_the_only_queue_that_fits_its_delivery(site, exchange, key, queue):
    keys = {"fast": "urgent", "first": "shared", "second": "shared"}
    for name, routing_key in keys.items():
        site.app.amqp.queues.add(Queue(name, Exchange("shop", "topic"), routing_key))
    put_back.name_own_queue(site.app, options := {"exchange": exchange, "routing_key": key})
    assert options.get("queue") == queue
