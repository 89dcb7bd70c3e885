"""P10: the memory that one thread of a node has freed serves the next, and that of a flood is released."""

import platform
import subprocess
import sys

import pytest

from ..support.children import read_program
from ..support.platforms import needs_linux
from ..support.sockets import free_endpoints

PROGRAM = read_program(__file__, "measure_allocator.py")


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="arenas are a feature of glibc")
@pytest.mark.deep
def test_the_memory_of_long_turns_on_different_threads_does_not_add_up() -> None:
    def megabytes(mode: str) -> int:
        return int(subprocess.check_output([sys.executable, "-c", PROGRAM, mode], timeout=120))

    assert megabytes("shared") < 100 < megabytes("default")


TRIMMING = """
import resource
from lessor.cli.allocator import TRIM_AFTER_POLLS, HeapTrimmer

def poll_and_print():
    for _ in range(TRIM_AFTER_POLLS + 1):
        trimmer.poll()
    with open("/proc/self/statm") as file:
        print(int(file.read().split()[1]) * resource.getpagesize() // 2**20)

counts = {}
trimmer = HeapTrimmer(counts)
kept = [bytes([1]) * 2000 for _ in range(75_000)][::5_000] + [bytes([1]) * 2000]
poll_and_print()
counts["messages_endless"] = 1
poll_and_print()
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators release memory differently")
@needs_linux("/proc")
@pytest.mark.slow
def test_freed_memory_below_a_live_allocation_is_returned_after_a_flood() -> None:
    before, after = map(int, subprocess.check_output([sys.executable, "-c", TRIMMING], timeout=120).split())
    assert before > 100
    assert after < 50


SERVING = """
import os, sys, types
from lessor.actors.links import NodeCounters
from lessor.cli import allocator
from lessor.cli.main import main

def start_after_a_flood(counters, original=NodeCounters.__init__):
    original(counters)
    counters.increment("messages_endless")

NodeCounters.__init__ = start_after_a_flood
allocator.TRIM_AFTER_POLLS = 1
allocator._load_glibc = lambda: types.SimpleNamespace(mallopt=lambda *_: 1, malloc_trim=lambda _: os._exit(42))
sys.exit(main())
"""


@pytest.mark.deep
def test_serve_trims_the_heap_after_a_flood(tmp_path) -> None:
    options = ["--node-id", "1", "--cluster", f"1={free_endpoints(1)[1]}", "--data", str(tmp_path / "data")]
    assert subprocess.call([sys.executable, "-c", SERVING, "serve", *options], timeout=60) == 42
