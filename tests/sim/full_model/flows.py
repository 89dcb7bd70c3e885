"""Flows of control of simulated programs: each acquires one thing after another under a number of its own.

`client/shared/task_ids.py` produces such numbers. Python's own thread and task ids are reused as soon as a thread or
task has ended, even while what it has acquired is still held.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .application import WideApplication


@dataclass(slots=True)
class Flow:
    """One flow of control."""

    number: int  # sent to the service
    serial: int  # unique in the world
    first: int = 0  # the token of its first lease


def begin_flow(program: "WideApplication") -> Flow:
    """Return a new flow of a program."""
    program.board.flows_begun += 1
    return Flow(_number(program), program.board.flows_begun)


def _number(program: "WideApplication") -> int:
    """Return a number that no other program uses, since one may continue another's session."""
    return program.board.flows_begun
