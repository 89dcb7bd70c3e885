"""A process that forks while its threads use SQLite."""

import subprocess
import sys
import textwrap

import pytest


@pytest.mark.parametrize("method", ["execute", "run"])
def test_a_fork_waits_for_a_running_call_and_then_both_processes_use_sqlite(method: str) -> None:
    program = """
        import os, sqlite3, threading

        running, forking = threading.Event(), threading.Event()
        observed = []
        os.register_at_fork(before=lambda: observed.append(running.is_set()))  # runs last

        from lessor.storage import fork_safety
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
        """
    result = run(program.replace("METHOD", method))
    assert (result.returncode, result.stdout, result.stderr) == (0, "[False]\n", "")


def test_a_fork_does_not_wait_for_a_call_that_hangs() -> None:
    program = """
        import os, sqlite3, threading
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
        """
    result = run(program)
    assert (result.returncode, result.stdout, result.stderr) == (0, "the parent continued\n", "")


def test_two_threads_may_fork_at_the_same_time() -> None:
    program = """
        import os, sqlite3, threading
        both = threading.Barrier(2)
        os.register_at_fork(before=both.wait)  # runs last

        from lessor.storage import fork_safety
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
        """
    result = run(program)
    assert (result.returncode, result.stdout, result.stderr) == (0, "[(1,)]\n", "")


def run(program: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", textwrap.dedent(program)]
    return subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
