"""The example subscribers of the event feed work as written, and its tables are complete."""

import dataclasses
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.core import limits
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.core.wire import causes
from lessor.core.wire.events import KINDS, Event

from ..docs.manual import example, page_with
from ..support.waiting import until

LIVE = example("feed.connect(sys.argv[1])", language="python").text
COMPLETE = example("itertools.cycle(sys.argv", language="python").text
JAVASCRIPT = example('require("zeromq")', language="js").text


@pytest.fixture(scope="module")
def node() -> Iterator[Embedded]:
    with lessor.embedded() as embedded:
        yield embedded


@contextmanager
def running(output: Path, *command: str) -> Iterator[None]:
    """Run a program during the block, with its output in a file."""
    with output.open("w") as file, subprocess.Popen(command, stdout=file) as process:
        try:
            yield
        finally:
            process.kill()


def check_live(node: Embedded, output: Path, *command: str) -> None:
    """Check that the program prints every event once it is connected."""
    with lessor.connect(node.endpoints) as client, running(output, *command, for_role(node.endpoints, Role.FEED)):

        def is_connected() -> str:
            client.acquire("x").release()
            return output.read_text()

        until(is_connected, "the subscriber prints something")
        client.acquire(("jobs", "sync")).release()
        last = client.revision()
        until(lambda: f"\n{last} " in output.read_text(), "it prints the last event")
        lines = output.read_text().splitlines()
    assert lines[-2:] == [f"{last - 1} granted jobs/sync", f"{last} released jobs/sync"]
    assert [int(line.split()[0]) for line in lines] == list(range(last - len(lines) + 1, last + 1))


def test_the_minimal_subscriber_prints_events(node: Embedded, tmp_path: Path) -> None:
    check_live(node, tmp_path / "output", sys.executable, "-c", LIVE)


def test_the_subscriber_for_node_js_prints_events(node: Embedded, tmp_path: Path) -> None:
    node_js = shutil.which("node")
    if node_js is None:
        pytest.skip("needs Node.js")
    packages = subprocess.run([node_js, "-e", "require('zeromq'); require('cbor-x')"], capture_output=True, check=False)
    if packages.returncode:
        pytest.skip("needs `npm install zeromq cbor-x`, and NODE_PATH with the directory node_modules")
    program = tmp_path / "subscriber.js"
    program.write_text(JAVASCRIPT)
    check_live(node, tmp_path / "output", node_js, str(program))


def test_the_complete_subscriber_prints_the_events_that_it_missed(
    node: Embedded, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 6)
    output = tmp_path / "output"
    with lessor.embedded() as small, lessor.connect(small.endpoints) as client:
        for _ in range(10):
            client.acquire("x").release()
        last = client.revision()
        with running(output, sys.executable, "-c", COMPLETE, "3", small.endpoints):
            until(lambda: f"\n{last} " in output.read_text(), "it prints the last event")
            client.acquire("y").release()
            until(lambda: f"\n{last + 2} " in output.read_text(), "it prints what happens later")
    first, *lines = output.read_text().splitlines()
    assert first == f"missed 4 to {last - 6}"
    assert lines == [
        *(f"{revision} {('released', 'granted')[(last - revision) % 2]} x" for revision in range(last - 5, last + 1)),
        f"{last + 1} granted y",
        f"{last + 2} released y",
    ]


# --- tables ----------------------------------------------------------------------------------------------------------


def test_the_tables_contain_every_field_kind_and_cause() -> None:
    page = page_with("## Kinds").text
    rows = re.findall(r"^\| (\d+) \| `(\w+)` \|", page, re.MULTILINE)
    assert rows == [(str(item), field.name) for item, field in enumerate(dataclasses.fields(Event), start=1)]
    kinds = page.partition("## Kinds")[2].partition("\n## ")[0]
    documented = re.findall(r"`(\w+)`", kinds)
    codes = {value for name, value in vars(causes).items() if name.isupper()}
    assert {*documented} == {*KINDS} | codes - {causes.TAKEN_OVER}, "nobody is taken over without keeping it"
    assert f"{limits.EVENTS_RETAINED:,} events" in page
