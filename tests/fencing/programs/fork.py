"""Forks while using a fenced file."""

import os
import sys

from lessor.fencing import FileGuard

guard, end = FileGuard(sys.argv[1], timeout=60), os.pipe()
with guard.open(2) as file:
    file.write(b"begun by the parent")
    children = [os.fork()]
    if not children[0]:
        sys.exit(3)  # it leaves the block, but must not remove the draft or write to it
    assert os.waitstatus_to_exitcode(os.waitpid(children[0], 0)[1]) == 3
    child = os.fork()
    if not child:
        try:
            with guard._gate.locked():
                grandchild = os.fork()
                if not grandchild:
                    os.close(end[1])
                    os.read(end[0], 1)  # it outlives the process that had the lock
                    os._exit(0)
                os._exit(0)
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
guard.write(b"and then replaced", 3)
os.close(end[1])
