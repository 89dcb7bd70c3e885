"""What an editor that uses Jedi offers, although `lessor` imports its names lazily."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import lessor

from ...support.project import ROOT
from ...support.tiers import mostly_deep

EDITOR = Path(__file__).parent / "programs" / "editor.py"


@pytest.fixture(scope="module")
def query(tmp_path_factory):
    """Run Jedi in another process, because it cannot find lessor's modules through pytest's import hook."""
    command = [sys.executable, EDITOR, tmp_path_factory.mktemp("jedi"), ROOT / "src"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as editor:

        def send(code):
            print(json.dumps(code), file=editor.stdin, flush=True)
            return json.loads(editor.stdout.readline())

        if editor.stdout.readline() != "ready\n":
            pytest.skip("Jedi is not installed, or does not run on this Python")
        yield lambda code: send(f"import lessor\n{code}")


@pytest.mark.deep
@pytest.mark.parametrize(
    ("typed", "wanted"),
    mostly_deep(
        [
            ("lessor", lessor.__all__),
            ("lessor.aio", lessor.aio.__all__),
            ("lessor.recipes", ["singleton"]),
            ("lessor.Lease", ["token"]),
            ("lessor.connect()", ["acquire", "election"]),
            ("lessor.default_client()", ["acquire", "election"]),
        ]
    ),
)
def test_completion_offers_the_api(query, typed, wanted):
    _, offered = query(typed)
    assert set(wanted) <= set(offered)


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    mostly_deep(
        [
            'lock("x")',
            'lock(("invoice", 42), timeout=10)',
            'lock(lessor.units("x", 1, limit=4))',
            'try_lock("x")',
            'semaphore("x", 3)',
        ]
    ),
)
@pytest.mark.parametrize(("statement", "api"), [("with lessor", "sync"), ("async with lessor.aio", "aio")])
def test_a_block_gets_a_lease(query, statement, api, call):
    inferred, offered = query(f"async def main():\n    {statement}.{call} as lease:\n        lease")
    assert [name for name in inferred if "NoneType" not in name] == [f"lessor.client.{api}.lease.Lease"]
    assert {"token", "check", "release"} <= set(offered)
