"""Passes the place of the locks on to the workers that `multiprocessing` starts by spawn or forkserver.

Each `Process` copies a dictionary from the process that creates it, and is pickled with it into the pipe to the new
interpreter. That is how `multiprocessing` passes on its own secret, and it refuses to pickle that dictionary for any
other purpose. An environment variable would reach unrelated programs, and miss the workers of a running forkserver.

Every process that has imported lessor loads this as it starts a worker, so it imports nothing else of the client.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final
lazy from multiprocessing import process

from ....platforms.modules import is_importing

VARIABLES: Final = ("LESSOR_ENDPOINTS", "LESSOR_NAMESPACE", "LESSOR_KEY", "LESSOR_SECRET", "LESSOR_SECRET_FILE")

bequests: Final[list[object]] = []
"""What other modules have for a worker. Each is pickled as the worker starts, and takes effect as it is loaded."""

fixed_variables: Final[set[str]] = set()
"""In a worker, those that no import may change."""

_setups: Final[list[None]] = []


class Inheritance:
    """Reads the settings as a worker starts. They arrive after its main module has run, but before any other."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _receive, ({name: os.environ[name] for name in VARIABLES if name in os.environ}, *bequests)


class _WorkerEnviron(os._Environ[str] if TYPE_CHECKING else os._Environ):  # type: ignore[misc]
    """Keeps a module that sets a variable at its top level, as from an env file, from undoing the parent's change.

    Only the moment of the assignment tells that from an initializer. An audit hook would slow down the whole worker.
    """

    def __setitem__(self, name: str, value: str) -> None:
        if name not in fixed_variables or not is_importing():
            super().__setitem__(name, value)


def _receive(variables: dict[str, str], *_: object) -> Inheritance:
    for name in VARIABLES:
        os.environ.pop(name, None)
    os.environ.update(variables)
    fixed_variables.update(variables)
    if fixed_variables and type(os.environ) is os._Environ:
        os.environ.__class__ = _WorkerEnviron
    return Inheritance()  # for the worker's own workers


def is_starting() -> bool:
    """Return whether this is a worker, or a fork server, that is still loading its parent's main module or its task."""
    return hasattr(process.current_process(), "_inheriting")


def is_repeating_parent() -> bool:
    """Return whether a worker is running code that only sets it up like its parent, and so expresses no choice."""
    return bool(_setups) or is_importing() or is_starting()


@contextmanager
def setting_up() -> Iterator[None]:
    """Declare a block to be such code, for a framework that starts anew in each process."""
    _setups.append(None)
    try:
        yield
    finally:
        _setups.pop()
