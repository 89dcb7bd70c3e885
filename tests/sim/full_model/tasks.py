"""Simulated tasks, each of which acquires several leases in turn under its own task ID.

`client/runtime/task_ids.py` generates these IDs in production. Python's own thread and task IDs will not do: they are
reused as soon as a thread or task ends, even if its leases are still held.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .application import FullModelApplication


@dataclass(slots=True)
class Task:
    number: int  # sent to the service
    serial: int  # unique in the world
    first_token: int = 0  # the token of its first lease


def start_task(program: "FullModelApplication") -> Task:
    program.shared.tasks_started += 1
    return Task(_next_task_id(program), program.shared.tasks_started)


def _next_task_id(program: "FullModelApplication") -> int:
    """Return an ID that is unique across applications, since one may resume another's session."""
    return program.shared.tasks_started
