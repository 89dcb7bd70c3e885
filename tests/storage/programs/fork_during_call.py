"""Forks during an SQLite call. The test replaces METHOD with the name of a connection method."""

import os
import sqlite3
import threading

running, forking = threading.Event(), threading.Event()
observed = []
os.register_at_fork(before=lambda: observed.append(running.is_set()))  # runs last

from lessor.storage import fork_safety  # noqa: E402 - its fork hook must be registered later

fork_safety.FORK_WAIT_S = 60
os.register_at_fork(before=forking.set)  # runs first


def call():
    running.set()
    forking.wait()
    [None for _ in range(1_000_000)]  # the fork would come now if it did not wait
    running.clear()


connection = sqlite3.connect(":memory:", factory=fork_safety.ForkSafeConnection, check_same_thread=False)
connection.create_function("call", 0, call)
thread = threading.Thread(target=connection.METHOD, args=("SELECT call()",))
thread.start()
running.wait()
child = os.fork()
with sqlite3.connect(":memory:", factory=fork_safety.ForkSafeConnection) as own:
    assert own.execute("SELECT 1").fetchall() == [(1,)]
if child:
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    thread.join()
    assert connection.execute("SELECT 2").fetchone() == (2,)
    print(observed)
