"""Issues warnings that point at the application's line, however many of lessor's calls lie in between."""

import sys
import warnings
from types import FrameType


def warn_caller(message: str, *, skip: tuple[str, ...] = ()) -> None:
    """Issue a RuntimeWarning from the nearest caller outside lessor and the packages in `skip`."""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001 - `skip_file_prefixes` needs Python 3.12
    level, packages = 1, ("lessor", *skip)
    while frame is not None and str(frame.f_globals.get("__name__")).partition(".")[0] in packages:
        frame, level = frame.f_back, level + 1
    warnings.warn(message, RuntimeWarning, stacklevel=level)
