"""Real users share a local directory as far as its permissions allow."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from lessor.transport.local.directory import LocalDirectory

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
    print(lease.token, flush=True)
    os._exit(0)  # so that only the node's view of this death frees the lock
"""


def run_as(user, *arguments):
    groups = ["--clear-groups"] if user == STRANGER else ["--groups", str(GROUP)]
    command = ["setpriv", "--reuid", str(user), "--regid", str(user), *groups, sys.executable, *arguments]
    environment = os.environ | {"LESSOR_IDLE_TIMEOUT": "60"}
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
    assert not done.stderr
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
