"""A base class for Celery tasks that are never queued twice.

`task.py` connects it to Celery, `names.py` decides which calls are equal, and `reservations.py` has the leases.
`outage.py` spares a worker most of its attempts during an outage.
"""

from .task import Unique

__all__ = ["Unique"]

Unique.__module__ = __name__
