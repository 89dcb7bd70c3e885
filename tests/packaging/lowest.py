"""Prints the lowest allowed version of each dependency of lessor and its server, for pip: cbor2==6.2."""

import re
import tomllib
from pathlib import Path

PYPROJECT = Path(__file__).parents[2] / "pyproject.toml"


def lowest() -> list[str]:
    project = tomllib.loads(PYPROJECT.read_text(encoding="utf-8"))["project"]
    requirements = [*project["dependencies"], *project["optional-dependencies"]["server"]]
    return [re.sub(r">=([\w.]+).*", r"==\1", requirement) for requirement in requirements]


if __name__ == "__main__":
    print(*lowest())
