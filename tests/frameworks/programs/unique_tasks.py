"""A Celery application with unique tasks, which record what they do in Redis. `../unique_site.py` drives it.

As a script, it is a sender: it evaluates the expressions that a test pushes to the list named by its argument.
"""

import json
import logging
import os
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from logging.handlers import BufferingHandler
from threading import Barrier

import celery
import redis
from celery import Celery, Task, signals

from lessor.adapters.celery import Unique, reservations
from lessor.adapters.celery import task as adapter
from lessor.platforms.prctl import set_parent_death_signal

set_parent_death_signal()

SETTINGS = json.loads(os.environ["UNIQUE_TASKS"])
reservations.TTL_S = SETTINGS["ttl_s"]
reservations.REQUEST_TIMEOUT_S = SETTINGS["request_timeout_s"] or reservations.REQUEST_TIMEOUT_S
adapter.PUT_BACK_S = 0.3

store = redis.Redis.from_url(SETTINGS["redis"], socket_timeout=None)
app = Celery("shop", broker=SETTINGS["redis"], backend=SETTINGS["redis"])
app.conf.update(task_default_queue=SETTINGS["queue"], worker_lost_wait=0.5, broker_connection_retry_on_startup=True)

bases = {"Unique": Unique}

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

Base = type("Base", tuple(bases[name] for name in SETTINGS["bases"]), {})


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


@signals.task_retry.connect
def note_retry(request, **_):
    """Celery also sends this signal for a task that is put back."""
    note(request.args[0], "postponed", request)


@signals.task_received.connect
def note_receipt(request, **_):
    store.sadd("received", request.id)


@signals.worker_ready.connect
def note_readiness(**_):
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
