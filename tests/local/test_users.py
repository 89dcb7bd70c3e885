"""Real users share a local directory as far as its permissions allow."""

import os
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from lessor.transport.local.directory import LocalDirectory

from ..support.progress import without_progress

pytestmark = [pytest.mark.deep, pytest.mark.root, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]

OWNER, MEMBER, STRANGER, GROUP = 61001, 61002, 61003, 61000

TAKE = """
import os, sys, lessor
lessor.configure("local:" + sys.argv[1], request_timeout=60)
try:
    lease = lessor.default_client().acquire("job", ttl=3600, timeout=60)
except lessor.KeyRefused as error:
    print(error)
else:
    print(lease._record.claim, flush=True)  # unlike tokens, these numbers show that the state is the same
    os._exit(0)  # so that only the node's view of this death frees the lock
"""

LIST_WRITABLE = """
import os, pathlib, sys
print(*[path for path in pathlib.Path(sys.argv[1]).rglob("*") if os.access(path, os.W_OK)], end="")
"""


def run_as(user, *arguments):
    groups = ["--clear-groups"] if user == STRANGER else ["--groups", str(GROUP)]
    command = ["setpriv", "--reuid", str(user), "--regid", str(user), *groups, sys.executable, *arguments]
    environment = os.environ | {"LESSOR_IDLE_TIMEOUT": "60", "LESSOR_REQUEST_TIMEOUT": "60"}
    return subprocess.run(command, cwd="/", env=environment, capture_output=True, text=True, timeout=90, check=False)


@pytest.fixture
def shared():
    if run_as(OWNER, "-c", "import lessor").returncode:
        pytest.skip("other users cannot run this interpreter")
    with tempfile.TemporaryDirectory() as parent:
        Path(parent).chmod(0o755)
        directory = LocalDirectory(Path(parent).resolve() / "locks")
        directory.path.mkdir()
        os.chown(directory.path, OWNER, GROUP)
        yield directory
        if directory.is_running():
            directory.stop(retire=True)


def take(user, directory):
    done = run_as(user, "-c", TAKE, directory.path)
    assert not without_progress(done.stderr)
    return done.stdout.strip()


@pytest.mark.parametrize("mode", [0o2770, 0o775])
def test_members_take_turns_at_running_the_node(shared, mode):
    shared.path.chmod(mode)
    for turn, (starter, other) in enumerate([(MEMBER, OWNER), (OWNER, MEMBER), (0, OWNER), (MEMBER, 0)]):
        assert [take(starter, shared), take(other, shared)] == [str(2 * turn + 1), str(2 * turn + 2)]
        if turn % 2:
            assert "stopped" in run_as(other, "-m", "lessor", "local", "stop", shared.path).stdout
        else:
            subprocess.run(["kill", "-9", str(shared.read_record().pid)], check=True)
    assert f"belongs to user {MEMBER}, and this is user {STRANGER}" in take(STRANGER, shared).replace(
        str(OWNER), str(MEMBER)
    )
    assert "warning" not in shared.log_file.read_text()


def test_root_runs_no_node_where_a_member_could_plant_links(shared):
    os.chown(shared.path, 0, GROUP)
    shared.path.chmod(0o2770)
    assert [take(user, shared) for user in (0, MEMBER)] == ["1", "2"]
    assert Path(f"/proc/{shared.read_record().pid}").stat().st_uid != 0
    shared.stop()
    assert take(MEMBER, shared) == "3"


def test_a_group_that_cannot_write_uses_the_node_but_cannot_start_it(shared):
    shared.path.chmod(0o2750)
    assert [take(user, shared) for user in (OWNER, MEMBER, 0, OWNER)] == ["1", "2", "3", "4"]
    shared.stop()
    assert f"only user {OWNER} can start" in take(MEMBER, shared)


def set_acl(path, text, kind="access"):
    """Do what `setfacl` does. `text` lists octal permissions: the group's, the other users', and the named users'."""
    group, other, *users = text.split()
    named = sorted((2, int(user), int(bits)) for user, _, bits in (entry.partition(":") for entry in users))
    entries = [(1, -1, 7), *named, (4, -1, int(group)), (16, -1, 7), (32, -1, int(other))]
    packed = b"".join(struct.pack("<HHi", tag, bits, who) for tag, who, bits in entries)
    try:
        os.setxattr(path, f"system.posix_acl_{kind}", struct.pack("<I", 2) + packed)
    except OSError:
        pytest.skip("this file system has no ACLs")


@pytest.mark.parametrize(
    ("access", "default", "admitted"),
    [
        pytest.param(f"5 0 {STRANGER}:7", "", STRANGER, id="the mask is not the group's entry"),
        pytest.param("7 5", f"7 5 {STRANGER}:7", MEMBER, id="a default entry is not an entry"),
        pytest.param(f"7 0 {MEMBER}:5 {STRANGER}:7", "7 0", STRANGER, id="an entry excludes a member"),
    ],
)
def test_an_acl_admits_only_those_who_may_write_to_the_directory(shared, access, default, admitted):
    set_acl(shared.path, access)
    if default:
        set_acl(shared.path, default, "default")
    assert take(OWNER, shared) == "1"
    for user in (MEMBER, STRANGER):
        assert take(user, shared).isdigit() == (user == admitted)
        writable = run_as(user, "-c", LIST_WRITABLE, shared.path).stdout
        assert bool(writable) == (user == admitted), writable
    shared.stop()
    assert [take(user, shared) for user in (admitted, OWNER)] == ["3", "4"]


def test_a_removed_acl_entry_admits_nobody_after_a_restart(shared):
    set_acl(shared.path, f"7 5 {STRANGER}:7")
    assert [take(user, shared) for user in (OWNER, STRANGER)] == ["1", "2"]
    shared.stop()
    set_acl(shared.path, "7 5")
    assert take(OWNER, shared) == "3"
    assert not run_as(STRANGER, "-c", LIST_WRITABLE, shared.path).stdout
