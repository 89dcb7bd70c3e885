"""Before Python 3.11.6, a thread that starts while the interpreter finalizes crashes the process."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

needs_the_bug = pytest.mark.skipif(sys.version_info >= (3, 11, 6), reason="this Python survives such a thread")


def run(program):
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


@needs_the_bug
def test_the_exit_waits_for_a_thread_that_is_starting():
    program = """
import os, threading, time
from lessor.platforms import native

def run_late(*arguments):
    spawned.set()
    while not native._ExitBarrier.is_closed:
        time.sleep(0.001)
    time.sleep(0.1)  # time for an exit that does not wait
    os.write(1, b"ran")
    run(*arguments)

native.EXIT_WAIT_MS_MAX = 60_000
spawned, run, native._run = threading.Event(), native._run, run_late
native.start_bare_thread(int)
spawned.wait()
"""
    assert run(program) == "ran"


def test_an_exit_handler_that_was_registered_before_the_import_can_start_threads():
    program = """
import atexit
atexit.register(lambda: native.start_thread(lambda: print("ran"), "late").join())
from lessor.platforms import native
"""
    assert run(program) == "ran\n"


def test_clearing_the_exit_handlers_does_not_count_as_an_exit():
    program = """
import atexit
from lessor.platforms import native
atexit._clear()
native.start_thread(lambda: print("ran"), "later").join()
"""
    assert run(program) == "ran\n"


@needs_the_bug
@pytest.mark.parametrize("call", ["start_thread(int, 'late')", "start_bare_thread(int)"])
def test_no_thread_starts_after_the_last_exit_handler(call):
    program = f"""
import atexit
from lessor.platforms import native
atexit._run_exitfuncs()
try:
    native.{call}
except RuntimeError as error:
    print(error)
"""
    assert "exiting" in run(program)
