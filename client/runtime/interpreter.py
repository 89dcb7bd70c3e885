"""Builds the command and environment for running one of this package's modules in a subprocess."""

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from ...core.errors import LessorError

_RUN_CLI: Final = (
    "import site, sys; sys.path += {!a}; del sys.argv[0]; site.execsitecustomize(); "
    "from lessor.cli.main import main; sys.exit(main())"
)
"""It runs the installation's `sitecustomize`, but no `.pth` files, which add the folders of editable applications."""


class NoInterpreter(LessorError):
    """Python is embedded or frozen in this program, and no standalone interpreter was found to run a subprocess."""


def build_command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `module` in a new interpreter. Run it with `build_environment()`."""
    # -P: files in the current directory must not shadow modules
    return [_find_interpreter(), "-P", "-m", module, *arguments]


def build_isolated_command(packages: Iterable[str], *arguments: str) -> list[str]:
    """Return a `lessor` command that imports nothing of the application. Run it without PYTHONPATH.

    After the standard library, it searches only folders that hold lessor, these packages or installed distributions.
    """
    specs = [find_spec(package) for package in (__name__.partition(".")[0], *packages)]
    homes = [Path(spec.origin).absolute().parents[1] for spec in specs if spec is not None and spec.origin]
    entries = [Path(entry).absolute() for entry in sys.path if entry]
    kept = [entry for entry in entries if entry in homes or _has_distributions(entry)]
    path = list(dict.fromkeys(map(str, [home for home in homes if home not in kept] + kept)))
    return [_find_interpreter(), "-P", "-S", "-c", _RUN_CLI.format(path), "lessor", *arguments]


def _has_distributions(folder: Path) -> bool:
    with suppress(OSError):
        return any(path.suffix == ".dist-info" for path in folder.iterdir())
    return False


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
