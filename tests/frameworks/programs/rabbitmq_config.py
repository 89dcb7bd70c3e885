"""Celery's settings for `unique_tasks.py` on RabbitMQ. `../test_unique_tasks_rabbitmq.py` chooses them."""

import json
import os
from types import SimpleNamespace

from kombu import Exchange, Queue

from lessor.adapters.celery import task as _adapter

# Without the jitter, a test knows which of the broker's delay queues a message passes through.
_adapter.random = SimpleNamespace(uniform=lambda low, high: (low + high) / 2)

_name = json.loads(os.environ["UNIQUE_TASKS"])["queue"]
_chosen = json.loads(os.environ["UNIQUE_TASKS_RABBITMQ"])

task_queues = [
    Queue(name, Exchange(name, _chosen["exchange_type"]), name, queue_arguments=_chosen["arguments"])
    for name in (_name, f"other-{_name}")
]
globals().update(_chosen["settings"])
