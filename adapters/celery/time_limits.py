"""Tells whether Celery limits the time of the running task, in which case a wait in the worker would use that up."""

from typing import Any, Final

from celery import signals

_SETTING: Final = "lessor_worker_has_time_limit"


def has_time_limit(task: Any) -> bool:
    """Return whether the call, its task or its worker has a hard or a soft limit."""
    limits = [*(task.request.timelimit or ()), task.time_limit, task.soft_time_limit]
    return any(limits) or bool(task.app.conf.get(_SETTING))


def _on_worker_init(sender: Any, **_: object) -> None:
    """Only the main process knows of `--time-limit`. Unlike a variable, a setting also reaches a spawned child."""
    sender.app.conf[_SETTING] = bool(sender.time_limit or sender.soft_time_limit)


signals.worker_init.connect(_on_worker_init)
