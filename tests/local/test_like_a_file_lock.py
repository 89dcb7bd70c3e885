"""A local directory works wherever a file lock does. Each test runs against both, with the same assertions."""

import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import uuid
from contextlib import ExitStack
from pathlib import Path

import pytest

from ..support.children import default_signal_handling
from ..support.patience import python_path
from ..support.project import MACOS, ROOT, name_of
from ..support.tiers import mostly_slow

PROGRAM = Path(__file__).resolve().with_name("programs") / "either_lock.py"
IMAGE = f"python:{sysconfig.get_python_version()}-slim-bookworm"  # must match this environment's compiled packages
WAIT_S = 30

SIGNALS = [signal.SIGTERM, signal.SIGKILL]
each_signal = pytest.mark.parametrize("signum", SIGNALS, ids=lambda signum: signum.name)


class Process:
    """A run of `PROGRAM`."""

    def __init__(self, stack, command, env=None):
        with default_signal_handling():
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env)
        self.process = stack.enter_context(process)
        stack.callback(process.kill)

    def acquire(self, name, timeout=0):
        print(name, timeout, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def kill(self, signum):
        self.process.send_signal(signum)
        assert self.process.wait(WAIT_S) == -signum

    def finish(self):
        self.process.stdin.close()
        assert self.process.wait(WAIT_S) == 0


class Container(Process):
    """A run of `PROGRAM` with its own processes and network. A node that it starts ends with it."""

    def __init__(self, stack, library, volume, host_name, boot_id_file=None):
        self.name = f"{volume}-{uuid.uuid4().hex[:8]}"
        options = ["--name", self.name, "--hostname", host_name, "--network", "none"]
        options += ["--interactive", "--init"]  # process 1 would ignore SIGTERM
        options += ["--volume", f"{volume}:/shared", "--volume", f"{ROOT}:/checkout:ro"]
        options += ["--volume", f"{sysconfig.get_path('purelib')}:/packages:ro"]
        options += ["--env", "PYTHONPATH=/checkout/src:/packages"]
        command = ["python", f"/checkout/{name_of(PROGRAM)}", library, "/shared/locks"]
        if boot_id_file:  # Docker has no option for the boot ID, so the container mounts a file over its own
            options += ["--volume", f"{boot_id_file}:/boot_id:ro"]
            options += ["--cap-add", "SYS_ADMIN", "--security-opt", "apparmor=unconfined"]
            command = ["sh", "-ec", 'mount --bind /boot_id /proc/sys/kernel/random/boot_id; exec "$@"', "sh", *command]
        stack.callback(docker, "rm", "--force", self.name, check=False)
        docker("create", *options, IMAGE, *command)
        super().__init__(stack, ["docker", "start", "--attach", "--interactive", self.name])

    def kill(self, signum):
        docker("kill", "--signal", signum.name, self.name)
        assert self.process.wait(WAIT_S) == 128 + signum


def docker(*arguments, check=True):
    """Run a Docker command, and return whether it succeeded."""
    done = subprocess.run(["docker", *arguments], capture_output=True, text=True, timeout=120, check=False)
    assert not check or done.returncode == 0, done.stderr
    return done.returncode == 0


def in_containers(test):
    return pytest.mark.deep(pytest.mark.root(test))


@pytest.fixture(params=["filelock", "lessor"])
def library(request):
    return request.param


@pytest.fixture
def start(library, directory):
    """Start a process that uses `directory`, and kill it after the test."""
    with ExitStack() as stack:

        def start(*host_name, env=None):
            return Process(stack, [sys.executable, PROGRAM, library, directory.path, *host_name], env)

        yield start


@pytest.fixture(scope="module")
def image():
    if sys.platform != "linux":
        pytest.skip("the containers use this environment's packages, which must be built for Linux")
    if not shutil.which("docker") or not docker("info", check=False):
        pytest.skip("no Docker engine responds on this machine")
    if not docker("image", "inspect", IMAGE, check=False) and not docker("pull", IMAGE, check=False):
        pytest.skip(f"cannot pull {IMAGE}")


@pytest.fixture
def start_container(library, image):
    """Start a container on the test's volume. All are removed after the test."""
    volume = f"lessor-test-{uuid.uuid4().hex[:8]}"
    with ExitStack() as stack:
        docker("volume", "create", volume)
        stack.callback(docker, "volume", "rm", volume)
        yield lambda host_name, **options: Container(stack, library, volume, host_name, **options)


@pytest.mark.parametrize("signum", mostly_slow(SIGNALS, keep=[signal.SIGKILL]), ids=lambda signum: signum.name)
def test_a_killed_holder_frees_its_lock(start, signum):
    holder, successor = start(), start()
    assert holder.acquire("job") == "acquired"
    assert successor.acquire("job") == "busy"
    holder.kill(signum)
    assert successor.acquire("job", WAIT_S) == "acquired"


@in_containers
@each_signal
def test_the_run_after_a_killed_container_is_not_skipped(start_container, signum):
    killed = start_container("cron")
    assert killed.acquire("job") == "acquired"
    killed.kill(signum)
    assert start_container("cron").acquire("job") == "acquired"


@in_containers
def test_two_containers_share_locks_through_a_volume(start_container):
    web, worker = start_container("web"), start_container("worker")
    assert web.acquire("upload") == "acquired"
    assert worker.acquire("upload") == "busy"
    assert worker.acquire("report") == "acquired"
    assert web.acquire("report") == "busy"
    web.finish()  # the node ends with the container that started it
    assert worker.acquire("upload", WAIT_S) == "acquired"


@in_containers
def test_a_new_container_gets_the_lock_after_a_reboot(start_container, tmp_path):
    before = start_container("before")
    assert before.acquire("job") == "acquired"
    before.kill(signal.SIGKILL)
    (tmp_path / "boot_id").write_text(f"{uuid.uuid4()}\n")
    assert start_container("after", boot_id_file=tmp_path / "boot_id").acquire("job") == "acquired"


@pytest.mark.slow
def test_a_mac_keeps_its_locks_when_its_host_name_changes(start):
    as_macos = os.environ | {"PYTHONPATH": python_path(MACOS, ROOT / "src")}
    at_home = start(env=as_macos)
    assert at_home.acquire("held") == "acquired"
    at_work = start("dhcp-17.office.example", env=as_macos)
    assert at_work.acquire("held") == "busy"
    assert at_work.acquire("free") == "acquired"


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
@pytest.mark.slow
def test_git_adds_no_key_or_database(start, directory):
    repository = directory.path.parent

    def git(*arguments):
        # The developer's own ignore rules could hide a file, and a hook's variables could name another repository.
        command = ["git", "-c", f"core.excludesFile={os.devnull}", *arguments]
        return subprocess.check_output(command, cwd=repository, env={"PATH": os.environ["PATH"]}, text=True)

    git("init", "--quiet")
    (repository / "app.py").write_text("print('hello')\n")
    assert start().acquire("job") == "acquired"
    git("add", "-A")
    added = git("ls-files", "-z").split("\0")[:-1]
    assert [name for name in added if (repository / name).stat().st_size] == ["app.py"]
