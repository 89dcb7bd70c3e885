"""The output of the demo: one line for each step, and on a terminal a progress line between them."""

import shutil
import sys
from collections.abc import Sequence
from typing import Final, TextIO

from ...output import colourful, paint

LABEL_WIDTH: Final = 11
LEVELS: Final = " ▁▂▃▄▅▆▇█"
PLAIN_LEVELS: Final = " .:-=+*#@"


class Story:
    """Prints the steps of the demo; nothing if it is silent."""

    def __init__(self, stream: TextIO | None = None, *, silent: bool = False) -> None:
        """Print to a stream, by default stdout."""
        self._stream = stream or sys.stdout
        self._silent = silent
        self._colours = colourful(self._stream)
        self._has_progress_line = self._stream.isatty() and not silent
        self._progress_shown = False
        self._levels = LEVELS if "utf" in (self._stream.encoding or "").lower() else PLAIN_LEVELS

    def say(self, label: str, text: str, colour: str = "cyan") -> None:
        """Print a step."""
        shown = f"{label:{LABEL_WIDTH}}"
        self._write(f"  {paint(shown, 'bold', colour) if self._colours else shown}{text}")

    def title(self, text: str) -> None:
        """Print the title."""
        self._write(f"{paint(text, 'bold') if self._colours else text}\n")

    def blank(self) -> None:
        """Print an empty line."""
        self._write("")

    def progress(self, text: str, counts: Sequence[int]) -> None:
        """Replace the progress line: a text, and as many of the last bars as fit."""
        if self._has_progress_line:
            width = shutil.get_terminal_size().columns - 1
            room = max(0, width - LABEL_WIDTH - len(text) - 5)
            line = f"  {'':{LABEL_WIDTH}}{text}   {self.bars(counts[-room:] if room else [])}"[:width]
            self._stream.write(f"\r\x1b[K{paint(line, 'dim') if self._colours else line}")
            self._stream.flush()
            self._progress_shown = True

    def bars(self, counts: Sequence[int]) -> str:
        """Return numbers as a row of bars. Only a zero has no bar."""
        highest = max(counts, default=0)
        if not highest:
            return " " * len(counts)
        top = len(self._levels) - 1
        return "".join(self._levels[-(-count * top // highest)] for count in counts)

    def end(self) -> None:
        """Remove the progress line."""
        if self._progress_shown:
            self._stream.write("\r\x1b[K")
            self._stream.flush()
            self._progress_shown = False

    def _write(self, line: str) -> None:
        if not self._silent:
            self.end()
            print(line, file=self._stream, flush=True)
