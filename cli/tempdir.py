"""A temporary directory that is removed at the end, also if a signal ends the work."""

import shutil
import signal
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NoReturn

ENDING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(slots=True)
class Made:
    """A temporary directory. It is removed at the end unless `keep` is set."""

    path: Path
    keep: bool = False


@contextmanager
def temporary_directory(prefix: str, parent: Path | None = None) -> Iterator[Made]:
    """Create a directory, and remove it at the end of the block.

    SIGTERM and SIGHUP interrupt the block like Ctrl-C, with the number of the signal in the KeyboardInterrupt. Signals
    that are ignored or already have a handler keep it.
    """
    before = {number: signal.getsignal(number) for number in ENDING}
    ours = [number for number, how in before.items() if how in (signal.SIG_DFL, signal.default_int_handler)]
    came: list[int] = []

    def note(number: int, _frame: Any) -> None:
        came.append(number)

    # While the directory is created or removed, signals are only noted. Blocking them would not be enough: another
    # thread could receive them.
    for number in ours:
        signal.signal(number, note)
    try:
        made = Made(Path(tempfile.mkdtemp(prefix=prefix, dir=parent)))
        try:
            for number in ours:
                signal.signal(number, _interrupt)
            if came:
                raise KeyboardInterrupt(came[0])
            yield made
        finally:
            for number in ours:
                signal.signal(number, note)
            if not made.keep:
                shutil.rmtree(made.path, ignore_errors=True)
    finally:
        for number in ours:
            signal.signal(number, before[number])


def _interrupt(number: int, _frame: Any) -> NoReturn:
    raise KeyboardInterrupt(number)
