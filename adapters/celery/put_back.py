"""Keeps a task from being lost when its worker sends it again as a new message."""

import random
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from celery.exceptions import Reject, SoftTimeLimitExceeded
from kombu import pools

from ...client.warnings import is_first_warning
from .reservations import log
from .time_limits import has_time_limit

PAUSE_S: Final = 1.0
"""The average time between the attempts of a task that stays in its worker. Each varies by half of this."""

DEATH_HEADERS: Final = ("x-death", "x-first-death-", "x-last-death-")
"""How the headers begin in which RabbitMQ records the queues that a message has expired in."""

_DELAY_PREFIX: Final = re.compile(r"^(?:[01]\.){28}")
"""Celery puts the delay in binary before the routing key of a message that RabbitMQ is to hold back."""


def drop_death_headers(headers: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the headers for a new message. Celery does this itself from 5.6.3 on.

    With quorum queues, Celery delays a message by letting it expire in a series of queues. If its headers say that it
    has already expired in one of them, RabbitMQ sees a cycle, and never delivers it.
    """
    return {name: value for name, value in (headers or {}).items() if not str(name).startswith(DEATH_HEADERS)}


def name_own_queue(app: Any, options: dict[str, Any]) -> None:
    """Add the queue from which a task has come to the options of its next message, if only one queue fits them.

    RabbitMQ tells a worker only the exchange and the routing key. With quorum queues, Celery ignores both in a delayed
    message, and would send it to the task's usual queue instead of the one that its call has chosen.
    """
    key, was_delayed = _DELAY_PREFIX.subn("", options.get("routing_key") or "")
    queues = [
        queue
        for queue in app.amqp.queues.values()
        if key and queue.routing_key == key and queue.exchange is not None
        if was_delayed or queue.exchange.name == options.get("exchange")
    ]
    if len(queues) == 1:
        options.setdefault("queue", queues[0].name)


@contextmanager
def confirming_producer(app: Any) -> Iterator[Any]:
    """Yield a producer that raises if the broker refuses a message, or None if Celery's own does.

    RabbitMQ reports a full queue only to a connection that has asked for confirmations, and Celery's default is not to.
    """
    if app.producer_pool.connections.connection.transport.driver_type != "amqp":
        yield None
        return
    connection = app.connection_for_write(transport_options={"confirm_publish": True})
    with pools.producers[connection].acquire(block=True) as producer:
        yield producer


def check_can_stay(task: Any, error: Exception) -> None:
    """Raise unless a task that could not be sent again is to stay in its worker.

    Without `acks_late`, the worker has the only copy. With it, the broker could take the message back, but would
    deliver it again at once, and a quorum queue drops a message after a number of deliveries.
    """
    if task.acks_late and has_time_limit(task):
        raise Reject(error, requeue=True) from error
    if isinstance(error, SoftTimeLimitExceeded):
        raise error
    if is_first_warning("refused_put_back", task.name):
        log.warning(
            "the task %s[%s] could not go back to its queue, so it occupies its worker until it can run or go back; "
            "check whether the queue is full or the broker is down: %r",
            *(task.name, task.request.id, error),
        )


def pause() -> None:
    """Wait until a task that has stayed in its worker should try its lock again."""
    time.sleep(PAUSE_S * random.uniform(0.5, 1.5))  # noqa: S311 - only a jitter
