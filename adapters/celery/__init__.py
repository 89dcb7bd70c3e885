"""A base class for Celery tasks that are never queued twice.

`task.py` connects it to Celery, `names.py` decides which calls are equal, and `reservations.py` has the leases.
`scopes.py` tells calls apart by their headers and options, which `routing.py` intercepts. `receipts.py` ties a
reservation to the worker that has its message, and `delivery.py` has the rules for a task's own successors.
`results.py` asks the result backend about a task that may have ended. `outage.py` spares a worker most of its attempts
during an outage, and `contention.py` most of its waits behind a long run.
`put_back.py` keeps a waiting task from being lost in the broker, and `time_limits.py` tells whether it can afford to
wait in its worker.
"""

from .task import Unique

__all__ = ["Unique"]

Unique.__module__ = __name__
