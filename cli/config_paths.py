"""Expands `~` and variables in the paths of the configuration file, as a shell would on the command line."""

import os
import re
import sys
from pathlib import Path
from typing import Final

_VARIABLE: Final = re.compile(
    r"\$(?:([A-Za-z_]\w*)|\{([A-Za-z_]\w*)\})" + (r"|%([A-Za-z_]\w*)%" if sys.platform == "win32" else ""), re.ASCII
)


def expand_path(text: str) -> tuple[str, str]:
    """Return the path to use and a warning, which is usually empty. Raise `ValueError` if it cannot be expanded.

    Earlier releases took paths literally. A node must not lose sight of its data, so such a path wins if it is in use.
    """
    if not text.startswith("~") and not _VARIABLE.search(text):
        return text, ""
    if _is_in_use(Path(text)):
        return text, (
            f"using the existing {Path(text).absolute()} instead of expanding {text}; to silence this, move it to the "
            "expanded path while it is not in use, or to another one that you configure"
        )
    expanded = os.path.expanduser(text)  # noqa: PTH111 - `Path` would also normalize it
    if expanded.startswith("~"):
        raise ValueError(f"cannot find the home directory in {text}; write the full path")
    return _VARIABLE.sub(_read_variable, expanded), ""


def _read_variable(match: re.Match[str]) -> str:
    name = next(filter(None, match.groups()))
    if not os.environ.get(name):  # a shell would drop it, and so put the data in the root directory
        raise ValueError(f"the environment variable {name} is not set; set it, or write the full path")
    return os.environ[name]


def _is_in_use(path: Path) -> bool:
    try:
        return any(path.iterdir()) if path.is_dir() else os.path.lexists(path)  # a link's volume may be unmounted
    except OSError:  # it cannot be inspected, so do not pass over what it may hold
        return os.path.lexists(path)
