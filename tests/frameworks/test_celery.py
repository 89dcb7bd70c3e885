"""Runs the documented Celery recipe."""

import os
import signal
from collections.abc import Callable

import pytest

from ..support.waiting import until
from .recipe import Recipe

pytestmark = pytest.mark.deep

WORKER = "celery -A tasks worker --loglevel INFO"
CALL = """celery -A tasks call tasks.import_day --args '["2027-01-31"]'"""

SETTINGS = """
from pathlib import Path

folder = str(Path(__file__).parent / "broker")
broker_url = "filesystem://"
broker_transport_options = {"data_folder_in": folder, "data_folder_out": folder, "control_folder": folder}
worker_concurrency = worker_prefetch_multiplier = 1
"""


def test_a_task_sent_twice_runs_once_although_workers_stop_or_are_killed(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("celery")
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
    until(lambda: any("'done before'" in site.read_output(worker) for worker in workers), "it is not done again")
    assert len(site.notes("began")) == 3
