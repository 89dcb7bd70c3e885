"""A node whose Python prints names differently, as `repr` does for characters that are new in Unicode."""

from collections.abc import Iterator
from contextlib import contextmanager

from lessor.core.wire import reasons


def _shown(path: tuple[str, ...]) -> str:
    return f"<{'/'.join(path)}>"  # for every name, so that a test need not know which characters are new


@contextmanager
def another_python() -> Iterator[None]:
    """Print names as another version of Python would."""
    before, reasons.shown = reasons.shown, _shown
    try:
        yield
    finally:
        reasons.shown = before
