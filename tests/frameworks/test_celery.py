"""Runs the documented Celery recipe."""

import os
import signal
from collections.abc import Callable

import pytest

from ..docs.manual import example
from ..support.waiting import until
from .recipe import SOON_S, VICTIM_TTL_S, Recipe, speed_up, with_ttl

pytestmark = pytest.mark.deep

WORKER = "celery -A tasks worker --loglevel INFO"
BEAT = "lessor lock celery-beat --ttl 10s -- celery -A tasks beat"
CALL = """celery -A tasks call tasks.import_day --args '["2027-01-31"]'"""

SETTINGS = """
from pathlib import Path

folder = str(Path(__file__).parent / "broker")
broker_url = "filesystem://"
broker_transport_options = {"data_folder_in": folder, "data_folder_out": folder, "control_folder": folder}
worker_concurrency = worker_prefetch_multiplier = 1
"""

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


def test_a_unique_job_stays_unique_in_a_retry_but_ends_with_its_worker(recipe: Callable[[str], Recipe]) -> None:
    def is_accepted() -> bool:
        sender = site.start(REQUEST)
        assert sender.wait(SOON_S) == 0, site.read_output(sender)
        return site.read_output(sender).endswith("True\n")

    site = recipe("tasks.py")
    text = example("# exports.py\n").text.replace("bind=True", "bind=True, default_retry_delay=2")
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
