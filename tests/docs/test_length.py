"""The manual stays short. Words are counted as by `wc -w`."""

import re

from .manual import PAGES

INTERNALS = ("docs/architecture.md", "docs/protocol.md", "docs/proof.md", "docs/decisions/")


def test_the_manual_is_within_its_budget() -> None:
    words = {name: len(page.text.split()) for name, page in PAGES.items() if name.startswith("docs/")}
    assert sum(count for name, count in words.items() if not name.startswith(INTERNALS)) <= 30_000
    assert sum(words.values()) <= 41_700


def test_each_release_has_at_most_400_words() -> None:
    releases = [text.split() for text in re.split(r"^## ", PAGES["CHANGELOG.md"].text, flags=re.MULTILINE)[1:]]
    assert releases
    assert {words[0]: len(words) for words in releases if len(words) > 400} == {}
