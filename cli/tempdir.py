"""Temporary directories that are cleaned up even if the command is terminated by a signal."""

import shutil
import signal
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

from ..platforms.posix import TERMINATION_SIGNALS
from .process import exit_as_by_default


@dataclass(slots=True)
class TempDir:
    """A temporary directory. Set `keep` to prevent its removal."""

    path: Path
    keep: bool = False


@contextmanager
def temporary_directory(prefix: str, parent: Path | None = None) -> Iterator[TempDir]:
    """Create a directory and remove it when the block exits.

    Inside the block, Ctrl-C, SIGTERM and SIGHUP all raise KeyboardInterrupt, with the signal number as its argument.
    Signals that are ignored or already have a handler are left alone.
    """
    previous = {signum: signal.getsignal(signum) for signum in TERMINATION_SIGNALS}
    defaults = (signal.SIG_DFL, signal.default_int_handler, exit_as_by_default)
    signals = [signum for signum, handler in previous.items() if handler in defaults]
    pending: list[int] = []

    def defer(signum: int, _frame: Any) -> None:
        pending.append(signum)

    # Defer signals while the directory is being created or removed. Blocking them would not be enough, because they
    # could be delivered to another thread.
    for signum in signals:
        signal.signal(signum, defer)
    try:
        temp_dir = TempDir(Path(tempfile.mkdtemp(prefix=prefix, dir=parent)))
        try:
            for signum in signals:
                signal.signal(signum, _interrupt)
            if pending:
                raise KeyboardInterrupt(pending[0])
            yield temp_dir
        finally:
            for signum in signals:
                signal.signal(signum, defer)
            if not temp_dir.keep:
                shutil.rmtree(temp_dir.path, ignore_errors=True)
    finally:
        for signum in signals:
            signal.signal(signum, previous[signum])


def _interrupt(signum: int, _frame: Any) -> NoReturn:
    raise KeyboardInterrupt(signum)
