"""Records the examples of the last release's manual, so that they can be run later without the Git history.

The record is written in Markdown. Each page is a heading, followed by its Python examples. An `output` block holds what
the example before it prints. The `sh` block at the end holds the command lines of all pages.
"""

from collections.abc import Iterator
from pathlib import Path

from ..cli.test_docs import documented_commands
from ..docs import manual
from ..docs.running import runnable
from ..support.project import name_of

FOLDER = Path(__file__).with_name("examples")


def find_record() -> Path:
    """Return the only file in the folder. It is named after its release."""
    (path,) = FOLDER.glob("*.txt")
    return path


def read_record() -> tuple[manual.Example, ...]:
    return manual.read_page(name_of(find_record())).examples


def read_command_lines() -> list[str]:
    (block,) = [block for block in read_record() if block.language == "sh"]
    return block.text.splitlines()


def write_record(version: str) -> None:
    """Replace the record with today's manual."""
    find_record().unlink()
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
