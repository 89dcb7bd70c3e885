"""Celery's settings for `unique_tasks.py` on RabbitMQ. `../test_unique_tasks_rabbitmq.py` chooses them."""

import json
import os

from kombu import Exchange, Queue

_name = json.loads(os.environ["UNIQUE_TASKS"])["queue"]
_chosen = json.loads(os.environ["UNIQUE_TASKS_RABBITMQ"])

task_queues = [
    Queue(name, Exchange(name, _chosen["exchange_type"]), name, queue_arguments=_chosen["arguments"])
    for name in (_name, f"other-{_name}")
]
globals().update(_chosen["settings"])
