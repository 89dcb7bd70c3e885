"""Markers: the extra resource by which all `lessor web` processes recognize the claims made for an idempotency key."""

import hashlib
from typing import Final

MARKER_PREFIX: Final = ".idempotency"


def make_marker(key: str) -> tuple[str, str]:
    return MARKER_PREFIX, str(int.from_bytes(hashlib.sha256(key.encode()).digest()[:16]))


def is_marker(path: tuple[str, ...]) -> bool:
    """Return whether `path` is a marker. Markers are internal, so responses omit them."""
    return len(path) == 2 and path[0] == MARKER_PREFIX and path[1].isdigit()
