"""A Celery application with unique tasks, which record what they do in Redis. `../unique_site.py` drives it.

As a script, it is a sender: it evaluates the expressions that a test pushes to the list named by its argument.
"""

import itertools
import json
import logging
import os
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from importlib import import_module
from logging.handlers import BufferingHandler
from threading import Barrier

import celery
import redis
from celery import Celery, Task, signals

from lessor.adapters.celery import Unique, reservations, results
from lessor.adapters.celery import task as adapter
from lessor.platforms.prctl import set_parent_death_signal

set_parent_death_signal()

SETTINGS = json.loads(os.environ["UNIQUE_TASKS"])
reservations.TTL_S = SETTINGS["ttl_s"]
reservations.REQUEST_TIMEOUT_S = SETTINGS["request_timeout_s"] or reservations.REQUEST_TIMEOUT_S
results.TIMEOUT_S = SETTINGS["request_timeout_s"] or results.TIMEOUT_S
adapter.PUT_BACK_S = 0.3
for constant, value in SETTINGS["constants"].items():
    module, _, attribute = constant.partition(".")
    setattr(import_module(f"lessor.adapters.celery.{module}"), attribute, value)

store = redis.Redis.from_url(SETTINGS["redis"], socket_timeout=None)
app = Celery("shop", broker=SETTINGS["redis"], backend=SETTINGS["redis"])
app.conf.update(task_default_queue=SETTINGS["queue"], worker_lost_wait=0.5, broker_connection_retry_on_startup=True)

bases = {"Unique": Unique, "Task": Task}

if "FlaskTask" in SETTINGS["bases"]:
    import flask

    web = flask.Flask(__name__)

    class FlaskTask(Task):
        """As in Flask's documentation."""

        def __call__(self, *args, **kwargs):
            with web.app_context():
                return self.run(*args, **kwargs)

    bases["FlaskTask"] = FlaskTask

if "DjangoTask" in SETTINGS["bases"]:
    from celery.contrib.django.task import DjangoTask
    from django.conf import settings
    from django.db import transaction

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
    bases["DjangoTask"] = DjangoTask


class Base(*(bases[name] for name in SETTINGS["bases" if __name__ == "__main__" else "worker_bases"])):
    unique_until = "end"


def note(key, kind, request):
    event = {"kind": kind, "id": request.id, "retries": request.retries, "pid": os.getpid()}
    store.rpush(f"events:{key}", json.dumps(event))


@contextmanager
def running(task, key):
    """Record a run. If the test has closed the gate of this key, wait for it to open."""
    note(key, "began", task.request)
    try:
        if store.exists(f"gate:{key}"):
            assert store.brpoplpush(f"open:{key}", f"open:{key}", timeout=240), "the gate was never opened"
        yield
    finally:
        note(key, "ended", task.request)


def note_run_lock(*args, make_run_lock=adapter.make_run_lock, **options):
    if options.get("waits"):
        request = celery.current_task.request
        note(request.args[0], "queued", request)
    return make_run_lock(*args, **options)


def note_poll(path, timeout, list_claims=reservations._list_claims):
    claims = list_claims(path, timeout)
    if path[-1] == "running":
        request = celery.current_task.request
        note(request.args[0], "polled", request)
    return claims


adapter.make_run_lock, reservations._list_claims = note_run_lock, note_poll


@signals.task_retry.connect
def note_retry(request, **_):
    """Celery also sends this signal for a task that is put back."""
    note(request.args[0], "postponed", request)


@signals.task_received.connect
def note_receipt(request, **_):
    store.sadd("received", request.id)


@signals.worker_ready.connect
def note_readiness(**_):
    store.set(f"adapter:{os.getpid()}", adapter.__file__)
    store.sadd("ready", os.getpid())


@app.task(base=Base, bind=True, name="work", max_retries=0)
def work(self, key, size=1):
    with running(self, key):
        return key


@app.task(base=Base, bind=True, name="brief", unique_for=SETTINGS["unique_for_s"])
def brief(self, key):
    with running(self, key):
        return key


