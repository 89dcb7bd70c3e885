"""Separate machines on a private network, made of Linux namespaces. They vanish when the test process exits.

Each has its own addresses and /etc/hosts. `SystemdHosts` also gives them their own files and processes, under systemd.
`DockerHosts` gives each a Docker engine.
"""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from .privileges import WITHOUT_PRIVILEGES
from .project import ROOT
from .waiting import until

NAMES = ("h1", "h2", "h3", "h4")
SYSTEMD = "/lib/systemd/systemd"
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
PYTHON = "python3.15"
"""The command with which the manual installs lessor on a host."""
TIMEOUT_S = 300

# The init process exits when its stdin closes. The kernel then kills all others, and removes the mounts and networks.
SPACE = """
unshare --mount --net --pid --fork --kill-child sh -ec '
  read -r process _ </proc/self/stat
  mount -t proc proc /proc
  mount -t tmpfs -o mode=755 tmpfs /run
  ip link add name switch type bridge
  ip link set switch up
  echo "$process"
  cat
'
for group in /sys/fs/cgroup/"$0-$$" /sys/fs/cgroup/*/"$0-$$"; do
  [ ! -d "$group" ] || find "$group" -depth -type d -exec rmdir {} ';'
done
"""

PLUG_IN = """
ip netns add {host}
ip link add name {host} type veth peer name eth0 netns {host}
ip link set {host} master switch up
ip -n {host} link set lo up
ip -n {host} link set eth0 up
ip -n {host} address add {address}/24 dev eth0
"""

# The image is a layer over this machine's files, and is discarded. Only the journal starts at boot.
IMAGE = """
mkdir -p /run/image/upper /run/image/work /run/image/fs
mount -t overlay -o lowerdir=/,upperdir=/run/image/upper,workdir=/run/image/work overlay /run/image/fs
cd /run/image/fs
rm -rf etc/systemd/system etc/systemd/system-generators usr/lib/systemd/system-generators usr/lib/systemd/system/*.wants
mkdir -p etc/systemd/system/sysinit.target.wants srv/lessor
ln -s /usr/lib/systemd/system/systemd-journald.service etc/systemd/system/sysinit.target.wants/
tar --create --directory {clone} --exclude './.*' --exclude ./build --exclude ./tests . |
  tar --extract --directory srv/lessor
touch dev/null dev/urandom && mount --bind /dev/null dev/null && mount --bind /dev/urandom dev/urandom
[ {python} = /usr/local/bin/{command} ] || ln -sf {python} usr/local/bin/{command}
chroot . env --chdir /srv/lessor PATH=/usr/local/bin:{path} sh -ec {script}
cd /
umount --recursive /run/image/fs
"""

# The kernel's settings are read-only, and only harmless devices exist.
BOOT = """
read -r process _ </proc/self/stat
cd /run/{host}/fs
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for folder in dev run tmp; do mount -t tmpfs tmpfs $folder; done
for device in null zero full random urandom tty; do cp --archive /dev/$device dev/; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance devpts dev/pts
ln -s pts/ptmx dev/ptmx
echo "$process" >/run/{host}/pid
pivot_root . mnt
umount --lazy /mnt
mount --make-rshared /
exec env -i container=tests {path} \\
  setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-sys_boot {systemd} --unit=multi-user.target
"""

# Stand-ins for the two commands, as the documentation uses them.
SSH = """
ssh() { host=$1; shift; nsenter --target "$(cat /run/$host/pid)" --mount --pid --net --uts --ipc sh -ec "$*"; }
scp() {
  for arg; do
    shift
    case $arg in h?:*) arg=/run/${arg%%:*}/fs${arg#*:} ;; esac
    set -- "$@" "$arg"
  done
  cp "$@"
}
"""

# /sys must show this host's network devices, and still the control groups.
ENGINE = """
mkdir -p {home}/cgroup
mount --rbind /sys/fs/cgroup {home}/cgroup
mount -t sysfs sysfs /sys
mount --move {home}/cgroup /sys/fs/cgroup
echo '{{}}' >{home}/daemon.json
exec dockerd --config-file {home}/daemon.json --data-root {home}/docker --exec-root {home}/state --pidfile {home}/pid \\
  --host unix://{home}/docker.sock --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent {group} --log-level warn
"""

