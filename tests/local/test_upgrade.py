"""Release 0.5.0 and this one side by side."""

import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import lessor

from ..support.progress import without_progress
from ..support.releases import import_release
from ..support.waiting import until

pytestmark = pytest.mark.deep


@pytest.mark.parametrize(("package", "api"), [("sync", lessor), ("aio", lessor.aio)])
def test_lock_functions_keep_their_names_in_pickles(package, api):
    for name in ("lock", "try_lock"):
        assert pickle.dumps(getattr(api, name), 0).startswith(
            f"clessor.client.{package}.default_client\n{name}\n".encode()
        )


def test_a_client_keeps_its_lease_from_the_old_node_to_the_new_one(directory, endpoint, tmp_path):
    source = Path(sys.modules[import_release("0.5.0", tmp_path)].__file__).parents[1]

    def run_old(program):
        environment = os.environ | {"PYTHONPATH": str(source), "LESSOR_ENDPOINTS": endpoint}
        command = [sys.executable, "-c", f"import lessor; client = lessor.connect(request_timeout=60); {program}"]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=90, check=False)

    assert not without_progress(run_old("client.acquire('kept', ttl=3600, detached=True)").stderr)
    assert directory.format_file.read_text() == "1\n"
    with lessor.connect(endpoint) as client:
        lease = client.acquire("job", ttl=300)
        directory.stop()
        lease.renew()
        assert not directory.read_record().endpoint
        assert client.try_acquire("kept") is None
        until(lambda: list(directory.sessions.iterdir()), "the session that began on the old node has a file")
    assert "newer release" in run_old("client.ping()").stderr
