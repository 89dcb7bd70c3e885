"""Runs the simulator: `python -m tests.sim`."""

import sys

from lessor.cli.process import run_and_flush

from .command import main

if __name__ == "__main__":
    sys.exit(run_and_flush(main))
