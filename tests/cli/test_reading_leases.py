"""The documented way to read `leases.db` sees what a running node has written."""

import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

import lessor

from ..docs.manual import example
from ..support.waiting import until
from .commands import serving


@pytest.mark.deep
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="sqlite3 is not installed")
def test_the_documented_copy_has_the_newest_leases(arguments: list[str], endpoint: str, tmp_path: Path) -> None:
    command = example("sqlite3 ", "leases.db").text
    copy = tmp_path / "copy.db"

    def copied() -> bool:
        copy.unlink(missing_ok=True)
        subprocess.run(["sh", "-c", command.replace("/var/lib/lessor", "data")], cwd=tmp_path, check=True)
        with closing(sqlite3.connect(copy)) as database:
            dump = "".join(database.iterdump())
        return "needle" in dump or b"needle".hex().upper() in dump

    with serving(*arguments), lessor.connect(endpoint) as client:
        client.acquire("needle", ttl=600)
        until(copied, "the copy has the lease")
        assert b"needle" not in (tmp_path / "data/leases.db").read_bytes(), "a plain copy would have missed it"
