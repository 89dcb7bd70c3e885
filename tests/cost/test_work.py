"""No command stalls a node, however many claims are waiting ("Bounded work" in docs/internals/protocol.md)."""

import json
import os
import subprocess
import sys
from fnmatch import fnmatch
from functools import cache

import pytest

from lessor.core import limits
from lessor.core.wire.commands import Command, KeepAlive
from lessor.core.wire.traits import SCANS, TRAITS
from lessor.core.wire.validation import check_operation

from ..support.project import ROOT
from ..support.wire_values import shapes
from .scenes import ROWS, SHAPES, Scene

SMALL, LARGE = 100, 1_000
ENTRY_CALLS_MAX = 1_500_000
COMMAND_CALLS_MAX = ENTRY_CALLS_MAX // limits.BATCH_COMMANDS_MAX
CALLS_PER_EVENT = 300

EXCEPTIONS = [
    ("much awaited task *", "*", 16, "Only following the waiters can rule out a deadlock, and none may go unreported"),
    ("holder of the * waits for it", "*", 100, "The task may be in a cycle, so the full search runs, up to its limit"),
    ("report a disconnect", "*", 80, "Each of the session's own waiters is passed over, and may have been in the way"),
    ("return from an absence", "absent *", 30, "Each of the session's own waiters may have missed its turn"),
    ("attach", "*", 100, "It confirms the session's own claims, and returns a page of them"),
    ("release the lock", "*many readers", 25, "Grants beyond the budget are found by one scan of the later claims"),
    ("release the lock", "many pools", 3, "Each distinct pool is put in order once, which its arrival has left undone"),
    ("complete", "*lock*", 3, "It searches the queue for duplicates, and only rarely do other locks share its name"),
    ("complete", "*pool*", 10, "As with locks"),
    ("resize the semaphore", "semaphore", 2, "An operator's command, which must not strand a waiter for many units"),
    ("clear marks", "*", 3, "An operator's command, which searches up to `PURGE_SEARCH_MAX` marks"),
]
"""The rows and shapes in which the work grows with what stays, by how many calls for each item at most, and why.

The work also grows in these cases:

- Returned units let waiters fit in time, but not at once. Each must get its place back, or later calls would overtake.
- Units are returned while waiters with more than eight very different timeouts and costs cannot fit in time. The index
  cannot tell more apart.
- Many different queues overlap a path that changes. Each has its own first waiter.
- An operator purges registers, revokes a right or drops a namespace. That is rare, and an index would slow every claim.
"""

ALWAYS_RUN = ("tasks at pools", "permits with timeouts", "permits that cannot fit")


def measure(shape, size, entry_size, rows):
    if not hasattr(os, "fork"):
        pytest.skip("the table needs `fork`")
    command = [sys.executable, "-m", "tests.cost.work_table", shape, str(size), str(entry_size), *rows]
    lines = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout.splitlines()
    return dict(zip(rows, map(json.loads, lines), strict=True))


@cache
def sample_operations():
    scene = Scene("locks", 2, 1)
    return {row: build(scene, 0) for row, build in ROWS.items()}


def test_every_command_has_a_valid_row():
    operations = sample_operations().values()
    assert set(map(type, operations)) == set(shapes(Command)["operation"].kind)
    for operation in operations:
        if type(operation) in TRAITS and type(operation) is not KeepAlive:  # the others come from nodes
            check_operation(operation)


@pytest.mark.parametrize(
    "shape",
    [pytest.param(shape, marks=pytest.mark.slow if shape in ALWAYS_RUN else pytest.mark.deep) for shape in SHAPES],
)
def test_the_work_of_a_command_grows_only_with_what_it_grants_or_ends(shape):
    """A scan's work grows with its page. It yields to other commands, which the next test checks."""
    rows = [row for row, operation in sample_operations().items() if not isinstance(operation, SCANS)]
    small, large = (measure(shape, size, 1, rows) for size in (SMALL, LARGE))
    excessive = []
    for row in rows:
        before, after = small[row], large[row]
        allowed = COMMAND_CALLS_MAX + CALLS_PER_EVENT * after["events"]
        if rates := [calls for names, states, calls, _ in EXCEPTIONS if fnmatch(row, names) and fnmatch(shape, states)]:
            allowed += max(rates) * LARGE
        else:  # with room for logarithms
            allowed = min(allowed, 1.5 * before["total"] + CALLS_PER_EVENT * (1 + after["events"] - before["events"]))
        if after["total"] > allowed:
            excessive.append((before, after))
    assert excessive == []


@pytest.mark.deep
@pytest.mark.parametrize("shape", SHAPES)
def test_no_full_entry_exceeds_its_work(shape):
    table = measure(shape, 2 * LARGE, limits.BATCH_COMMANDS_MAX, list(ROWS))
    assert [cell for cell in table.values() if cell["largest"] > ENTRY_CALLS_MAX] == []
