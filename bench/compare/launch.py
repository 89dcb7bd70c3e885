"""Runs a program that ends together with the process that started it: `python -m bench.compare.launch PROGRAM …`."""

import os
import sys

from lessor.cli.linux import ask_to_die_with_parent

if __name__ == "__main__":
    ask_to_die_with_parent()
    os.execvp(sys.argv[1], sys.argv[1:])
