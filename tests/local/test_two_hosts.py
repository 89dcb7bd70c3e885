"""Where file locks may not reach other hosts, a node claims its directory, and a second host is refused."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
from unittest.mock import Mock

import pytest

import lessor
from lessor.platforms import file_systems
from lessor.transport.local import host_claim
from lessor.transport.local.directory import UnusableDirectory

from ..support.platforms import needs_linux
from ..support.tiers import mostly_deep
from ..support.waiting import until

pytestmark = needs_linux("the type of a file system")

NFS, EXT4 = 0x6969, 0xEF53

FOREIGN = json.dumps({"boot_id": "another boot", "name": "another host", "is_trusted": False})

NODE_ON_NFS = f"""
import sys
from lessor.platforms import file_systems
from lessor.cli.main import main
file_systems.read_type = lambda _: {NFS}
sys.exit(main())
"""


@pytest.fixture
def host(directory, monkeypatch):
    """Returns the claim of a host, which by default sees the directory in a network folder."""
    directory.prepare()

    def make(boot_id, name, file_system=NFS):
        with monkeypatch.context() as patched:
            patched.setattr(file_systems, "read_type", lambda _: file_system)
            patched.setattr(host_claim, "read_boot_id", lambda: boot_id)
            patched.setattr(socket, "gethostname", lambda: name)
            return host_claim.HostClaim(directory)

    return make


@pytest.mark.parametrize("boot_ids", [("1", "2"), ("", "")], ids=["known", "unknown"])
@pytest.mark.parametrize("types", [(NFS, NFS), (EXT4, NFS), (NFS, EXT4)], ids=["clients", "owner first", "owner last"])
def test_a_second_host_is_refused_until_the_first_has_left(directory, host, boot_ids, types):
    first, second = host(boot_ids[0], "a", types[0]), host(boot_ids[1], "b", types[1])
    first.take()
    with pytest.raises(UnusableDirectory, match="the host 'a'") as refusal:
        second.take()
    assert f"rm {shlex.quote(str(directory.claim_file))}" in str(refusal.value)
    first.release()
    second.take()


@pytest.mark.parametrize("successor", [("2", "a"), ("1", "b")], ids=["a reboot", "a new container"])
def test_a_host_takes_over_the_claim_of_its_killed_node(directory, host, successor):
    host("1", "a").take()
    host(*successor).take()
    assert tuple(json.loads(directory.claim_file.read_text()).values())[:2] == successor


@pytest.mark.parametrize("text", ["", '{"boot_id": "2", "na', "[]"])
def test_an_unfinished_claim_counts(directory, host, text):
    directory.claim_file.write_text(text)
    with pytest.raises(UnusableDirectory, match="an unknown host"):
        host("1", "a").take()


def test_a_failed_write_leaves_no_claim(directory, host, monkeypatch):
    monkeypatch.setattr(host_claim, "sync_file", Mock(side_effect=OSError("full")))
    with pytest.raises(OSError, match="full"):
        host("1", "a").take()
    assert not directory.claim_file.exists()


@pytest.mark.parametrize("is_whole", [True, False])
def test_no_claim_from_its_own_disk_locks_a_host_out(directory, host, is_whole):
    """As when a volume's node is killed, and a new container starts after a reboot."""
    host("1", "a", EXT4).take()
    if not is_whole:
        directory.claim_file.write_text("")
    host("2", "b", EXT4).take()
    assert json.loads(directory.claim_file.read_text())["name"] == "b"


@pytest.mark.slow
def test_a_failed_start_leaves_no_claim(directory):
    directory.prepare()
    directory.clock_file.mkdir()
    result = subprocess.run([sys.executable, "-c", NODE_ON_NFS, "local", "serve", directory.path], check=False)
    assert result.returncode
    assert not directory.claim_file.exists()


@pytest.mark.slow
def test_a_client_is_told_of_the_claim_and_how_to_clear_it(directory, endpoint):
    directory.prepare()
    directory.claim_file.write_text(FOREIGN)
    directory.node_lock.touch()
    directory.stop_file.touch()  # for the other host's node
    with (
        pytest.raises(lessor.DirectoryUnusable, match=r"another host.*node\.claim"),
        lessor.connect(endpoint) as client,
    ):
        client.acquire("job")
    assert directory.stop_file.exists()
    assert not directory.data.exists()
    directory.claim_file.unlink()
    with lessor.connect(endpoint) as client, client.lock("job"):
        pass


@pytest.mark.deep
@pytest.mark.parametrize("end", mostly_deep(["request", "SIGTERM", "another host"]))
def test_a_node_keeps_its_claim_until_it_exits(directory, end):
    with subprocess.Popen([sys.executable, "-c", NODE_ON_NFS, "local", "serve", directory.path]) as node:
        try:
            until(directory.is_serving, "the node serves")
            assert json.loads(directory.claim_file.read_text())["name"] == socket.gethostname()
            directory.claim_file.unlink()
            until(directory.claim_file.exists, "the node has put its claim back")
            if end == "request":
                directory.stop()
            elif end == "SIGTERM":
                os.kill(node.pid, signal.SIGTERM)
            else:
                directory.write(directory.claim_file, FOREIGN)
            node.wait(120)
        finally:
            node.kill()
    assert directory.claim_file.exists() == (end == "another host")
