"""What the client's warnings share: whether one has been given before, and which line it points at."""

import warnings
from collections.abc import Hashable
from typing import Final

from .runtime.with_statement import count_frames_in

SUBJECTS_MAX: Final = 256
"""How many subjects are remembered for each kind of warning."""

_given: Final[dict[str, dict[tuple[Hashable, ...], object]]] = {}
"""The subjects of each kind. A forked child inherits them, so that workers do not repeat their parent's warnings."""


def is_first_warning(kind: str, *subject: Hashable, at_most: int | None = None) -> bool:
    """Return whether this process has yet to give a warning of this kind about this subject, and record it as given.

    `kind` must be a constant. Each kind has its own memory, so a flood of one kind does not affect the others. A kind
    whose memory is full starts over, because repeating a warning is better than losing a new one. Pass `at_most` to
    stop after that many subjects instead.

    There is no mutex, since a signal handler or a forked child could find it held. `dict.setdefault` picks one winner
    among concurrent callers, provided that the subject is hashed and compared in C, as strings are.
    """
    given, caller = _given.setdefault(kind, {}), object()
    if at_most is not None and len(given) >= at_most:
        return False
    if at_most is None and len(given) >= SUBJECTS_MAX and subject not in given:
        given.clear()
    return given.setdefault(subject, caller) is caller


def warn_caller(message: str, *, skip: tuple[str, ...] = ()) -> None:
    """Issue a RuntimeWarning from the nearest caller outside lessor and the packages in `skip`."""
    level = 1 + count_frames_in(("lessor", *skip))
    warnings.warn(message, RuntimeWarning, stacklevel=level)
