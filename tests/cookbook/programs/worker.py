"""One process of an application: `worker.py RECIPE PERIOD THREADS [KEY]` uses a recipe as its framework or user would.

All workers call it at the same moments, so that they contend. Each key is used in two rounds, which gives both
simultaneous and late duplicates. A call that fails is repeated with its key, and KEY is that of a call that died.
"""

import os
import select
import signal
import subprocess
import sys
import threading
import time
import traceback
import uuid
from contextlib import suppress
from pathlib import Path
from types import ModuleType

import shop

LIFETIME_S = 300
LEASE_LOST = 122
NUMBER, PERIOD_S = int(os.environ["SHOP_WORKER"]), float(sys.argv[2])


class Retry(Exception):
    """The response tells the client to send its request again."""


def celery():
    from jobs import refresh

    return lambda _: refresh.apply([threading.current_thread().name], throw=True).result  # a store for each thread


def unique():
    from exports import export, request_export

    export.delay = lambda *args, **kwargs: export.apply(args, kwargs)
    return request_export


def debounce():
    """Each worker is its own broker, and runs the task that it has queued."""
    from search import changed, reindex

    def call(key):
        queued = []
        reindex.apply_async = lambda args, countdown: queued.append((args, countdown))
        shop.note("changed", key=key)
        changed(key)
        [(args, countdown)] = queued
        shop.note("queued", key=key, token=args[1])
        threading.Event().wait(countdown)
        shop.note("delivered", key=key, token=args[1])
        reindex.apply(args, throw=True)

    return call


def scheduler():
    from apscheduler import events
    from apscheduler.schedulers import background

    def listen(event):
        if event.code == events.EVENT_JOB_SUBMITTED:
            shop.note("due", due=time.monotonic() - time.time() + event.scheduled_run_times[-1].timestamp())
        elif event.exception:
            shop.note("failed", error=type(event.exception).__name__)
        else:
            shop.note("returned")

    class Observed(background.BackgroundScheduler):
        def start(self):
            self.add_listener(listen, events.EVENT_JOB_SUBMITTED | events.EVENT_JOB_EXECUTED | events.EVENT_JOB_ERROR)
            super().start()

    background.BackgroundScheduler = Observed
    threading.Event().wait((NUMBER * PERIOD_S / 3 - time.monotonic()) % PERIOD_S)  # real workers do not start together
    import scheduled  # noqa: F401

    shop.note("ready")
    threading.Event().wait()


def cron():
    """Like cron, pass on only the crontab's variables. The values of these three depend on the site."""
    *settings, entry = Path("crontab").read_text().splitlines()
    *schedule, command = entry.split(maxsplit=5)
    assert schedule == ["*"] * 5
    variables = {name: os.environ[name] for name in (setting.partition("=")[0] for setting in settings)}
    assert variables.keys() == {"PATH", "LESSOR_ENDPOINTS", "LESSOR_SECRET"}
    variables |= {name: value for name, value in os.environ.items() if name.startswith(("SHOP_", "XDG_"))}
    return lambda _: run(command, variables)


def loop():
    import asyncio

    from app import app

    async def serve():
        async with app.router.lifespan_context(app):
            shop.note("ready")
            await asyncio.Event().wait()

    asyncio.run(serve())


def script():
    """Run the script in a fork, which saves importing the client each time."""
    import multiprocessing
    import runpy

    import lessor.client.sync.locks  # noqa: F401

    def run_script():
        try:
            runpy.run_path("sync.py", run_name="__main__")
        except SystemExit as stop:
            if stop.code != "already running":
                raise

    def call(_):
        process = multiprocessing.get_context("fork").Process(target=run_script)
        process.start()
        process.join()
        check_status(process.exitcode)

    return call


def container():
    return lambda _: run("exec sh entrypoint.sh", os.environ)


def django():
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.test import Client
    from django.urls import path

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": database},  # not shared, or SQLite's own lock would keep the promise
        INSTALLED_APPS=["lessor.adapters.django"],
        ROOT_URLCONF="views",
        SECRET_KEY="unused",
    )
    django.setup()
    import views

    views.urlpatterns = [path("<int:cart_id>", views.checkout)]
    call_command("migrate", verbosity=0)
    return lambda key: Client().post(f"/{key}").json()["order"]


