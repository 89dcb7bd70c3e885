"""Issues warnings that point at the application's line, however many of lessor's calls lie in between."""

import warnings

from .runtime.with_statement import count_frames_in


def warn_caller(message: str, *, skip: tuple[str, ...] = ()) -> None:
    """Issue a RuntimeWarning from the nearest caller outside lessor and the packages in `skip`."""
    level = 1 + count_frames_in(("lessor", *skip))  # `skip_file_prefixes` needs Python 3.12
    warnings.warn(message, RuntimeWarning, stacklevel=level)
