"""Formats counts and durations for people to read."""


def pluralize(count: int, noun: str) -> str:
    """Format a count followed by the singular or plural form of a noun.

    >>> pluralize(1, "claim"), pluralize(0, "claim")
    ('1 claim', '0 claims')
    """
    return f"{count} {noun if count == 1 else noun + 's'}"


def format_duration(seconds: float) -> str:
    """Format a duration compactly.

    >>> [format_duration(seconds) for seconds in (0.012, 4.2, 75, 3700, 200000)]
    ['12ms', '4.2s', '1m15s', '1h01m', '2d07h']
    """
    if seconds < 1:
        return f"{seconds * 1000:.0f}ms"
    if seconds < 60:
        return f"{seconds:.1f}s"
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}d{hours:02}h"
    return f"{hours}h{minutes:02}m" if hours else f"{minutes}m{rest:02}s"
