"""bench/spread.py measures how a spread moves its shards, and what it costs at rest."""

import re
import subprocess
import sys

import pytest

from ..support.platforms import needs_linux
from .conftest import Program


def run(*arguments: str) -> str:
    command = [sys.executable, "-m", "bench.spread", *arguments, "--shards", "6", "--settle", "0.2"]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.deep
@needs_linux("session directories")
@pytest.mark.parametrize(("event", "minimum"), [("join", 2), ("kill-with-directory", 2), ("deploy", 6), ("list", 0)])
def test_the_moves_of_an_event_are_counted(event: str, minimum: int) -> None:
    output = run("moves", "--events", event, "--rounds", "1")
    ((moves, printed_minimum),) = re.findall(r"\| 6 \| (\d+) \| (\d+) \| [\d.]+ s \|", output)
    assert int(moves) >= int(printed_minimum) == minimum  # a stall can add moves


@pytest.mark.deep
@needs_linux("the CPU time of other processes")
def test_replicas_at_rest_are_measured_with_and_without_a_ttl() -> None:
    output = run("rest", "--replicas", "3", "--processes", "2", "--seconds", "0.1")
    assert re.findall(r"\| (30 s|None) \| \d+ \| [\d.]+% \| [\d.]+% \| \d+ \|", output) == ["30 s", "None"]


@pytest.mark.parametrize(
    ("loads", "replicas", "minimum"),
    [
        ({"a": 500, "b": 500}, "abc", 333),
        ({"a": 334, "b": 333, "c": 333}, "bc", 334),
        ({"a": 4, "b": 4, "c": 4}, "abcde", 4),
        ({"a": 4, "b": 4, "c": 4}, "def", 12),
        ({"a": 3, "b": 4}, "ab", 0),
    ],
)
def test_the_minimum_of_moves(program: Program, loads: dict[str, int], replicas: str, minimum: int) -> None:
    assert program("handovers").count_minimum_moves(loads, list(replicas)) == minimum


def test_new_shards_can_even_out_the_loads(program: Program) -> None:
    count = program("handovers").count_minimum_moves
    assert [count({"a": 6, "b": 0}, ["a", "b"], added) for added in (0, 2, 6)] == [3, 2, 0]


def test_a_gap_is_measured_from_the_latest_end_of_the_same_shard(program: Program) -> None:
    handovers = program("handovers")
    runs = [("a", 0, 0.0, 5.0), ("b", 0, 1.0, 2.0), ("c", 0, 7.0), ("d", 1, 3.0, 4.0), ("e", 1, 4.5)]
    gaps = handovers.find_gaps(handovers.Run(*fields) for fields in runs)
    assert {run.replica: gap for run, gap in gaps} == {"b": -4.0, "c": 2.0, "e": 0.5}
