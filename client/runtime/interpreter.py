"""Builds the command and environment for running one of this package's modules in a subprocess."""

import os
import sys
from pathlib import Path

from ...core.errors import LessorError


class NoInterpreter(LessorError):
    """Python is embedded or frozen in this program, and no standalone interpreter was found to run a subprocess."""


def build_command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `module` in a new interpreter. Run it with `build_environment()`."""
    # -P: files in the current directory must not shadow modules
    return [_find_interpreter(), "-P", "-m", module, *arguments]


def build_environment() -> dict[str, str]:
    """Return this process's environment, with a PYTHONPATH that lets a subprocess import the same modules.

    The inherited PYTHONPATH is not enough, because programs that bundle their dependencies modify `sys.path`.
    """
    (package,) = sys.modules[__name__.partition(".")[0]].__path__
    entries = [str(Path(entry).absolute()) for entry in sys.path if entry and os.pathsep not in entry]
    return os.environ | {"PYTHONPATH": os.pathsep.join([*entries, str(Path(package).parent)])}


def _find_interpreter() -> str:
    """Locate the interpreter. In a host that embeds Python, such as uWSGI, `sys.executable` is the host itself."""
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    fallback = Path(sys.exec_prefix, "bin", version)
    executable = sys.executable or ""
    if ("py" not in Path(executable).name or getattr(sys, "frozen", False)) and fallback.exists():
        executable = str(fallback)
    elif getattr(sys, "frozen", False):
        executable = ""  # running a frozen executable would start the whole program again
    if not executable:
        raise NoInterpreter(
            f"cannot start a subprocess: found no Python interpreter at sys.executable ({sys.executable!r}) "
            f"or at {fallback}"
        )
    return executable
