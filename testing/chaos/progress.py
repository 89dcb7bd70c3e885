"""Prints the progress of a run, with the times that its results name."""

from .history import now


class Teller:
    """Prints progress. Once the clients work, each line begins with the time since then."""

    def __init__(self, *, silent: bool) -> None:
        """Print lines without a time at first."""
        self._silent = silent
        self._began: float | None = None

    def start_clock(self) -> float:
        """Count the time from now on, and return the present one."""
        self._began = now()
        return self._began

    def __call__(self, text: str) -> None:
        """Print one line."""
        if not self._silent:
            time = "" if self._began is None else f"{now() - self._began:6.1f} s"
            print(f"{time:8}  {text}", flush=True)
