"""Counts the calls that the state machine makes for each command in one shape of `scenes`, and prints them as JSON.

    python -m tests.cost.work_table SHAPE SIZE COMMANDS_PER_ENTRY [ROW...]

Calls into C and resumed generators count too. A loop that calls nothing, such as a sort, counts at most once.
"""

import cProfile
import gc
import json
import os
import sys
from itertools import accumulate

from lessor.core import limits
from lessor.core.gateway.searches import SearchPacer
from lessor.core.state.queries.scheduler import QueryScheduler
from lessor.core.wire.codec import encode
from lessor.core.wire.entries import Batch
from lessor.core.wire.traits import TRAITS

from ..support.backlogs import has_backlog
from .scenes import ROWS, Scene


def measure(scene, row):
    """Apply one entry of a row's commands, and then the entries that finish what it has postponed."""
    state, revision = scene.state, scene.state.revision
    commands = list(map(encode, admit(state, scene.list_commands(row))))
    fitting = sum(size <= limits.BATCH_BYTES_MAX for size in accumulate(map(len, commands)))
    calls = [count_calls(state, Batch(scene.term, scene.elapsed_ms, tuple(commands[:fitting])))]
    while has_backlog(state) or state.open_sessions.first_in_grace():
        calls.append(count_calls(state, Batch(scene.term, scene.elapsed_ms + limits.ABSENCE_GRACE_MS, ())))
    return {"row": row, "total": sum(calls), "largest": max(calls), "events": state.revision - revision}


def admit(state, commands):
    """Return the commands that a gateway lets into the log at the same time."""
    if type(commands[0].operation) not in TRAITS:  # they come from a node
        return commands
    pacer = SearchPacer()
    pacer.has_tasks_at_pools = state.claims.pools.waiting_tasks > 0
    for index, command in enumerate(commands):
        pacer.hold(b"client", index, command.operation)
    return commands[: len(pacer.release())]


def count_calls(state, entry):
    failures = []
    with cProfile.Profile(subcalls=False) as profile:
        state.apply(state.applied_upto + 1, entry, scheduler=QueryScheduler(failures))
    assert not failures
    return sum(function.callcount for function in profile.getstats())


def main(shape, size, entry_size, *rows):
    gc.disable()
    scene = Scene(shape, int(size), int(entry_size))
    for row in rows or ROWS:
        if not (child := os.fork()):  # each row needs its own copy, and building one takes far longer
            print(json.dumps(measure(scene, row)), flush=True)
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0, row


if __name__ == "__main__":
    main(*sys.argv[1:])
