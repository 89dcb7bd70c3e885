"""Runs Celery tasks with `base=Unique` on real workers, with RabbitMQ's classic and quorum queues.

Redis remains the result backend, and records what the tasks do. Each test starts a worker, so they are few.
"""

import json
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

import lessor

from ..support.waiting import until
from . import test_unique_tasks as common
from .rabbitmq import running_rabbitmq
from .unique_site import LONG_TTL_S, Site, new_key, running_redis

pytestmark = pytest.mark.deep

each_queue_type = pytest.mark.parametrize("queue_type", ["classic", "quorum"])

CELERY_WITH_X_DEATH = "5.6.2"
"""The last version that copies the header `x-death` into a task's next message."""

CONFIRMED = {"broker_transport_options": {"confirm_publish": True}}


class RabbitSite(Site):
    def use_rabbitmq(self, url: str, worker_options: Sequence[str], **chosen: object) -> None:
        self._worker_options += worker_options
        self._environment |= {
            "CELERY_BROKER_URL": url,
            "CELERY_CONFIG_MODULE": "rabbitmq_config",
            "UNIQUE_TASKS_RABBITMQ": json.dumps(chosen),
        }

    def stop_consuming(self) -> None:
        assert self.send(f"app.control.cancel_consumer({self.queue!r}, [{self.worker_name!r}], reply=True, timeout=60)")

    def fill_queue(self) -> None:
        from amqp.exceptions import MessageNacked
        from kombu import Connection

        broker = Connection(self._environment["CELERY_BROKER_URL"], transport_options={"confirm_publish": True})
        with broker, broker.Producer() as producer, pytest.raises(MessageNacked):
            until(lambda: producer.publish("", routing_key=self.queue) and False, "the queue refuses a message")

    def end_dead_run(self, task_id: str) -> None:
        (lock,) = [view for view in self.leases(task_id) if not view.detached]
        self.client.break_lease(lock.token, "instead of waiting for its TTL")


@pytest.fixture(scope="session")
def rabbitmq_url(tmp_path_factory):
    """It takes seconds to start, and a test process can return to this module."""
    with running_rabbitmq(tmp_path_factory.mktemp("rabbitmq")) as url:
        yield url


@pytest.fixture
def make_site(tmp_path, rabbitmq_url, node):
    @contextmanager
    def make(
        queue_type, *, arguments=(), exchange_type="", settings=CONFIRMED, worker_options=(), **options
    ) -> Iterator[RabbitSite]:
        # With a topic exchange, Celery leaves the delays of a quorum queue's tasks to the broker.
        exchange_type = exchange_type or ("topic" if queue_type == "quorum" else "direct")
        arguments = {"x-queue-type": queue_type, **dict(arguments)}
        endpoints = f"{node.endpoints.replace('tcp:', 'lessor:')}/{new_key()}"
        # The broker delays a message by whole seconds, and Celery refuses 0.
        options.setdefault("constants", {"task.PUT_BACK_S": 1} if exchange_type == "topic" else {})
        with running_redis(tmp_path) as redis_url, lessor.connect(endpoints) as client:
            site = RabbitSite(tmp_path, redis_url, endpoints, client, **options)
            site.use_rabbitmq(
                rabbitmq_url, worker_options, arguments=arguments, exchange_type=exchange_type, settings=settings
            )
            with site:
                assert site.send("app.connection().transport.driver_type") == "amqp"
                yield site

    return make


@each_queue_type
def test_the_main_cases(make_site, queue_type):
    with make_site(queue_type) as site:
        common.test_24_equal_calls_at_once_get_one_id_and_one_run(site, new_key())
        common.test_a_duplicate_during_a_countdown_is_not_sent(site, new_key())
        common.test_a_duplicate_during_a_run_gets_the_result_of_that_run(site, new_key())
        common.test_a_retry_runs(site, new_key(), "retry")
        common.test_a_task_queues_its_own_successor(site, new_key())
        common.test_a_duplicate_in_a_workflow_takes_its_turn(site, new_key(), "chain")
        common.test_a_duplicate_in_a_workflow_takes_its_turn(site, new_key(), "chord")
        common.test_runs_from_send_task_take_turns_and_use_no_retries(site, new_key())
        common.test_a_failure_frees_the_name(site, new_key())
        site.wait_until_free()


