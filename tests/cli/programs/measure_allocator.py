"""Measures memory use under the allocator settings given as the argument."""

import resource
import sys
import threading

from lessor.cli.allocator import use_single_arena


def long_turn():
    garbage = [bytes([1]) * 1000 for _ in range(30_000)]
    kept.append(garbage[-1])  # at the top of the arena, which therefore cannot shrink
    del garbage
    freed.release()
    threading.Event().wait()


if sys.argv[1] == "shared":
    use_single_arena()
kept, freed = [], threading.Semaphore(0)
for _ in range(8):
    threading.Thread(target=long_turn, daemon=True).start()
    freed.acquire()
with open("/proc/self/statm") as file:
    print(int(file.read().split()[1]) * resource.getpagesize() // 2**20)
