"""Asks the result backend whether a task that still has its name has ended.

That must not make a sender depend on another server. Sending a plain task does not wait for a response from the
backend, so only a Redis server that is also the broker is asked.
"""

import threading
from contextlib import suppress
from typing import Any, Final
from urllib.parse import urlsplit

from celery import states

TIMEOUT_S: Final = 0.5
"""How long a sender waits for the backend. Celery retries a broker that is down for longer than that."""

_REDIS_PORT: Final = 6379


class Results:
    """Asks in a thread, because the backend's own timeouts and retries can take minutes."""

    def __init__(self) -> None:
        self._overdue: threading.Thread | None = None

    def has_ended(self, task: Any, task_id: str) -> bool:
        """Return True only if the backend says so in time."""
        found: list[str] = []

        def ask(backend: Any) -> None:
            with suppress(Exception):  # without a response, the name counts
                found.append(backend.get_task_meta(task_id, cache=False)["status"])

        if not _can_ask(task) or (self._overdue is not None and self._overdue.is_alive()):
            return False
        thread = threading.Thread(target=ask, args=[task.backend], name="lessor-celery-result", daemon=True)
        with suppress(RuntimeError):  # no thread can be started, as during shutdown
            thread.start()
            thread.join(TIMEOUT_S)
        if thread.is_alive():
            self._overdue = thread
        return bool(states.READY_STATES.intersection(found))


def _can_ask(task: Any) -> bool:
    conf = task.app.conf
    server = _find_redis_server(conf.result_backend)
    is_shared = server is not None and server == _find_redis_server(conf.broker_write_url)
    return is_shared and not task.ignore_result and task.backend is task.app.backend


def _find_redis_server(url: object) -> object:
    """Return the address of the one Redis server that a URL names, or None."""
    if isinstance(url, str) and ";" not in url:  # otherwise it lists alternatives
        with suppress(ValueError):
            parts = urlsplit(url)
            if parts.scheme in ("redis", "rediss"):
                return parts.hostname or "localhost", parts.port or _REDIS_PORT
            if parts.scheme == "redis+socket":
                return parts.path
    return None
