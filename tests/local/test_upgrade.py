"""Local directories that an earlier release has created."""

import pytest

import lessor

from ..support.progress import without_progress
from ..support.releases import LAST_RELEASE, install_release, run_python
from ..support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def run_release(endpoint, tmp_path):
    def run(release, program):
        environment = install_release(release, tmp_path / release) | {"LESSOR_ENDPOINTS": endpoint}
        return run_python(environment, "-c", f"import lessor; client = lessor.connect(request_timeout=60); {program}")

    return run


KEEP = "print(client.acquire('kept', ttl=3600, detached=True).token)"


def test_a_client_keeps_its_lease_from_the_old_node_to_the_new_one(directory, endpoint, run_release):
    assert not without_progress(run_release(LAST_RELEASE, KEEP).stderr)
    with lessor.connect(endpoint) as client:
        lease = client.acquire("job", ttl=300)
        directory.stop()
        lease.renew()
        assert client.try_acquire("kept") is None
        until(lambda: list(directory.sessions.glob("[0-9]*")), "the session that began on the old node has a file")
        on_new_node = run_release(LAST_RELEASE, "print(client.try_acquire('job'), client.acquire('free').held)")
        assert (on_new_node.stdout, without_progress(on_new_node.stderr)) == ("None True\n", "")


def test_a_directory_of_the_first_format_is_converted(directory, endpoint, run_release):
    kept = int(run_release("0.5.0", KEEP).stdout)
    assert directory.format_file.read_text() == "1\n"
    directory.stop()
    with lessor.connect(endpoint) as client:
        assert client.try_acquire("kept") is None
        assert client.validate(kept)
        assert client.acquire("job").token > kept
        assert not directory.read_record().endpoint
    assert "newer release" in run_release("0.5.0", "client.ping()").stderr