def test_a_task_survives_repeated_delays_in_the_broker(make_site):
    """A delay of 3 seconds takes two queues. RabbitMQ looks for a cycle as it moves a message on to the second."""
    folder, key = Path(sys.prefix, "old-celery", CELERY_WITH_X_DEATH), new_key()
    if not folder.is_dir():
        pytest.skip(f"Celery {CELERY_WITH_X_DEATH} is not installed; run `make old-celery`")
    with make_site("quorum", first_on_path=[folder], constants={"task.PUT_BACK_S": 3}) as site:
        assert site.send("celery.__version__") == CELERY_WITH_X_DEATH
        with site.closed_gate(key):
            first = site.send(f"work.delay({key!r})")
            site.wait_for(key, "began")
            second = site.send(f"app.send_task('work', [{key!r}])")
            site.wait_for(key, "postponed", 2)
        assert site.wait_for_result(second) == key
        assert site.runs(key) == [first, second]
        # A task's own retry follows a delay too, if the task has been put back.
        assert site.wait_for_result(site.send(f"retry.apply_async([{key!r}, 3], countdown=3)")) == key
        site.wait_until_free()


def test_a_task_returns_from_the_brokers_delay_to_the_queue_of_its_call(make_site):
    key = new_key()
    with make_site("quorum") as site:
        site.stop_consuming()  # from the default queue
        with site.closed_gate(key):
            ids = site.send(f"[app.send_task('work', [{key!r}], queue='other-{site.queue}') for _ in range(2)]")
            site.wait_for(key, "postponed", 2)
        assert [site.wait_for_result(task_id) for task_id in ids] == [key] * 2


def test_a_task_that_kills_its_process_reaches_the_delivery_limit(make_site):
    key, dead = new_key(), f"dead-{new_key()}"
    arguments = {"x-delivery-limit": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}
    with make_site("quorum", arguments=arguments) as site, site.closed_gate(key):
        site.send(f"(dead := app.connection().SimpleQueue({dead!r})).qsize()")
        task_id = site.send(f"late.delay({key!r})")
        os.kill(site.wait_for(key, "began").pid, signal.SIGKILL)
        until(lambda: any(map(common.seems_dead, site.leases(task_id))), "the service notices")
        polls = len(site.events(key, "polled"))
        until(lambda: site.events(key, "polled")[polls + 1 :] or site.events(key, "postponed"), "the copy has seen it")
        assert site.events(key, "postponed") == []
        site.end_dead_run(task_id)
        os.kill(site.wait_for(key, "began", 2).pid, signal.SIGKILL)
        assert site.send("dead.get(timeout=60).headers['id']") == task_id
        assert len(site.events(key, "began")) == 2


@pytest.mark.parametrize(("option", "start_method"), [("--time-limit", "fork"), ("--soft-time-limit", "spawn")])
def test_a_copy_does_not_spend_its_workers_time_limit_on_its_dead_run(make_site, option, start_method):
    key, settings = new_key(), {"worker_pool_start_method": start_method}
    with make_site("classic", settings=settings, worker_options=[f"{option}={LONG_TTL_S}"], concurrency=1) as site:
        with site.closed_gate(key):
            task_id = site.send(f"late.delay({key!r})")
            os.kill(site.wait_for(key, "began").pid, signal.SIGKILL)
            assert site.wait_for(key, "postponed").id == task_id
            site.end_dead_run(task_id)
        assert site.wait_for_result(task_id) == key
        site.wait_until_free()


@pytest.mark.parametrize(
    ("queue_type", "task", "settings"),
    [("classic", "work", {}), ("classic", "late", CONFIRMED), ("quorum", "work", CONFIRMED)],
    ids=["classic without confirmations", "classic with acks_late", "quorum"],
)
def test_an_accepted_task_runs_although_its_queue_is_too_full_to_take_it_back(make_site, queue_type, task, settings):
    key, other, arguments = new_key(), new_key(), {"x-max-length": 2, "x-overflow": "reject-publish"}
    # With a topic exchange, the broker would accept the copy into its delay queues.
    with make_site(queue_type, arguments=arguments, exchange_type="direct", settings=settings, concurrency=2) as site:
        with site.closed_gate(key):
            with site.closed_gate(other):  # this keeps the second process busy until the queue is full
                first = site.send(f"{task}.delay({key!r})")
                site.wait_for(key, "began")
                site.send(f"work.delay({other!r})")
                site.wait_for(other, "began")
                second = site.send(f"app.send_task({task!r}, [{key!r}])")
                site.wait_for_receipt(second)
                site.stop_consuming()
                site.fill_queue()
            until(lambda: "could not go back" in site.read_logs() or site.events(key, "postponed"), "it is refused")
            assert site.events(key, "postponed") == []
        assert site.wait_for_result(second) == key
        assert site.runs(key) == [first, second]
        site.wait_until_free()
