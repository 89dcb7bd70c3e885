"""Progress output for a chaos run, timestamped with the same clock as its results."""

from .history import now


class ProgressPrinter:
    """Prints progress lines. After `start_clock`, each is prefixed with the elapsed time."""

    def __init__(self, *, quiet: bool) -> None:
        self._quiet = quiet
        self._started: float | None = None

    def start_clock(self) -> float:
        """Start timestamping lines, and return the start time."""
        self._started = now()
        return self._started

    def __call__(self, message: str) -> None:
        if not self._quiet:
            elapsed = "" if self._started is None else f"{now() - self._started:6.1f} s"
            print(f"{elapsed:8}  {message}", flush=True)
