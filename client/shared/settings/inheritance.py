"""Passes the place of the locks on to the workers that `multiprocessing` starts by spawn or forkserver.

Each `Process` copies a dictionary from the process that creates it, and is pickled with it into the pipe to the new
interpreter. That is how `multiprocessing` passes on its own secret, and it refuses to pickle that dictionary for any
other purpose. An environment variable would reach unrelated programs, and miss the workers of a running forkserver.
"""

from multiprocessing import process
from typing import Any

from .location import export_settings, inherit_settings


class _Inheritance:
    """Reads the settings as a worker starts. They arrive before the module of its target is imported."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _receive, export_settings()


def _receive(*settings: Any) -> _Inheritance:
    inherit_settings(*settings)
    return _Inheritance()  # for the worker's own workers


def pass_settings_to_workers() -> None:
    """Let every worker that starts from now on inherit the settings, even if its `Process` already exists."""
    existing = process._dangling.data.copy()  # type: ignore[attr-defined]  # other threads may be adding some
    for each in filter(None, [process.current_process(), *[reference() for reference in existing]]):
        each._config.setdefault("lessor", _Inheritance())  # type: ignore[union-attr]
