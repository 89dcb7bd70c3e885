"""Skips the tests that only Linux can run."""

import sys

import pytest


def needs_linux(feature: str) -> pytest.MarkDecorator:
    """Return a mark for a test, parameter or module that uses `feature`, which other systems lack."""
    return pytest.mark.skipif(sys.platform != "linux", reason=f"needs Linux for {feature}")


def require_linux(feature: str) -> None:
    """Like `needs_linux`, for a helper or fixture: skip whichever test calls it."""
    mark = needs_linux(feature)
    if mark.args[0]:
        pytest.skip(mark.kwargs["reason"])
