"""Runs the examples of the page for Celery, and a recipe that it used to have."""

import os
import signal
from collections.abc import Callable

import pytest

from ..docs.manual import example
from ..support.project import ROOT
from ..support.waiting import until
from .recipe import SOON_S, VICTIM_TTL_S, Recipe, speed_up, with_ttl

pytestmark = pytest.mark.deep

WORKER = "celery -A tasks worker --loglevel INFO"
BEAT = "lessor lock celery-beat --ttl 10s -- celery -A tasks beat"
LIMITED_WORKER = "celery -A tasks worker --queues geocoder --hostname geocoder@%h"
CALL = """celery -A tasks call tasks.import_day --args '["2027-01-31"]'"""

SETTINGS = """
from pathlib import Path

folder = str(Path(__file__).parent / "broker")
broker_url = "filesystem://"
broker_transport_options = {"data_folder_in": folder, "data_folder_out": folder, "control_folder": folder}
worker_concurrency = worker_prefetch_multiplier = 1
"""

PATIENT_UNIQUE = """
from lessor.adapters.celery import reservations

reservations.REQUEST_TIMEOUT_S = 60  # after a stall, a sender would send its task unchecked
"""

FLASK_APP = """
from celery import Celery, Task
from flask import Flask, current_app

def celery_init_app(flask_app):  # as in Flask's guide
    class FlaskTask(Task):
        def __call__(self, *args, **kwargs):
            with flask_app.app_context():
                return self.run(*args, **kwargs)

    return Celery(task_cls=FlaskTask)

app = celery_init_app(Flask("shop"))

def use_the_framework(task):
    assert current_app.name == "shop"
"""

DJANGO_APP = """
import os
from celery import Celery

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
app = Celery()

def use_the_framework(task):
    assert task.delay_on_commit
"""

COMBINED_TASK = """
from lessor.adapters.celery import Unique
from shop import import_orders

app.config_from_object("celeryconfig")

{base_class}

@app.task(base=AppUnique, unique_until="end", bind=True)
def export(self, store):
    use_the_framework(self)
    import_orders(store)
"""

FORMER_RECIPE = ROOT / "tests/cookbook/programs/exports.py"
FLAKY_EXPORT = """
from pathlib import Path
from .orders import import_orders

def export_orders(store):
    if not Path("failed").exists():
        Path("failed").touch()
        raise ConnectionError
    import_orders(store)
"""
REQUEST = """python -c 'import tasks, exports; print(exports.request_export("north"))'"""


