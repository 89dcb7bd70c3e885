"""Several senders call a Celery task with `unique_until="start"` without a pause, while real workers run it."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import permutations
from pathlib import Path

import pytest

import lessor

from ..support.clusters import running_cluster
from ..support.releases import LAST_RELEASE, extract_release
from ..support.waiting import until
from .unique_site import Sender, Site, new_key, running_redis

pytestmark = pytest.mark.deep

RUNS = 10
"""How many runs of each key a phase of a test lasts."""


@pytest.fixture
def make_site(tmp_path, node):
    @contextmanager
    def make(endpoints: str = "", **options) -> Iterator[Site]:
        endpoints = endpoints or f"{node.endpoints.replace('tcp:', 'lessor:')}/{new_key()}"
        with (
            running_redis(tmp_path) as redis_url,
            lessor.connect(endpoints) as client,
            Site(tmp_path, redis_url, endpoints, client, **options) as site,
        ):
            yield site

    return make


class Stress:
    """Three senders call the task with two keys during the block. Each task is retried `retries` times."""

    def __init__(self, site: Site, retries: int = 0) -> None:
        self.site, self.retries, self.keys = site, retries, [new_key(), new_key()]
        self.senders = [site.send, Sender(site), Sender(site)]
        self.calls: list[tuple[str, int, str]] = []

    @contextmanager
    def calling(self) -> Iterator[None]:
        for sender in self.senders:
            sender("None")  # so that they start together
        for sender in self.senders:
            sender.begin(f"refresh_until_stopped({self.keys}, {self.retries})")
        yield
        self.site.store.mset({f"stop:{key}": 1 for key in self.keys})
        self.calls = [call for sender in self.senders for call in sender.finish()]

    def wait_for_more_runs(self) -> None:
        for key, count in [(key, len(self.site.events(key, "ended"))) for key in self.keys]:
            self.site.wait_for(key, "ended", count + RUNS)

    def check_runs(self) -> None:
        """Every task that a sender got has run once for each attempt, no two have overlapped, and no lease is left."""
        for key in self.keys:
            ids = {task_id for called, _, task_id in self.calls if called == key}
            assert {self.site.wait_for_result(task_id) for task_id in ids} == {key}
            assert sorted(self.site.runs(key)) == sorted([*ids] * (1 + self.retries))
        self.site.wait_until_free()

    def check_no_call_is_missed(self) -> None:
        """The task that a call got has started a run after that call began, although some calls were duplicates."""
        last_start = {
            event.id: position
            for key in self.keys
            for position, event in enumerate(self.site.events(key))
            if event.kind == "began"
        }
        assert [(position, task_id) for _, position, task_id in self.calls if last_start[task_id] < position] == []
        assert len(last_start) < len(self.calls)


@pytest.mark.parametrize("retries", [0, 2])
def test_a_run_starts_after_every_call(make_site, retries):
    with make_site(concurrency=4) as site:
        stress = Stress(site, retries)
        with stress.calling():
            stress.wait_for_more_runs()
            stress.wait_for_more_runs()
        stress.check_runs()
        stress.check_no_call_is_missed()
        assert [sender.warnings for sender in stress.senders] == [[]] * len(stress.senders)


def test_a_run_starts_after_every_call_through_a_failover(make_site):
    with running_cluster() as cluster, make_site(cluster.endpoints, concurrency=4) as site:
        stress = Stress(site, retries=1)
        with stress.calling():
            stress.wait_for_more_runs()
            cluster.kill(cluster.wait_for_leader())
            stress.wait_for_more_runs()
        stress.check_runs()
        stress.check_no_call_is_missed()


def test_no_runs_overlap_beside_a_worker_of_the_last_release(make_site, tmp_path):
    source = extract_release(LAST_RELEASE, tmp_path / "release")
    with make_site(concurrency=2) as site:
        stress, new = Stress(site), site.worker.pid
        site.start_worker(first_on_path=[source])
        old = site.worker.pid
        assert Path(site.store.get(f"adapter:{old}")).is_relative_to(source)

        def count_runs(worker: int) -> int:
            return sum(os.getpgid(event.pid) == worker for key in stress.keys for event in site.events(key, "began"))

        with stress.calling():
            until(lambda: min(count_runs(old), count_runs(new)) >= 2 * RUNS, "both workers have run many tasks")
        stress.check_runs()


@pytest.mark.parametrize("task", ["work", "refresh"])
def test_tasks_with_headers_and_options_take_turns_with_a_worker_of_the_last_release(make_site, tmp_path, task):
    """That worker knows nothing of them. Each worker has a queue of its own, so that both get to wait for the other."""
    source = extract_release(LAST_RELEASE, tmp_path / "release")
    with make_site(concurrency=2) as site:
        workers = {"new": site.worker.pid}
        site.send(f"app.control.add_consumer('new', destination=[{site.worker_name!r}], reply=True, timeout=60)")
        site.start_worker(first_on_path=[source])
        workers["old"] = site.worker.pid
        site.send(f"app.control.add_consumer('old', destination=[{site.worker_name!r}], reply=True, timeout=60)")
        assert Path(site.store.get(f"adapter:{workers['old']}")).is_relative_to(source)

        def send(key: str, queue: str) -> str:
            options = f"queue={queue!r}, headers={{'tenant': {queue!r}}}, countdown=0.01, expires=3600"
            return site.send(f"{task}.apply_async([{key!r}], {options})")

        for first, second in permutations(workers):
            with site.closed_gate(key := new_key()):
                ids = [send(key, first)]
                assert os.getpgid(site.wait_for(key, "began").pid) == workers[first]
                ids.append(send(key, second))
                event = until(lambda k=key: site.events(k, "began", "postponed")[1:], "the second task has its turn")[0]
                assert (event.kind, os.getpgid(event.pid)) == ("postponed", workers[second])
            assert [site.wait_for_result(task_id) for task_id in ids] == [key] * 2
            assert site.runs(key) == ids
        site.wait_until_free()
