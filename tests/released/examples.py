"""Records the examples of a release's manual, so that they can be run later without the Git history.

A record is written in Markdown. Each page is a heading, followed by its Python examples. An `output` block holds what
the example before it prints. Records before 0.8.0 have a `text` block with a part of that instead. The `sh` block at
the end holds the command lines of all pages.
"""

from collections.abc import Iterator
from pathlib import Path

from ..cli.test_docs import documented_commands
from ..docs import manual
from ..docs.running import runnable
from ..support.project import name_of

FOLDER = Path(__file__).with_name("examples")


def read_records() -> dict[str, manual.Page]:
    """Return the record of each release, by its version, oldest first."""
    paths = sorted(FOLDER.glob("*.txt"), key=lambda path: [int(part) for part in path.stem.split(".")])
    return {path.stem: manual.read_page(name_of(path)) for path in paths}


def write_record(version: str) -> None:
    """Record today's manual."""
    (FOLDER / f"{version}.txt").write_text("\n".join(_list_parts()), encoding="utf-8")


def _list_parts() -> Iterator[str]:
    for page in manual.MANUAL:
        if blocks := runnable(page.name):
            yield f"# {page.name}\n"
        for block in blocks:
            yield f"```python\n{block.text}```\n"
            if block.output:
                yield f"```output\n{block.output}```\n"
    lines = dict.fromkeys(f"{line}\n" for _, line in documented_commands())
    yield f"# Command lines\n\n```sh\n{''.join(lines)}```\n"
