"""The deliberate breaks of the release in progress, which `breaks.toml` lists with their upgrade steps."""

import re
import tomllib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

RECORD = Path(__file__).with_name("breaks.toml")


@dataclass(frozen=True)
class Break:
    step: str
    """The first words of an item under "Upgrading"."""
    labels: list[str]
    """Regular expressions, each of which matches the whole label of something that no longer works."""


def read_record() -> list[Break]:
    return [Break(**entry) for entry in tomllib.loads(RECORD.read_text(encoding="utf-8")).get("break", [])]


LISTED = read_record()


def clear_record() -> None:
    """Remove all breaks, and keep the comment above them."""
    comment = re.split(r"(?m)^\[\[break\]\]", RECORD.read_text(encoding="utf-8"))[0]
    RECORD.write_text(f"{comment.rstrip()}\n", encoding="utf-8")


def is_listed(label: str) -> bool:
    return any(re.fullmatch(pattern, label) for entry in LISTED for pattern in entry.labels)


@contextmanager
def unless_listed(label: str) -> Iterator[None]:
    """Require the block to succeed, or to fail if the label is listed as a break."""
    try:
        yield
    except (Exception, SystemExit) as error:
        if not is_listed(label):
            error.add_note(f"If this break is deliberate, list it in tests/released/breaks.toml as: {label}")
            raise
    else:
        assert not is_listed(label), f"this still works, so breaks.toml must not match it: {label}"


def list_unknown_steps(changelog: str) -> list[str]:
    """Return the steps that do not begin exactly one item under "Upgrading" in the changelog's unreleased section."""
    section = changelog.partition("\n## Unreleased\n")[2].partition("\n## ")[0]
    upgrading = section.partition("\n### Upgrading\n")[2].partition("\n### ")[0]
    items = [_to_plain(item) for item in re.split(r"(?m)^ *(?:-|\d+\.) ", upgrading)[1:]]
    steps = [_to_plain(entry.step) for entry in LISTED]
    return [step for step in steps if not step or sum(item.startswith(step) for item in items) != 1]


def list_unused_patterns(labels: Iterable[str]) -> list[str]:
    """Return the patterns that match none of the labels."""
    labels = list(labels)
    patterns = [pattern for entry in LISTED for pattern in entry.labels]
    return [pattern for pattern in patterns if not any(re.fullmatch(pattern, label) for label in labels)]


def _to_plain(text: str) -> str:
    return " ".join(text.replace("**", "").split())
