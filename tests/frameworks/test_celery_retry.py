"""A real Celery worker retries a job with `until_success`, and a deploy does not cost the job its period."""

import signal
from collections.abc import Callable

import pytest

from ..support.waiting import until
from .recipe import Recipe
from .test_celery import SETTINGS, WORKER

pytestmark = pytest.mark.deep

TASKS = """
from pathlib import Path

import lessor
from celery import Celery
from shop import import_orders

app = Celery()
app.config_from_object("celeryconfig")

@app.task(bind=True, autoretry_for=[ConnectionError], default_retry_delay=0)
@lessor.singleton(lambda: "nightly", every="365d", until_success=True, ttl=5)
def nightly(self, failure=""):
    if failure and not self.request.retries:
        if failure == "raise":
            raise ConnectionError
        return self.retry(throw=failure == "retry")
    import_orders(lessor.recipes.job_lease().token)
    return "imported"
"""


@pytest.fixture
def site(recipe: Callable[[str], Recipe]) -> Recipe:
    site = recipe("tasks.py")
    site.write("tasks.py", TASKS)
    site.write("celeryconfig.py", SETTINGS)
    (site.folder / "broker").mkdir()
    return site


def send(site: Recipe, failure: str = "") -> None:
    assert site.start_unlisted(f"""celery -A tasks call tasks.nightly --args '["{failure}"]'""").wait(120) == 0


@pytest.mark.parametrize("failure", ["raise", "retry", "returned retry"])
def test_a_retry_runs_the_job_and_a_later_call_does_not(site: Recipe, failure: str) -> None:
    site.finish_work()
    worker = site.start(WORKER)
    send(site, failure)
    until(lambda: "'imported'" in site.read_output(worker), "the retry succeeds")
    send(site)
    until(lambda: "SKIPPED" in site.read_output(worker), "it is not done again")
    assert len(site.notes("began")) == 1


def test_a_waiting_worker_takes_over_from_one_that_is_stopped(site: Recipe) -> None:
    first = site.start(WORKER)
    send(site)
    site.wait_for_start(1)
    second = site.start(WORKER)
    until(lambda: "ready." in site.read_output(second), "the second worker is ready")
    send(site)
    send(site)  # the busy worker may have prefetched one
    until(lambda: len(site.client.leases()) == 2, "the second worker waits")
    first.send_signal(signal.SIGQUIT)
    assert site.find_process(site.wait_for_start(2)) is second
    site.finish_work()
    until(lambda: "'imported'" in site.read_output(second), "its run succeeds")
