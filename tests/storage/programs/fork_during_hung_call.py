"""Forks during an SQLite call that never returns."""

import os
import sqlite3
import threading

from lessor.storage import fork_safety

fork_safety.FORK_WAIT_S = 0.1

inside, end = threading.Event(), threading.Event()


def call():
    inside.set()
    end.wait()


def use():
    connection = sqlite3.connect(":memory:", factory=fork_safety.ForkSafeConnection)
    connection.create_function("call", 0, call)
    connection.execute("SELECT call()")
    print("the parent continued")


thread = threading.Thread(target=use)
thread.start()
inside.wait()
child = os.fork()
if child:
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    end.set()
    thread.join()
else:
    connection = sqlite3.connect(":memory:", factory=fork_safety.ForkSafeConnection)
    assert connection.execute("SELECT 1").fetchone() == (1,)
    os._exit(0)
