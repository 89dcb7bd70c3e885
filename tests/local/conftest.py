import pytest

from lessor.transport.local.directory import LocalDirectory


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """A local directory that does not exist yet. Its node is stopped after the test."""
    monkeypatch.setenv("LESSOR_IDLE_TIMEOUT", "60")  # in case the test run is killed
    directory = LocalDirectory(tmp_path.resolve() / "my locks")
    yield directory
    if directory.is_running():
        directory.stop(retire=True)


@pytest.fixture
def endpoint(directory):
    return f"local:{directory.path}"
