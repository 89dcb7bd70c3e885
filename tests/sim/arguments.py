"""The options and the help of `python -m tests.sim`.

A world is one simulated cluster with its clients and faults, generated from a seed. A swarm runs many worlds, and a
mutant is a known bug that is injected to test the checks.
"""

import argparse
from typing import Final

from lessor.cli.options import duration, non_empty_str, positive_int

DESCRIPTION: Final = """\
Simulate clusters and their clients under faults, and check every guarantee.

examples:
  %(prog)s --worlds 2000 --jobs 2
  %(prog)s --for 10m
  %(prog)s --seed 4711 --trace                run one world and print every event
  %(prog)s --shells --worlds 100              use the production actors, codec and SQLite
  %(prog)s --mutant stragglers_applied        check that a known bug is caught
  %(prog)s --mutant list                      list the known bugs
  %(prog)s --exhaustive                       try every schedule, loss and crash in small worlds
  %(prog)s --exhaustive --mutant no_phase_1   find the shortest trace that exposes a known bug
"""
NOTES: Final = """\
Each simulated world is generated from a seed, and the same seed always produces the same sequence of events. If a
guarantee is violated, the command prints a command line that reproduces the failure and exits with code 1.

To catch runs with poor coverage, a run of 100 or more worlds also fails unless it reaches every common state, and a run
of 2000 or more fails unless it reaches every interesting state.

--mutant injects a known bug. Without --worlds, the run starts at seed 1 and stops once the bug is caught or its
budget of worlds is used up.
"""

DEFAULT_WORLDS: Final = 200


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim",
        usage="%(prog)s [OPTIONS]",
        description=DESCRIPTION,
        epilog=NOTES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--worlds", metavar="N", type=positive_int, help=f"the number of worlds (default: {DEFAULT_WORLDS})")
    add(
        "--seed", metavar="N", type=int, help="the seed of a single world, or the first with --worlds (default: random)"
    )
    add("--for", metavar="TIME", type=duration, help="run for this long, such as 10m, instead of a number of worlds")
    add("--jobs", metavar="N", type=positive_int, default=1, help="the number of processes (default: 1)")
    add("--mutant", metavar="NAME", type=non_empty_str, help="inject a known bug; `list` shows them all")
    add(
        "--set",
        metavar="OPTIONS",
        type=non_empty_str,
        action="append",
        default=[],
        help="override world options, such as clients=1,loss=0",
    )
    add("--shells", action="store_true", help="use the production actors and real files, not just the state machines")
    add("--exhaustive", action="store_true", help="explore every execution of small worlds (takes minutes)")
    add("--depth", metavar="N", type=positive_int, help="with --exhaustive: stop after N steps")
    add("--trace", action="store_true", help="with --seed: print every event")
    add("--shrink", action="store_true", help="after a failure, look for a smaller world that fails in the same way")
    add("--json", action="store_true", help="print the results as JSON")
    parser.set_defaults(parser=parser)
    return parser
