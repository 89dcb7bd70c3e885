"""The demo's output: one line per step and, on a terminal, a live progress line."""

import sys
from collections.abc import Sequence
from typing import Final, TextIO

from ...output import colourize, supports_colour
from ...process import read_terminal_width

LABEL_WIDTH: Final = 11
UNICODE_BARS: Final = " ▁▂▃▄▅▆▇█"
ASCII_BARS: Final = " .:-=+*#@"
CLEAR_LINE: Final = "\r\x1b[K"


class Narrator:
    """Prints the steps of the demo to a stream, stdout by default. Prints nothing if `quiet` is set."""

    def __init__(self, stream: TextIO | None = None, *, quiet: bool = False) -> None:
        self._stream = stream or sys.stdout
        self._quiet = quiet
        self._use_colour = supports_colour(self._stream)
        self._progress_enabled = self._stream.isatty() and not quiet
        self._progress_visible = False
        self._bars = UNICODE_BARS if "utf" in (self._stream.encoding or "").lower() else ASCII_BARS

    def print_title(self, text: str) -> None:
        self.print_line(f"{self._style(text, 'bold')}\n")

    def print_step(self, label: str, text: str, colour: str = "cyan") -> None:
        self.print_line(f"  {self._style(label.ljust(LABEL_WIDTH), 'bold', colour)}{text}")

    def print_check(self, text: str, *, passed: bool) -> None:
        self.print_step("ok" if passed else "BROKEN", text, "green" if passed else "red")

    def print_line(self, line: str = "") -> None:
        if not self._quiet:
            self.clear_progress()
            print(line, file=self._stream, flush=True)

    def update_progress(self, text: str, counts: Sequence[int]) -> None:
        """Redraw the progress line with `text`, followed by as many of the latest counts as fit."""
        if self._progress_enabled:
            width = read_terminal_width() - 1
            room = max(0, width - LABEL_WIDTH - len(text) - 5)
            line = f"  {'':{LABEL_WIDTH}}{text}   {self.sparkline(counts[-room:] if room else [])}"[:width]
            self._stream.write(CLEAR_LINE + self._style(line, "dim"))
            self._stream.flush()
            self._progress_visible = True

    def clear_progress(self) -> None:
        if self._progress_visible:
            self._stream.write(CLEAR_LINE)
            self._stream.flush()
            self._progress_visible = False

    def sparkline(self, counts: Sequence[int]) -> str:
        """Render counts as a row of bars. Heights are rounded up, so only a count of zero is blank."""
        peak = max(counts, default=0)
        if not peak:
            return " " * len(counts)
        top = len(self._bars) - 1
        return "".join(self._bars[-(-count * top // peak)] for count in counts)

    def _style(self, text: str, *styles: str) -> str:
        return colourize(text, *styles) if self._use_colour else text
