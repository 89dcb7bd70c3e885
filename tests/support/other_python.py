"""Simulates a Python version that formats names differently, as `repr` does for newly assigned code points."""

from collections.abc import Iterator
from contextlib import contextmanager

from lessor.core.wire import reasons


def _format_path(path: tuple[str, ...]) -> str:
    return f"<{'/'.join(path)}>"  # applies to all names, so tests need not know which code points are new


@contextmanager
def different_unicode_version() -> Iterator[None]:
    """Format names as a different Python version might."""
    original, reasons.format_quoted_path = reasons.format_quoted_path, _format_path
    try:
        yield
    finally:
        reasons.format_quoted_path = original
