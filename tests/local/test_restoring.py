"""A local directory is restored as docs/operations/backup.md says."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import lessor

from ..docs.manual import example


@pytest.mark.slow
def test_a_restored_directory_keeps_its_registers_and_its_tokens_rising(directory, endpoint, tmp_path):
    with lessor.connect(endpoint) as client, client.lock("config") as lease:
        lease.write(b"precious")
    script = example("lessor restore locks.lessor --data").text.replace(
        "/var/lib/shop/locks", shlex.quote(str(directory.path))
    )
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    subprocess.run(["sh", "-ec", script], env=environment, cwd=tmp_path, check=True, timeout=120)
    with lessor.connect(endpoint) as client:
        assert client.read_register("config").data == b"precious"
        assert client.acquire("config", timeout=60).token > lease.token + 1, "they have jumped"
