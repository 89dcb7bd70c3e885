"""Runs at the start of a node of a chaos run, and causes the faults that the two numbers in /faults ask for.

The first is added to the wall clock, in nanoseconds. libfaketime does that for any program, but it also takes part in
each read of the monotonic clock. That slowed the nodes so much that they were busy with few clients.

If the second is not 0, the node dies when its next grant has been chosen, before the client is answered. A signal from
outside would hit that moment only by chance.
"""

import mmap
import os
import signal
import sys
import time
from pathlib import Path

real_ns = time.time_ns
with Path("/faults").open("rb") as file:
    asked = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)).cast("q")
time.time_ns = lambda: real_ns() + asked[0]
time.time = lambda: time.time_ns() / 1e9

if "serve" in sys.orig_argv:  # not a health check
    from lessor.core.effects import Effects
    from lessor.core.gateway import Gateway
    from lessor.core.paxos.learner import Applied
    from lessor.core.wire.results import ClaimStatus

    answer = Gateway._handle_applied

    def answer_or_die(gateway: Gateway, applied: Applied, effects: Effects) -> None:
        for _, result in applied.responses if asked[1] and gateway.is_leader else ():
            if isinstance(result, ClaimStatus) and result.token:
                os.write(2, f"killed before answering with token {result.token}\n".encode())
                os.kill(os.getpid(), signal.SIGKILL)
        answer(gateway, applied, effects)

    Gateway._handle_applied = answer_or_die
