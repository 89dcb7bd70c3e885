"""An exit handler may need a thread, as the release of a lease does."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def run(program):
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


def test_an_exit_handler_that_was_registered_before_the_import_can_start_threads():
    program = """
import atexit
atexit.register(lambda: native.start_thread(lambda: print("ran"), "late").join())
from lessor.platforms import native
"""
    assert run(program) == "ran\n"
