"""Prints this version's section of the changelog. Fails if the variable TAG names another version."""

import os
import re
import sys
import tomllib
from pathlib import Path

root = Path(__file__).resolve().parents[1]
version = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]["version"]
if (tag := os.environ.get("TAG")) and tag != f"v{version}":
    sys.exit(f"the tag is {tag}, but pyproject.toml has version {version}; correct the version, or tag v{version}")

sections = (root / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")
notes = next((section.partition("\n")[2] for section in sections if section.startswith(f"{version} (")), None)
if notes is None:
    sys.exit(f'CHANGELOG.md has no section for this version; add "## {version} (YYYY-MM-DD)"')

# A release's page cannot resolve links into the repository, and it would show each wrapped line as a break.
notes = re.sub(r"\[([^\]]+)\]\((?!https:)[^)]+\)", r"\1", notes)
sys.stdout.write(re.sub(r"(?<=\S)\n *(?=[^\s|-])(?!\d+\. )", " ", notes).lstrip())
