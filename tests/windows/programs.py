"""Runs Python and the `lessor` command as a user would."""

import subprocess
import sys
from pathlib import Path

from ..support.startup.adjustments import PATIENCE_S

PYTHON = (sys.executable, "-W", "error", "-u", "-c")
LESSOR = str(Path(sys.executable).with_name("lessor.exe"))
WAIT_S = 2 * PATIENCE_S
"""For a whole program, which may start a node before it makes its requests."""


def run(*command, status=0, text=""):
    """Run a command to its end, and check its exit status."""
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done


def read_until(stream, text):
    """Return the first line that contains `text`."""
    seen = []
    for line in stream:
        if text in line:
            return line
        seen.append(line)
    raise AssertionError(f"no {text!r} in: {''.join(seen)}")


def with_ctrl_c(program):
    """Return a program in which a line on stdin raises a signal, as Ctrl-C does. Tests have no console."""
    return f"""
import _winapi, msvcrt, signal, sys, threading, time
def interrupt():
    while not _winapi.PeekNamedPipe(msvcrt.get_osfhandle(0))[0]:  # a blocking read would hold up other uses of stdin
        time.sleep(0.05)
    signal.raise_signal(getattr(signal, sys.stdin.readline().strip()))
threading.Thread(target=interrupt, daemon=True).start()
{program}
"""


def press_ctrl_c(process, name="SIGINT"):
    """Interrupt a program from `with_ctrl_c`, and return its exit status and remaining output."""
    process.stdin.write(f"{name}\n")
    process.stdin.flush()
    return process.wait(WAIT_S), process.stdout.read() + process.stderr.read()