@app.task(base=Base, bind=True, name="late", acks_late=True, reject_on_worker_lost=True, max_retries=0)
def late(self, key):
    with running(self, key):
        return key


@app.task(base=Base, bind=True, name="late_once", acks_late=True, max_retries=0)
def late_once(self, key):
    """Celery does not deliver this again when its child is killed."""
    with running(self, key):
        return key


@app.task(base=Base, bind=True, name="refresh", unique_until="start")
def refresh(self, key, retries=0):
    with running(self, key):
        store.delete(f"calls:{key}")
        for _ in range(4):  # so that calls arrive during the run, and their task could overlap it
            store.blpop(f"calls:{key}", timeout=0.05)
        if self.request.retries < retries:
            raise self.retry(countdown=0.02)
        return key


@app.task(base=Base, bind=True, name="fail")
def fail(self, key):
    with running(self, key):
        raise ValueError(key)


@app.task(base=Base, bind=True, name="retry", max_retries=1)
def retry(self, key, countdown=0):
    if not self.request.retries:
        raise self.retry(countdown=countdown)
    with running(self, key):
        return key


@app.task(base=Base, bind=True, name="autoretry", autoretry_for=[OSError], max_retries=1, default_retry_delay=0.1)
def autoretry(self, key):
    if not self.request.retries:
        raise OSError(key)
    with running(self, key):
        return key


@app.task(base=Base, bind=True, name="repeat")
def repeat(self, key, times):
    with running(self, key):
        if store.incr(f"runs:{key}") < times:
            self.delay(key, times)


@app.task(base=Base, name="name_flask_app")
def name_flask_app(key):
    return flask.current_app.name


@app.task(name="plain")
def plain(value):
    return value


def send_at_once(key, count):
    barrier = Barrier(count)

    def send(_):
        barrier.wait(60)
        return work.delay(key).id

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(send, range(count)))


def refresh_until_stopped(keys, retries):
    """Return the key of each call, the number of that key's events before the call, and the call's result."""
    calls = []
    for key in itertools.cycle(keys):
        if store.exists(f"stop:{key}"):
            break
        calls.append((key, store.llen(f"events:{key}"), refresh.delay(key, retries).id))
        store.rpush(f"calls:{key}", 1)
    return calls


def redeliver(task_id):
    """Do what a worker does with a message that has outlasted the visibility timeout."""
    with app.connection_for_read() as connection:
        channel = connection.default_channel
        (tag,) = [tag for tag, message in store.hgetall(channel.unacked_key).items() if task_id.encode() in message]
        channel.qos.restore_by_tag(tag)


def send_while_binding(key):
    """Call a task twice while Celery binds it on its first use, as other threads of a web server can."""
    ids = []

    class Early(Base):
        @classmethod
        def annotate(cls):
            ids.extend(app.tasks[cls.name].apply_async([key], queue=f"parked-{key}").id for _ in range(2))

    app.finalize()

    @app.task(base=Early, name=f"new-{key}", shared=False)
    def new(key): ...

    return ids


def send_on_commit(key):
    with transaction.atomic():
        work.delay_on_commit(key)
        work.delay_on_commit(key)


def serve(requests):
    log = BufferingHandler(sys.maxsize)
    log.setLevel(logging.WARNING)
    logging.getLogger("lessor.adapters.celery").addHandler(log)
    scope = globals() | {"celery": celery}
    while True:
        _, expression = store.blpop(requests)
        began = time.monotonic()
        try:
            response = {"value": eval(expression, scope)}
        except Exception:  # noqa: BLE001 - the test reports it
            response = {"error": traceback.format_exc()}
        response |= {"seconds": time.monotonic() - began, "warnings": [record.getMessage() for record in log.buffer]}
        log.flush()
        store.rpush(f"{requests}:responses", json.dumps(response, default=lambda result: result.id))


if __name__ == "__main__":
    serve(sys.argv[1])
