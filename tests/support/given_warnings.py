"""Access to the client's memory of the warnings that it has given, which outlasts a test."""

from lessor.client import warnings


def forget_warnings() -> None:
    """Let every warning be given again, as in a new process."""
    warnings._given.clear()


def count_remembered(kind: str) -> int:
    """Return how many subjects are remembered for a kind of warning."""
    return len(warnings._given.get(kind, ()))
