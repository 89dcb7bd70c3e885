"""`lessor sim`: run seeded simulations of a cluster under faults and check every guarantee.

A world is one simulated cluster with its clients and faults, generated from a seed. A swarm runs many worlds, and a
mutant is a known bug that is injected to test the checks. The command itself is in tests/sim/command.py.
"""

import argparse
import importlib
import sys
import types
from pathlib import Path
from typing import Final

from ...core.errors import LessorError
from ..errors import guard_server_import
from ..options import add_json, duration, non_empty_str, positive_int
from ..parser import Commands, Parser

SUMMARY = "Simulate clusters and their clients under faults, and check every guarantee."
NOTES = """
This command needs a source checkout, because the simulator is part of the test suite and is not installed with the
package. In a clone of the lessor repository, run: pip install -e ".[server]"

Each simulated world is generated from a seed, and the same seed always produces the same sequence of events. If a
guarantee is violated, the command prints a command line that reproduces the failure and exits with code 1.

To catch runs with poor coverage, a run of 100 or more worlds also fails unless it reaches every common state, and a run
of 2000 or more fails unless it reaches every interesting state.

--mutant injects a known bug. Without --worlds, the run starts at seed 1 and stops once the bug is caught or its
budget of worlds is used up.
"""
EXAMPLES = """
lessor sim --worlds 2000 --jobs 2
lessor sim --for 10m
lessor sim --seed 4711 --trace                     run one world and print every event
lessor sim --shells --worlds 100                   use the production actors, codec and SQLite
lessor sim --mutant stragglers_applied             check that a known bug is caught
lessor sim --mutant list                           list the known bugs
lessor sim --exhaustive                            try every schedule, loss and crash in small worlds
lessor sim --exhaustive --mutant no_phase_1        find the shortest trace that exposes a known bug
"""

DEFAULT_WORLDS: Final = 200

ROOT: Final = Path(__file__).resolve().parents[2]


class SourcesMissing(LessorError):
    """The simulator's sources are missing because this is not a source checkout."""


def register(commands: "Commands[Parser]") -> None:
    parser = commands.add_parser(
        "sim",
        help="run the deterministic simulator (needs a source checkout)",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="a guarantee was violated, or too few states were reached",
    )
    parser.option(
        "--worlds",
        env=True,
        metavar="N",
        parse=positive_int,
        default_text=str(DEFAULT_WORLDS),
        help="the number of worlds",
    )
    parser.option(
        "--seed",
        env=True,
        metavar="N",
        parse=int,
        default_text="random",
        help="the seed of a single world, or the first seed with --worlds",
    )
    parser.option(
        "--for", env=True, metavar="TIME", parse=duration, help="run for this long instead of a fixed number of worlds"
    )
    parser.option("--jobs", env=True, metavar="N", parse=positive_int, default=1, help="the number of processes")
    parser.option(
        "--mutant", env=True, metavar="NAME", parse=non_empty_str, help="inject a known bug; `list` shows them all"
    )
    parser.option(
        "--set",
        env=True,
        metavar="OPTIONS",
        parse=_split_commas,
        default=[],
        default_text="none",
        repeated=True,
        help="override world options, such as clients=1,loss=0",
    )
    parser.switch(
        "--shells", env=True, help="use the production actors and real files, not just the protocol state machines"
    )
    parser.switch("--exhaustive", env=True, help="explore every execution of small worlds (takes minutes)")
    parser.option("--depth", env=True, metavar="N", parse=positive_int, help="with --exhaustive: stop after N steps")
    parser.switch("--trace", env=True, help="with --seed: print every event")
    parser.switch("--shrink", env=True, help="after a failure, look for a smaller world that fails in the same way")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    tests = ROOT / "tests"
    if not (tests / "sim" / "command.py").is_file():
        raise SourcesMissing(
            "the simulator is not part of the installed package; run `lessor sim` in a source checkout "
            "(pip install -e '.[server]')"
        )
    if "tests" not in sys.modules:
        package = types.ModuleType("tests")
        package.__path__ = [str(tests)]
        sys.modules["tests"] = package
    with guard_server_import("lessor sim"):
        command = importlib.import_module("tests.sim.command")
    exit_code: int = command.run(options)
    return exit_code


def _split_commas(text: str) -> list[str]:
    return non_empty_str(text).split(",")
