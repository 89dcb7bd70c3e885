"""A local directory works on a file system whose locks are in doubt, but no file there proves a death."""

import json
import subprocess
from unittest.mock import Mock

import pytest

import lessor
from lessor.actors import local
from lessor.cli.app import main
from lessor.platforms import file_systems
from lessor.transport.local import session_files
from lessor.transport.local.directory import LocalDirectory, UnusableDirectory

from ..support.platforms import needs_linux
from ..support.waiting import until

pytestmark = needs_linux("the type of a file system")

NFS = 0x6969


def test_the_kernel_gives_the_type(tmp_path):
    assert file_systems.read_type(tmp_path) == int(subprocess.check_output(["stat", "-fc", "%t", tmp_path]), 16)
    with pytest.raises(OSError, match="0x9fa0"):
        file_systems.require_reliable_locks("/proc")
    with pytest.raises(FileNotFoundError):
        file_systems.require_reliable_locks(tmp_path / "missing")


def test_the_node_ignores_the_file_of_an_older_client(tmp_path, monkeypatch):
    session_files.create_local_file(tmp_path, (1, 0, 7)).close()
    until(lambda: session_files.find_dead(tmp_path), "no child is between fork and exec")
    monkeypatch.setattr(file_systems, "read_type", lambda _: NFS)
    assert session_files.find_dead(tmp_path) == []


@pytest.mark.slow
def test_clients_lock_without_a_file_and_warn_once(directory, endpoint, monkeypatch, caplog):
    monkeypatch.setattr(file_systems, "read_type", lambda _: NFS)
    for _ in range(2):
        with lessor.connect(endpoint) as client, client.lock("job"):
            assert list(directory.sessions.iterdir()) == []
    until(lambda: "NFS" in caplog.text, "the warning")
    assert caplog.text.count("NFS") == 1
    assert "two processes could hold the same lock" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("deleted_socket", [None, "gateway", "feed"])
def test_no_second_node_starts_while_one_responds_on_the_sockets(directory, endpoint, monkeypatch, deleted_socket):
    """The second node finds every lock free, as it can in another container."""
    with lessor.connect(endpoint) as client, client.lock("job") as lease:
        record = directory.read_record()
        with monkeypatch.context() as patched:
            patched.setattr(LocalDirectory, "is_running", lambda _: False)
            patched.setattr(local, "try_lock", lambda _: True)
            patched.setattr(local, "make_path_lock", lambda _: Mock())
            patched.setattr(local.os, "umask", Mock())
            patched.setattr(local, "LOCK_WAIT_S", 0)
            if deleted_socket:
                (directory.sockets / deleted_socket).unlink()
            with pytest.raises(UnusableDirectory, match="responds on its sockets"):
                local.LocalHost(directory, 60)
        assert directory.read_record() == record
        assert client.validate(lease.token)


@pytest.mark.slow
@pytest.mark.parametrize("file_system", [NFS, file_systems.RELIABLE_TYPES[0]])
def test_doctor_warns_of_a_file_system_that_clients_warn_of(directory, endpoint, monkeypatch, capsys, file_system):
    monkeypatch.setattr(file_systems, "read_type", lambda _: file_system)
    with lessor.connect(endpoint) as client, client.lock("job"):
        assert main(["doctor", "--endpoints", endpoint, "--json"]) == 0
    findings = [each for each in json.loads(capsys.readouterr().out)["findings"] if "same lock" in each["text"]]
    assert len(findings) == (file_system == NFS)
    for finding in findings:
        assert (finding["level"], finding["check"]) == ("warning", "disks")
        assert f"{directory.path}: its file system, NFS," in finding["text"]
        assert "local disk" in finding["remedy"]
