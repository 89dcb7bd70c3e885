"""The files of this checkout."""

import os
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = tuple("core platforms actors transport storage client cli fencing testing web adapters".split())
MACOS = ROOT / "tests" / "cli" / "macos"
"""On PYTHONPATH, this makes a Python process on Linux behave as it does on macOS."""
BUILD_OUTPUT = frozenset({"build", "dist", "htmlcov", "__pycache__"})


def project_files(*folders: str) -> Iterator[Path]:
    """Yield all files of the project, or of these folders, without links, caches and builds."""
    for folder in folders or (".",):
        for here, inside, names in os.walk(ROOT / folder):
            inside[:] = sorted(name for name in inside if not is_generated(name))
            yield from (Path(here, name) for name in sorted(names) if not Path(here, name).is_symlink())


def is_generated(folder: str) -> bool:
    return folder in BUILD_OUTPUT or folder.endswith(".egg-info") or (folder.startswith(".") and folder != ".ci")


def python_files(*folders: str) -> list[Path]:
    return [path for path in project_files(*folders) if path.suffix == ".py"]


def name_of(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


PYPROJECT: dict[str, Any] = tomllib.loads((ROOT / "pyproject.toml").read_text())
SETUPTOOLS = PYPROJECT["tool"]["setuptools"]