# Stands in for the program through which Docker reaches ssh://HOST.
DOCKER_SSH = """#!/bin/sh
for arg; do
  case $arg in h?) DOCKER_HOST=unix:///run/$arg/docker.sock exec docker system dial-stdio ;; esac
done
exit 255
"""

SAVE_EXPORTS = "export -p | grep -E '^export (LESSOR_|COMPOSE_|HOST_|IMAGE|OPEN_FILES)' >exports"

_ENVIRONMENT = {"PATH": f"{Path(sys.executable).parent}:{os.environ.get('PATH', '')}:{SYSTEM_PATH}"}


def missing() -> str:
    """Return why this machine cannot make hosts, or "" if it can."""
    if not all(shutil.which(program, path=_ENVIRONMENT["PATH"]) for program in ("ip", "nsenter", "unshare")):
        return "iproute2 or util-linux is not installed"
    probe = "unshare --mount --net --pid --fork ip link add name x0 type veth peer name x1".split()
    allowed = subprocess.run(probe, env=_ENVIRONMENT, capture_output=True, check=False).returncode == 0
    return "" if allowed else "network namespaces are not allowed; they need root"


def missing_for_systemd() -> str:
    """Return why this machine cannot run systemd in namespaces, or "" if it can."""
    if not Path(SYSTEMD).exists() or not os.access(_find_cgroups() / "cgroup.procs", os.W_OK):
        return "systemd is not installed, or there is no writable cgroup2 hierarchy"
    if _find_python() is None:
        return f"no {PYTHON} with ensurepip is installed outside the directories that the unit hides, such as /root"
    return missing() or ("" if "overlay" in Path("/proc/filesystems").read_text() else "overlayfs is not available")


def missing_for_docker() -> str:
    """Return why this machine cannot run Docker engines in namespaces, or "" if it can."""
    probe = ["sh", "-c", "command -v dockerd && docker info && docker compose version"]
    found = subprocess.run(probe, env=os.environ | _ENVIRONMENT, capture_output=True, text=True, check=False)
    if found.returncode:
        return "no Docker engine with compose runs on this machine"
    probe = ["env", f"PATH={SYSTEM_PATH}", "python3", "-c", "import paramiko"]
    if (
        "docker-compose version 1." in found.stdout
        and subprocess.run(probe, capture_output=True, check=False).returncode
    ):
        return "python3-paramiko is not installed, which Compose 1 needs for ssh://"
    return missing()


def _find_python() -> Path | None:
    """Return an interpreter that a node can use under systemd."""
    hidden = ("/home", "/root", "/run", "/tmp", "/var/tmp")  # by ProtectHome and PrivateTmp
    for directory in _ENVIRONMENT["PATH"].split(":"):
        if program := shutil.which(PYTHON, path=directory):
            probe = [program, "-c", "import ensurepip, sys; print(sys.executable)"]  # it may be a launcher
            found = subprocess.run(probe, capture_output=True, text=True, check=False)
            python = Path(found.stdout.strip()).resolve()
            if found.returncode == 0 and not any(python.is_relative_to(parent) for parent in hidden):
                return python
    return None


def _find_cgroups() -> Path:
    root = Path("/sys/fs/cgroup")
    return root / "unified" if (root / "unified").exists() else root


