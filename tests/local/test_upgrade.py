"""A directory of format 1 changes nodes under a client of this release."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import lessor

from ..support.releases import import_release
from ..support.waiting import until

pytestmark = pytest.mark.deep


def test_a_client_keeps_its_lease_from_the_old_node_to_the_new_one(directory, endpoint, tmp_path):
    source = Path(sys.modules[import_release("0.5.0", tmp_path)].__file__).parents[1]

    def run_old(program):
        environment = os.environ | {"PYTHONPATH": str(source), "LESSOR_ENDPOINTS": endpoint}
        command = [sys.executable, "-c", f"import lessor; client = lessor.connect(request_timeout=60); {program}"]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=90, check=False)

    assert not run_old("client.acquire('kept', ttl=3600, detached=True)").stderr
    assert directory.format_file.read_text() == "1\n"
    with lessor.connect(endpoint, request_timeout=60) as client:
        lease = client.acquire("job", ttl=300)
        directory.stop()
        lease.renew()
        assert not directory.read_record().endpoint
        assert client.try_acquire("kept") is None
        until(lambda: list(directory.sessions.iterdir()), "the session that began on the old node has a file")
    assert "newer release" in run_old("client.ping()").stderr
