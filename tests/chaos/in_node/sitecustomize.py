"""Runs at startup in each node of a chaos run, and injects the faults selected by the three integers in /faults.

The first is a wall clock offset in nanoseconds. libfaketime can do this for any program, but it also intercepts every
read of the monotonic clock, which slowed the nodes so much that a few clients saturated them.

If the second is non-zero, the node kills itself once its next grant has been chosen, before responding to the client.
An external signal would hit that window only by chance.

The third delays every database commit by that many milliseconds, as a throttled volume does.
"""

import mmap
import os
import signal
import sys
import threading
import time
from pathlib import Path

real_time_ns = time.time_ns
with Path("/faults").open("rb") as file:
    requested_faults = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)).cast("q")
time.time_ns = lambda: real_time_ns() + requested_faults[0]
time.time = lambda: time.time_ns() / 1e9

if "serve" in sys.orig_argv:  # not a health check
    from lessor.core.effects import Effects
    from lessor.core.gateway import Gateway
    from lessor.core.wire.messages import Applied
    from lessor.core.wire.results import ClaimStatus
    from lessor.storage.sqlite import SqliteDatabase

    handle_applied = Gateway._handle_applied

    def respond_or_crash(gateway: Gateway, applied: Applied, effects: Effects) -> None:
        for _, result in applied.responses if requested_faults[1] and gateway.is_leader else ():
            if isinstance(result, ClaimStatus) and result.token:
                os.write(2, f"killed before responding with token {result.token}\n".encode())
                os.kill(os.getpid(), signal.SIGKILL)
        handle_applied(gateway, applied, effects)

    Gateway._handle_applied = respond_or_crash

    commit = SqliteDatabase.commit

    def commit_slowly(database: SqliteDatabase) -> None:
        if delay_ms := requested_faults[2]:
            threading.Event().wait(delay_ms / 1000)  # the injected fault
        commit(database)

    SqliteDatabase.commit = commit_slowly
