"""Helper processes start in any environment: custom sys.path, embedded Python, read-only file system."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.client.runtime import interpreter

pytestmark = pytest.mark.deep

KEEP = """
import os, sys, time
import lessor
with lessor.connect(sys.argv[1]) as client, client.lock("x", ttl=60, keeper="process") as lease:
    while not lease._keeper._shared[0]:  # until it has renewed
        assert lease._keeper._process.poll() is None, "the keeper has ended"
        time.sleep(0.01)
    print("kept", flush=True)
"""

SECCOMP = """
import ctypes, struct
numbers = {numbers}
load = struct.pack("HBBI", 0x20, 0, 0, 0)  # the system call's number
refuse = [struct.pack("HBBI", 0x15, 0, 1, each) + struct.pack("HBBI", 0x06, 0, 0, 0x50001) for each in numbers]
program = load + b"".join(refuse) + struct.pack("HBBI", 0x06, 0, 0, 0x7FFF0000)
class Filter(ctypes.Structure):
    _fields_ = [("length", ctypes.c_ushort), ("program", ctypes.c_char_p)]
libc = ctypes.CDLL(None, use_errno=True)
assert libc.prctl(38, 1, 0, 0, 0) == 0  # PR_SET_NO_NEW_PRIVS
assert libc.prctl(22, 2, ctypes.byref(Filter(len(program) // 8, program)), 0, 0) == 0  # PR_SET_SECCOMP with a filter
"""
"""Makes the kernel refuse these system calls with EPERM, also to child processes, as containers do."""

PIDFD_OPEN, MEMFD_CREATE = 434, 319


@pytest.fixture(scope="module")
def service(node) -> str:
    return node.endpoints


def result(*command: str, **settings: object) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, **settings)  # type: ignore[call-overload]
    assert done.returncode == 0, done.stderr
    return str(done.stdout)


SET_PATHS = "import sys; sys.path += {}\n"

BARE = os.path.realpath(sys.executable)
"""The interpreter behind this environment; it does not find the environment's packages."""


def isolated(program: str, *arguments: str) -> str:
    """Run a program that finds its packages only through a `sys.path` that it sets itself."""
    paths = [*filter(None, sys.path), str(Path(lessor.__file__).parents[1])]
    return result(BARE, "-I", "-S", "-c", SET_PATHS.format(paths) + program, *arguments)


def test_a_keeper_inherits_a_custom_sys_path(service: str) -> None:
    assert isolated(KEEP, service) == "kept\n"


def test_the_nodes_of_a_local_cluster_inherit_a_custom_sys_path() -> None:
    program = """
from lessor.testing.local_cluster import LocalCluster
with LocalCluster(1) as cluster:
    cluster.start()
    print(cluster.wait_for_leader())
"""
    assert isolated(program) == "1\n"


def test_the_processes_of_a_test_cluster_inherit_a_custom_sys_path() -> None:
    program = """
from lessor.testing import Cluster
with Cluster(1, processes=True) as cluster:
    print(cluster.leader)
"""
    assert isolated(program) == "1\n"


def test_helper_processes_do_not_import_from_the_current_directory(service: str, tmp_path: Path) -> None:
    for name in ("signal", "mmap", "zmq", "lessor"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('the wrong file')")
    program = (
        f"import os, lessor.client.runtime.keeper, lessor.client.sync.client; os.chdir({str(tmp_path)!r})\n" + KEEP
    )
    assert result(sys.executable, "-c", program, service) == "kept\n"


def test_a_keeper_starts_when_sys_executable_is_a_server(service: str) -> None:
    """uWSGI sets `sys.executable` to its own path."""
    assert result(sys.executable, "-c", "import sys; sys.executable = '/bin/false'\n" + KEEP, service) == "kept\n"


def test_a_missing_interpreter_is_reported(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "exec_prefix", str(tmp_path))
    with pytest.raises(lessor.LessorError, match="found no Python interpreter"):
        interpreter.build_command("lessor")


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="the numbers of the calls are those of x86_64")
def test_a_keeper_works_without_pidfd_and_memfd(service: str) -> None:
    program = SECCOMP.format(numbers=[PIDFD_OPEN, MEMFD_CREATE]) + (
        "import ctypes, errno, os\n"  # not every build of Python has these two functions in `os`
        f"for call in [({PIDFD_OPEN}, os.getpid(), 0), ({MEMFD_CREATE}, b'x', 0)]:\n"
        "    if ctypes.CDLL(None, use_errno=True).syscall(*call) == -1 and ctypes.get_errno() == errno.EPERM:\n"
        "        print('refused')\n"
    )
    assert result(sys.executable, "-c", program + KEEP, service) == "refused\nrefused\nkept\n"


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("unshare"), reason="needs root, for a view of its own")
def test_a_client_and_its_keeper_work_on_a_read_only_file_system(unprivileged_service: str) -> None:
    read_only = 'mount --make-rprivate / && for at in / /tmp /var/tmp /dev/shm; do mount --bind $at $at 2>/dev/null; \
        mount -o remount,bind,ro $at 2>/dev/null; done; ! touch /tmp/x 2>/dev/null && exec "$@"'
    argv = ("unshare", "--mount", "sh", "-c", read_only, "sh", sys.executable, "-c", KEEP, unprivileged_service)
    assert result(*argv, cwd="/") == "kept\n"
