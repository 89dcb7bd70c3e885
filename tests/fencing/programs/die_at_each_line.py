"""Dies at each line of a fenced write in turn."""

import os
import signal
import sys
from pathlib import Path

from lessor.fencing import guarded_write


def die_after(lines):
    def trace(frame, event, argument):
        nonlocal lines
        if not frame.f_code.co_filename.endswith("fencing/file.py"):
            return None
        if event == "line":
            lines -= 1
            if lines == 0:
                os.kill(os.getpid(), signal.SIGKILL)
        return trace

    return trace


lines = 1
while True:
    path = Path(sys.argv[1], str(lines), "report.csv")
    path.parent.mkdir()
    guarded_write(path, b"old" * 10_000, 7)
    child = os.fork()
    if child == 0:
        sys.settrace(die_after(lines))
        guarded_write(path, b"new" * 10_000, 8)
        os._exit(0)
    if os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0:
        break
    lines += 1
