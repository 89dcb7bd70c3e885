"""Long work as a generator, so that a running node can pause it, and everyone else can run it to its end."""

from collections.abc import Callable, Generator

from ... import limits

type Steps[T] = Generator[int, None, T]
"""Yields how much it has done since it last yielded, in records unless stated otherwise, and returns its result."""


def finish[T](steps: Steps[T]) -> T:
    """Run all remaining steps, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result


def in_batches[T](items: list[T], handle: Callable[[list[T]], object]) -> Steps[None]:
    """Pass consecutive parts of a list to `handle`, one in each step. A step does as much as a log entry may."""
    for start in range(0, len(items), limits.ENTRY_WORK_MAX):
        handle(batch := items[start : start + limits.ENTRY_WORK_MAX])
        yield len(batch)