def flask():
    from carts import carts
    from flask import Flask

    app = Flask("shop")
    app.testing = True
    app.register_blueprint(carts)

    def call(key):
        response = app.test_client().post(f"/carts/{key}/checkout")
        if response.status_code == 503 and int(response.headers["Retry-After"]) > 0:
            raise Retry
        return response.json["order"]

    return call


def webhook():
    from webhooks import handle

    keys = []

    def call(key):
        """Deliver the first event again each time, so that it has a duplicate after every failure."""
        keys.append(key)
        handle(keys[0])
        handle(key)

    return call


def oauth():
    from oauth import access_token

    return access_token


def stampede():
    import logging

    from pages import page

    def note_warning(record):
        shop.note("unlocked", error=type(record.args[0]).__name__)
        return True

    logging.getLogger().addFilter(note_warning)  # sees only the recipe's own warning, not those of other loggers
    return page


def download():
    from models import fetch

    return lambda key: fetch(str(key), Path(f"model-{key}")).read_text()


def folder():
    from inbox import scan

    def call(key):
        with suppress(FileExistsError):
            Path(f"sent-{key}").touch(exist_ok=False)
            Path(f"{key}.csv").touch()
        scan(Path(), Path("bin"))

    return call


def semaphore():
    from partner import call_partner

    return lambda _: call_partner()


def rate():
    from geocoder import geocode

    return lambda _: geocode()


def gpu():
    from training import train

    return lambda _: train()


def tests():
    import pytest

    def call(_):
        check_status(pytest.main(["-q", "--tb=line", "--assert=plain", "-p", "no:cacheprovider", "test_orders.py"]))

    return call


def setup():
    """Each key stands for one run of the tests, which all workers share. test_setup.py uses xdist itself."""
    import pytest

    def call(key):
        xdist = ModuleType("xdist")
        xdist.testrun_uid = pytest.fixture(lambda: key, scope="session", name="testrun_uid")
        arguments = ["-q", "--tb=line", "--assert=plain", "-p", "no:cacheprovider", "test_database.py"]
        check_status(pytest.main(arguments, [xdist]))
        return shop.current.url

    return call


def run(command, variables):
    check_status(subprocess.call(command, shell=True, env={**variables, "SHOP_CALL": shop.current.call}))


def check_status(status):
    if status in (LEASE_LOST, -signal.SIGKILL):
        shop.note("lost")
    if status:
        raise subprocess.CalledProcessError(status, sys.argv[1])


def note_lost_leases():
    """Log each lock that this process loses, including those for which the recipe handles the error."""
    from lessor.client.sansio import held_leases
    from lessor.core.wire.results import Completed, Released

    def set_state(lease, state, original=held_leases._set_state):
        if state is held_leases.LeaseState.LOST and not lease.detached:
            shop.note("lost")
        original(lease, state)

    def release(leases, lease, *, on_done, original=held_leases.HeldLeases.release, **options):
        def done(result):
            if lease.ending.is_done and not isinstance(result, Released | Completed):  # the service failed at the end
                shop.note("lost")
            on_done(result)

        original(leases, lease, on_done=done, **options)

    held_leases._set_state, held_leases.HeldLeases.release = set_state, release


def call_repeatedly(call, key):
    while True:
        number = int(time.time() / PERIOD_S) + 1
        threading.Event().wait(number * PERIOD_S - time.time())
        key = number // 2 if key is None else key
        shop.current.call = uuid.uuid4().hex
        shop.note("due", due=time.monotonic(), key=key)
        try:
            result = call(key)
        except Exception as error:  # noqa: BLE001 - the harness decides which errors are expected
            traceback.print_exc()
            shop.note("failed", error=type(error).__name__)
        else:
            shop.note("returned", key=key, result=result)
            key = None


def stop_when_abandoned():
    """The harness holds the other end of the standard input."""
    select.select([os.dup(0)], [], [], LIFETIME_S)
    os.killpg(0, signal.SIGKILL)


def main():
    os.environ["SHOP_GROUP"] = str(os.getpid())
    threading.Thread(target=stop_when_abandoned, daemon=True).start()
    prepare = globals()[sys.argv[1]]
    if prepare not in (cron, script, container):
        note_lost_leases()
    call = prepare()
    shop.note("ready")
    for number in range(1, int(sys.argv[3])):
        threading.Thread(target=call_repeatedly, args=(call, None), name=str(number), daemon=True).start()
    threading.current_thread().name = "0"
    call_repeatedly(call, int(sys.argv[4]) if sys.argv[4:] else None)


main()