class Hosts:
    """The hosts h1 to h4. As on Debian, each maps its own name to 127.0.1.1 until `set_names` says otherwise."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.addresses = {host: f"10.77.0.{number}" for number, host in enumerate(NAMES, start=1)}
        self._processes: list[subprocess.Popen[str]] = []
        command = ["sh", "-c", SPACE, "lessor-hosts"]
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._space = subprocess.Popen(command, cwd="/", env=_ENVIRONMENT, text=True, start_new_session=True, **pipes)
        assert self._space.stdout
        self._enter = ["nsenter", "--target", self._space.stdout.readline().strip(), "--mount", "--pid"]

    def __enter__(self) -> Self:
        for host, address in self.addresses.items():
            self._run([*self._enter, "--net"], PLUG_IN.format(host=host, address=address))
            self.set_names(host, **{host: "127.0.1.1"})
        return self

    def __exit__(self, *_: object) -> None:
        self._space.communicate(timeout=TIMEOUT_S)
        for process in self._processes:
            process.wait(TIMEOUT_S)
        for log in sorted(self.directory.glob("*.log")):  # pytest shows this if the test failed
            print(f"--- {log.name}\n{log.read_text()}")

    def set_names(self, host: str, /, **changes: str) -> None:
        """Write a host's /etc/hosts with `addresses` and these changes, each of which lists any number of addresses."""
        names = {"localhost": "127.0.0.1"} | self.addresses | changes
        lines = [f"{address} {name}\n" for name, addresses in names.items() for address in addresses.split()]
        (self.directory / f"{host}.hosts").write_text("".join(lines))

    def run(self, host: str, script: str) -> str:
        """Run shell commands in `directory`, with `lessor` available. Return their output, or fail on an error."""
        return self._run(self._enter_host(host), self._prepare(host) + script)

    def start(self, host: str, command: str) -> "subprocess.Popen[str]":
        """Start a command in the background, without privileges. It replaces the host's log."""
        return self._start(host, self._enter_host(host), f"exec {shlex.join(WITHOUT_PRIVILEGES)} {command}")

    def type(self, host: str, script: str) -> str:
        """Like `run`, but as in a terminal: exported variables stay set, and are saved in the file `exports`."""
        return self.run(host, f"[ ! -e exports ] || . ./exports\n{script}\n{SAVE_EXPORTS}")

    def open(self, host: str, script: str) -> "subprocess.Popen[str]":
        """Start shell commands with the variables of `type`, and with pipes for their input and output."""
        command = [*self._enter_host(host), "sh", "-ec", f". ./exports\n{self._prepare(host)}{script}"]
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return subprocess.Popen(command, env=os.environ | _ENVIRONMENT, text=True, **pipes)

    def log(self, host: str) -> str:
        return (self.directory / f"{host}.log").read_text()

    def _prepare(self, host: str) -> str:
        """Return the commands that precede every script on a host."""
        return ""

    def _enter_host(self, host: str) -> list[str]:
        prepare = 'cd "$0" && mount --bind "$1.hosts" /etc/hosts && shift && exec "$@"'
        enter = ["nsenter", f"--net=/run/netns/{host}", "unshare", "--mount"]
        return [*self._enter, *enter, "sh", "-c", prepare, str(self.directory), host]

    def _start(self, host: str, prefix: list[str], script: str) -> "subprocess.Popen[str]":
        with (self.directory / f"{host}.log").open("w") as log:
            streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            command = [*prefix, "sh", "-ec", script]
            self._processes.append(subprocess.Popen(command, env=os.environ | _ENVIRONMENT, text=True, **streams))
        return self._processes[-1]

    def _run(self, prefix: list[str], script: str) -> str:
        streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        command, environment = [*prefix, "sh", "-ec", script], os.environ | _ENVIRONMENT
        result = subprocess.run(command, env=environment, text=True, timeout=TIMEOUT_S, check=False, **streams)
        assert result.returncode == 0, f"{script}\n{result.stdout}"
        return str(result.stdout)


