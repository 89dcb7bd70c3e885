"""Formats counts for people to read."""


def pluralize(count: int, noun: str) -> str:
    """Format a count followed by the singular or plural form of a noun.

    >>> pluralize(1, "claim"), pluralize(0, "claim")
    ('1 claim', '0 claims')
    """
    return f"{count} {noun if count == 1 else noun + 's'}"
