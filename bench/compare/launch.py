"""Execs a program so that it dies with its parent process: `python -m bench.compare.launch PROGRAM …`."""

import os
import sys

from lessor.platforms.prctl import set_parent_death_signal

if __name__ == "__main__":
    set_parent_death_signal()
    os.execvp(sys.argv[1], sys.argv[1:])