class SystemdHosts(Hosts):
    """Hosts that can boot. Commands on a host that has not booted can reach the others with `ssh` and `scp`."""

    def __exit__(self, *_: object) -> None:
        journals = "cd /run; for pid in h?/pid; do ssh ${pid%/*} journalctl --quiet || true; done"
        try:
            print(self._run(self._enter, SSH + journals))
        finally:
            super().__exit__()

    def build_image(self, script: str) -> None:
        """Prepare the files that all hosts start with. `script` runs in /srv/lessor, with this machine's network."""
        values = {"clone": ROOT, "python": _find_python(), "command": PYTHON, "path": SYSTEM_PATH, "script": script}
        self._run(self._enter, IMAGE.format_map({name: shlex.quote(str(value)) for name, value in values.items()}))

    def boot(self, host: str) -> None:
        """Start a host, with the files that it had when it was last powered off."""
        home, group = f"/run/{host}", f"{_find_cgroups()}/lessor-hosts-{self._space.pid}/{host}-{len(self._processes)}"
        layers = f"lowerdir=/run/image/upper:/,upperdir={home}/upper,workdir={home}/work"
        prepare = f"""
        [ -d {home} ] || (mkdir {home} {home}/upper {home}/work {home}/fs; mount -t overlay -o {layers} - {home}/fs)
        cp {shlex.quote(str(self.directory))}/{host}.hosts {home}/fs/etc/hosts
        echo {host} >{home}/fs/etc/hostname
        mkdir -p {group}
        """
        self._run(self._enter, prepare)
        boot = BOOT.format(host=host, path=f"PATH={SYSTEM_PATH}", systemd=SYSTEMD)
        unshare = f"nsenter --net=/run/netns/{host} unshare --mount --pid --uts --ipc --cgroup --fork --kill-child"
        self._start(host, self._enter, f"echo $$ >{group}/cgroup.procs; exec {unshare} sh -ec {shlex.quote(boot)}")
        state = f"{SSH}\nssh {host} 'test -d /run/systemd/system && systemctl is-active multi-user.target' || true"
        until(lambda: self._run(self._enter, state) == "active\n", f"{host} has booted", interval=0.2)

    def power_off(self, host: str) -> None:
        """Kill all processes of a host at once."""
        wait = "while kill -0 $pid 2>/dev/null; do sleep 0.1; done"
        self._run(self._enter, f"pid=$(cat /run/{host}/pid); kill -KILL $pid; {wait}; rm /run/{host}/pid")

    def erase(self, host: str) -> None:
        """Discard all changes to the files of a host that is powered off."""
        self._run(self._enter, f"umount --lazy /run/{host}/fs; mv /run/{host} /run/erased-{len(self._processes)}")

    def _prepare(self, host: str) -> str:
        return SSH

    def ssh(self, host: str, script: str) -> str:
        """Run shell commands as root in a booted host's clone of the repository."""
        remote = f"export PATH={SYSTEM_PATH}; cd /srv/lessor\n{script}"
        return self._run(self._enter, f"{SSH}\nssh {host} {shlex.quote(remote)}")


class DockerHosts(Hosts):
    """Hosts with their own Docker engines. `docker` uses the local one, and reaches the others as ssh://HOST."""

    def start_engines(self, hosts: Sequence[str], images: Sequence[str]) -> None:
        """Start the engines, with these images of this machine's engine."""
        (self.directory / "bin").mkdir()
        (self.directory / "bin/ssh").write_text(DOCKER_SSH)
        (self.directory / "bin/ssh").chmod(0o755)
        first, *others = hosts
        self._start_engine(first)
        with subprocess.Popen(["docker", "save", *images], stdout=subprocess.PIPE) as saved:
            load = [*self._enter, "docker", "--host", f"unix:///run/{first}/docker.sock", "load"]
            subprocess.run(load, stdin=saved.stdout, timeout=TIMEOUT_S, check=True)
        for host in others:  # unpacking takes long, so they share the files
            copy = f"cd /run/{first}/docker; cp --archive --link image overlay2 /run/{host}/docker"
            self._run(self._enter, f"mkdir -p /run/{host}/docker; {copy}")
            self._start_engine(host)

    def _prepare(self, host: str) -> str:
        return f"export PATH=$PWD/bin:$PATH DOCKER_HOST=unix:///run/{host}/docker.sock\n"

    def _start_engine(self, host: str) -> None:
        script = ENGINE.format(home=f"/run/{host}", group=f"/lessor-hosts-{self._space.pid}/{host}")
        engine = self._start(host, self._enter_host(host), script)
        probe = "docker version >/dev/null 2>&1 || echo no"
        until(lambda: engine.poll() is not None or not self.run(host, probe), f"{host}'s engine responds", interval=0.2)
        assert engine.poll() is None, self.log(host)
