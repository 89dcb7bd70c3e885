"""The manual's rehearsal of a recovery works beside the cluster that the backup is from, and leaves it alone."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.transport.ports import ReservedPorts

from ..cli.commands import run_process
from ..support.clusters import running_cluster
from ..support.nodes import lock_once
from .manual import example


@pytest.mark.deep
@pytest.mark.skipif(not (shutil.which("bash") and shutil.which("openssl")), reason="needs bash and openssl")
def test_a_rehearsal_leaves_the_original_alone(tmp_path, request):
    request.addfinalizer((ports := ReservedPorts(1)).close)
    blocks = example("--data rehearsal").section()
    script = "".join(block.text for block in blocks).replace("7511", str(ports.bases[0]))
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    with running_cluster() as cluster, lessor.connect(cluster.endpoints, session_timeout=60) as client:
        lease = client.acquire("nightly-report", ttl=600)
        assert run_process("backup", "monday.lessor", "--endpoints", cluster.endpoints, cwd=tmp_path).code == 0
        command = ["bash", "-ec", f"trap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n{script}"]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert not (tmp_path / "rehearsal").exists()
        assert client.validate(lease.token)
        assert lock_once(cluster.endpoints) == lease.token + 1
