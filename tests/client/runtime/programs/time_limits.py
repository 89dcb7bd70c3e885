"""Runs jobs that a signal handler keeps interrupting, each of which takes the same lock."""

import random
import signal
import sys
import time

import lessor


class TimeLimit(Exception):
    pass


def limit(*_):
    raise TimeLimit


signal.signal(signal.SIGALRM, limit)
random.seed(7)
limits = 0
with lessor.connect(sys.argv[1], "timed") as client:
    assert client.wait_free("x")  # Python prints an error when the start of a thread is interrupted
    until = time.monotonic() + 3
    while time.monotonic() < until:
        try:
            signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0002, 0.01))
            try:
                with client.lock("x", ttl=600, timeout=60):  # waits if the lock of the previous job is still held
                    pass
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
        except TimeLimit:
            limits += 1
    assert client.wait_free("x", timeout=60)
print(limits)
