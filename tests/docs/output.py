"""Compares the output that the manual shows with that of a real run."""

import re


def to_pattern(shown: str) -> str:
    """Numbers and spacing may differ from those shown, and an ellipsis stands for any text within a line."""
    return re.sub(r"(\\ )+", r"[ ]*", re.sub(r"\d+", r"\\d+", re.escape(shown))).replace("…", ".*")


def matches(shown: str, printed: str) -> bool:
    """Compare exactly, except that an ellipsis stands for any text within a line, and 16 digits for any token."""
    pattern = re.sub(r"\b\d{16}\b", r"\\d+", re.escape(shown)).replace("…", ".*")
    return re.fullmatch(pattern, printed) is not None
