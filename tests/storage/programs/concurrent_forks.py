"""Forks from two threads at the same time."""

import os
import sqlite3
import threading

both = threading.Barrier(2)
os.register_at_fork(before=both.wait)  # runs last

from lessor.storage import fork_safety  # noqa: E402 - its fork hook must be registered later

fork_safety.FORK_WAIT_S = 0  # one finds the locks taken by the other
connection = sqlite3.connect(":memory:", factory=fork_safety.ForkSafeConnection)


def fork():
    for _ in range(20):
        child = os.fork()
        if not child:
            os._exit(0)
        os.waitpid(child, 0)


other = threading.Thread(target=fork)
other.start()
fork()
other.join()
print(connection.execute("SELECT 1").fetchall())