def test_a_task_sent_twice_runs_once_although_workers_stop_or_are_killed(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("tasks.py")
    site.write("tasks.py", example("# tasks.py\n").text.replace("keep=", "ttl=5, keep="))  # it has to expire
    site.write("celeryconfig.py", SETTINGS)
    (site.folder / "broker").mkdir()
    site.start(CALL)
    first = site.start(WORKER)
    site.wait_for_start(1)
    workers = [site.start(WORKER), site.start(WORKER)]
    site.start(CALL)
    until(lambda: len(site.client.leases()) == 2, "another worker has the second message, and waits")
    first.send_signal(signal.SIGTERM)
    work = site.wait_for_start(2)
    assert site.find_process(work) in workers
    assert site.end_reasons() == ["released"]
    os.kill(work.pid, signal.SIGKILL)
    site.wait_for_start(3)  # Celery has delivered the first message again
    assert site.end_reasons() == ["released", "expired"]
    site.finish_work()
    site.start(CALL)
    until(lambda: any("SKIPPED" in site.read_output(worker) for worker in workers), "it is not done again")
    assert len(site.notes("began")) == 3


def test_a_duplicate_goes_back_to_the_queue_and_runs_later(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("tasks.py")
    site.write("jobs.py", speed_up(example("# jobs.py\n").text, 6))
    site.write("celeryconfig.py", SETTINGS + 'imports = ["jobs"]\nworker_concurrency = 2\n')
    (site.folder / "broker").mkdir()
    site.commands.append("""celery -A tasks call jobs.refresh --args '["north"]'""")
    worker = site.start(WORKER)
    site.start(site.commands[-1])
    site.wait_for_start(1)
    site.start(site.commands[-1])
    until(lambda: "Retry in" in site.read_output(worker), "the duplicate is postponed")
    assert len(site.notes("began")) == 1
    site.finish_work()
    site.wait_for_start(2)


def test_a_task_that_is_redelivered_while_its_dead_worker_has_the_lock_runs(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("tasks.py")
    site.write("jobs.py", speed_up(example("# jobs.py\n").text, 6))
    redelivery = "task_acks_late = task_reject_on_worker_lost = True\nworker_lost_wait = 1\n"
    site.write("celeryconfig.py", SETTINGS + 'imports = ["jobs"]\n' + redelivery)
    (site.folder / "broker").mkdir()
    site.commands.append("""celery -A tasks call jobs.refresh --args '["north"]'""")
    site.start(WORKER)
    site.start(site.commands[-1])
    os.kill(site.wait_for_start(1).pid, signal.SIGKILL)
    site.wait_for_start(2)


def test_a_burst_of_tasks_finishes_although_a_worker_is_killed(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("tasks.py")
    site.write("tasks.py", with_ttl(example("# tasks.py\n").text, VICTIM_TTL_S))
    site.write("celeryconfig.py", SETTINGS + "worker_concurrency = 3\nworker_prefetch_multiplier = 20\n")
    (site.folder / "broker").mkdir()
    site.commands.append("python -c 'import tasks; [tasks.import_day.delay(n // 3) for n in range(30)]'")
    site.start(site.commands[-1])
    worker = site.start(WORKER)
    os.kill(site.wait_for_start(1).pid, signal.SIGKILL)
    site.finish_work()
    until(lambda: site.read_output(worker).count("succeeded in") >= 30, "every task succeeds")
    assert {int(note.token) for note in site.notes("ended")} == set(range(10))


def check_that_two_calls_run_once(site: Recipe, imports: str) -> None:
    calls = example("export.delay(")
    site.write("send.py", f"{imports}\n{calls.text}")
    (site.folder / "broker").mkdir()
    sender = site.start_unlisted("python send.py")
    assert (sender.wait(SOON_S), site.read_output(sender)) == (0, calls.output)
    assert len(list(site.folder.glob("broker/*.msg"))) == 1
    worker = site.start(WORKER)
    assert site.wait_for_start(1).token == "north"
    assert site.client.leases(), "it runs under a lock"
    site.finish_work()
    until(lambda: "succeeded in" in site.read_output(worker), "the task succeeds")
    until(lambda: all("celery.workers" in view.path for view in site.client.leases()), "its name is free again")


def test_a_unique_task_that_is_called_twice_runs_once(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("exports.py")
    site.write("shop/__init__.py", "from .orders import import_orders as export_orders\n")
    site.write("celeryconfig.py", SETTINGS + PATIENT_UNIQUE + 'imports = ["exports"]\n')
    check_that_two_calls_run_once(site, "import celeryconfig, tasks\nfrom exports import export")


@pytest.mark.parametrize("app", [FLASK_APP, DJANGO_APP], ids=["Flask", "Django"])
def test_a_unique_task_keeps_the_base_class_of_its_framework(app: str, recipe: Callable[[str], Recipe]) -> None:
    site = recipe("exports.py")
    site.write("tasks.py", app + COMBINED_TASK.format(base_class=example("class AppUnique").text))
    site.write("settings.py", 'SECRET_KEY = "unused"\n')
    site.write("celeryconfig.py", SETTINGS + PATIENT_UNIQUE)
    check_that_two_calls_run_once(site, "import celeryconfig\nfrom tasks import export")


def test_workers_share_a_rate_limit_that_holds_up_no_other_task(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("geocoding.py")
    site.write("geocoding.py", example("# geocoding.py\n").text.replace('"63s"', '"1h"'))  # longer than any stall
    site.write("shop/__init__.py", "from .orders import log\ncall_api = lambda address: log('called', address)\n")
    site.write("celeryconfig.py", SETTINGS + 'imports = ["geocoding"]\n')
    (site.folder / "broker").mkdir()
    send = "python -c 'import tasks, geocoding; [geocoding.geocode.delay(n) for n in range(20)]'"
    assert site.start_unlisted(send).wait(SOON_S) == 0
    for command in (WORKER, LIMITED_WORKER, LIMITED_WORKER):
        site.start(command)
    until(lambda: len(site.notes("called")) >= 10, "the permits are used up")
    until(lambda: sum(lease.waiting for lease in site.client.leases()) == 2, "both workers wait for a permit")
    site.start(CALL)
    site.wait_for_start(1)
    assert len(site.notes("called")) == 10


def test_the_former_recipe_stays_unique_in_a_retry_but_ends_with_its_worker(recipe: Callable[[str], Recipe]) -> None:
    def is_accepted() -> bool:
        sender = site.start(REQUEST)
        assert sender.wait(SOON_S) == 0, site.read_output(sender)
        return site.read_output(sender).endswith("True\n")

    site = recipe("tasks.py")
    text = FORMER_RECIPE.read_text(encoding="utf-8").replace("bind=True", "bind=True, default_retry_delay=2")
    site.write("exports.py", text.replace('("exporting", store))', '("exporting", store), ttl=5)'))
    site.write("shop/__init__.py", FLAKY_EXPORT)
    site.write("celeryconfig.py", SETTINGS + 'imports = ["exports"]\n')
    (site.folder / "broker").mkdir()
    site.commands.append(REQUEST)
    assert is_accepted()
    assert not is_accepted(), "it is queued"
    worker = site.start(WORKER)
    until(lambda: "Retry in" in site.read_output(worker), "the first attempt fails")
    assert not is_accepted(), "it waits for its retry"
    site.wait_for_start(1)
    assert not is_accepted(), "it is running"
    os.killpg(worker.pid, signal.SIGKILL)
    until(lambda: not site.client.leases(), "the dead worker's lock expires")
    assert is_accepted()


def test_one_of_several_schedulers_runs_at_a_time(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("tasks.py")
    schedule = {"day": {"task": "tasks.import_day", "args": ["2027-01-31"], "schedule": 0.1}}
    site.write("celeryconfig.py", f"{SETTINGS}beat_schedule = {schedule}")
    (site.folder / "broker").mkdir()
    first = site.start(BEAT)
    until(lambda: list(site.folder.glob("broker/*.msg")), "the first scheduler sends a task")
    second = site.start(BEAT)
    until(lambda: len(site.client.leases()) == 2, "the second waits")
    assert "is starting" not in site.read_output(second)
    first.send_signal(signal.SIGTERM)
    until(lambda: "is starting" in site.read_output(second), "the second takes over")
