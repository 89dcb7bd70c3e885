"""Runs a real Kubernetes cluster in private Linux namespaces. It is torn down when the test process exits."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ..support.waiting import until

PROGRAMS = (
    *("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kubectl", "coredns"),
    *("containerd", "ctr", "runc", "docker", "openssl", "ip", "nsenter", "unshare"),
)
NETWORK_PLUGINS = ("/usr/lib/cni", "/opt/cni/bin")
"""Where the programs may be that connect containers to a network."""

NODES = ("node-0", "node-1", "node-2")
GATEWAY = "10.88.0.1"
"""This machine in the containers' network. The network and all ports exist in the namespaces alone."""
NETWORK = "10.88.0.0/24"
SERVER = "https://127.0.0.1:6443"
SOON_S = 120.0
LAST_LINES = 15
RESTRICTED = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
"""Only pods are refused. A StatefulSet or a Job is accepted with a warning, and then gets no pods."""

# The namespaces' init process exits when its stdin closes, even if the test process is killed. The kernel then
# kills the others and removes their mounts, including /run with all the cluster's files. Only the control groups
# are left. Kubernetes uses the other two folders by fixed names.
SPACE = """
unshare --mount --net --pid --fork --kill-child sh -ec '
  read -r process _ </proc/self/stat
  mount -t proc proc /proc
  mount --make-rshared /
  for folder in /run /var/lib /var/log; do mount -t tmpfs tmpfs "$folder"; done
  ip link set lo up
  ip link add pods type bridge
  ip address add "$0/24" dev pods
  ip link set pods up
  echo "$process"
  cat
' "$0"
find /sys/fs/cgroup -depth -type d -path "*/lessor-tests-$$-*" -exec rmdir {} ';'
"""

# Unpacking takes longer than all the rest, so it is done once. The nodes share the files, but not the databases.
LOAD = """
containerd --config /run/images/containerd.toml &
until ctr --address /run/images/containerd version; do sleep 0.1; done
ctr --address /run/images/containerd --namespace k8s.io images import - || exit
kill $!
wait $!
for node; do
  cp --archive --link /run/images/containers "/run/$node/"
  (cd /run/images/containers && find . -name '*.db' -exec cp --remove-destination {} "/run/$node/containers/{}" ';')
done
"""

CONTAINERD = """
version = 2
root = "{home}/containers"
state = "{home}/state"
[grpc]
address = "{home}/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{plugins}"
conf_dir = "/run/network"
"""

COREDNS = """
. {{
  bind {gateway}
  kubernetes cluster.local {{
    kubeconfig /run/access
  }}
}}
"""


def missing() -> str:
    """Return the missing prerequisites for running Kubernetes here, if any."""
    if os.geteuid() != 0:
        return "Kubernetes needs root"
    absent = [program for program in PROGRAMS if not shutil.which(program)]
    if not network_plugins():
        absent.append("containernetworking-plugins")
    if absent:
        return f"not installed: {', '.join(absent)}"
    engine = subprocess.run(["docker", "info"], capture_output=True, check=False)
    return "no Docker engine answers, which builds the images" if engine.returncode else ""


def network_plugins() -> str:
    """Return the directory of the CNI plugins, if installed."""
    return next((folder for folder in NETWORK_PLUGINS if Path(folder, "bridge").exists()), "")


class Process(NamedTuple):
    """A process in a pod."""

    pid: int
    variables: dict[str, str]

    @property
    def pod(self) -> str:
        """The pod's name."""
        return self.variables["HOSTNAME"]


class Kubernetes:
    """Three nodes, each with its own kubelet, containers and disk."""

    def __init__(self, name: str, process: int) -> None:
        """`name` names the control groups, and `process` is the init process of the namespaces."""
        self._name = name
        self._enter = ["nsenter", "--target", str(process), "--mount", "--net", "--pid"]
        self._first = Path(f"/proc/{process}")
        self._home = self._first / "root/run"
        self._programs: list[subprocess.Popen[bytes]] = []

    def kubectl(self, *arguments: str, given: object = None, check: bool = True) -> str:
        """Run kubectl and return its output. `given`: a manifest for its input."""
        command = [*self._enter[:3], "--net", "kubectl", f"--kubeconfig={self._home}/access", *arguments]
        text = json.dumps(given)
        result = subprocess.run(command, input=text, capture_output=True, text=True, timeout=2 * SOON_S, check=False)
        assert not check or result.returncode == 0, f"kubectl {' '.join(arguments)}\n{result.stdout}\n{result.stderr}"
        return result.stdout

    def shell(self, script: str, folder: Path, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run shell commands in a directory with `kubectl` and `lessor` available, stopping at the first failure."""
        command = self._in_shell(script)
        result = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=3 * SOON_S, check=False)
        assert not check or result.returncode == 0, f"{script}\n{result.stdout}\n{result.stderr}"
        return result

    def open(self, script: str) -> "subprocess.Popen[str]":
        """Start shell commands, with pipes for their input and output."""
        return subprocess.Popen(self._in_shell(script), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def offer_disk(self, node: str) -> None:
        """Offer an empty disk of a node to the pods."""
        folder = Path(tempfile.mkdtemp(prefix="disk", dir=self._home / node))
        on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
        disk = {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"generateName": f"{node}-"},
            "spec": {
                "capacity": {"storage": "8Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": f"/run/{node}/{folder.name}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
            },
        }
        self.kubectl("create", "--filename=-", given=disk)

    def processes(self, command: Sequence[str]) -> list[Process]:
        """Return the pod processes that run a command. Scanning twice ensures that they all existed at once."""
        first = self._running(command)
        return [process for process in self._running(command) if process in first]

    def kill_node(self, node: str) -> None:
        """Kill every process of a node, as a power failure does."""
        until(lambda: not self._kill(node), f"{node} is dead", timeout=SOON_S)

    def start(self, images: Sequence[str]) -> None:
        """Start all parts, and wait until the nodes are ready. Only pods that meet the strictest standard can run."""
        self._start_server()
        self._load(images)
        until(lambda: self.kubectl("get", "--raw=/readyz", check=False) == "ok", "Kubernetes responds", timeout=SOON_S)
        self._run("kube-controller-manager", "--kubeconfig=/run/access", "--leader-elect=false")
        self._run("kube-scheduler", "--kubeconfig=/run/access", "--leader-elect=false")
        self._write("names", COREDNS.format(gateway=GATEWAY))
        self._run("coredns", "-conf", "/run/names")
        addresses = {"type": "host-local", "ranges": [[{"subnet": NETWORK}]]}
        bridge = {"type": "bridge", "bridge": "pods", "isGateway": True, "ipam": addresses}
        self._write("network/pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]})
        for number, node in enumerate(NODES):
            self._start_node(number, node)
        known = "the nodes are known"
        until(lambda: self.kubectl("get", "nodes", "--output=name").count("\n") == len(NODES), known, timeout=SOON_S)
        self.kubectl("wait", "nodes", "--all", "--for=condition=Ready", f"--timeout={SOON_S}s")
        self.kubectl("label", "namespace", "default", *RESTRICTED)

    def wait(self) -> None:
        """Wait until all programs have ended."""
        for program in self._programs:
            program.wait(SOON_S)

    def print_state(self) -> None:
        """Print the pods, the events, and the last lines of all programs. Pytest shows them if the test failed."""
        for kind in ("pods", "events"):
            print(self.kubectl("get", kind, "--output=wide", "--request-timeout=10s", check=False))
        for log in sorted(self._home.glob("*.log")):
            print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-LAST_LINES:], sep="\n")

    def _in_shell(self, script: str) -> list[str]:
        prepare = f"export KUBECONFIG={self._home}/access PATH={shlex.quote(str(Path(sys.executable).parent))}:$PATH"
        return [*self._enter[:3], "--net", "sh", "-ec", f"{prepare}\n{script}"]

    def _start_server(self) -> None:
        subprocess.run(["openssl", "genrsa", "-out", self._home / "key"], check=True, capture_output=True)
        self._write("tokens", "secret,tests,tests,system:masters")
        access = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "tests", "cluster": {"server": SERVER, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "tests", "user": {"token": "secret"}}],
            "contexts": [{"name": "tests", "context": {"cluster": "tests", "user": "tests"}}],
            "current-context": "tests",
        }
        self._write("access", access)
        self._run("etcd", "--data-dir=/run/etcd", "--unsafe-no-fsync")
        self._run(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            f"--advertise-address={GATEWAY}",
            "--endpoint-reconciler-type=none",
            "--cert-dir=/run/certificates",
            "--token-auth-file=/run/tokens",
            "--service-account-key-file=/run/key",
            "--service-account-signing-key-file=/run/key",
            "--service-account-issuer=tests",
            "--disable-admission-plugins=ServiceAccount",  # no container here speaks to Kubernetes
            "--service-cluster-ip-range=10.89.0.0/24",
            "--kubelet-preferred-address-types=InternalIP",
        )

    def _load(self, images: Sequence[str]) -> None:
        """Copy images of the Docker engine to the nodes."""
        for home in ("images", *NODES):
            values = {"home": f"/run/{home}", "image": images[-1], "plugins": network_plugins()}
            self._write(f"{home}/containerd.toml", CONTAINERD.format(**values))
        with subprocess.Popen(["docker", "save", *images], stdout=subprocess.PIPE) as saved:
            load = [*self._enter, "sh", "-c", LOAD, "load", *NODES]
            result = subprocess.run(
                load, stdin=saved.stdout, capture_output=True, text=True, timeout=SOON_S, check=False
            )
        assert result.returncode == 0, result.stderr

    def _start_node(self, number: int, node: str) -> None:
        """Start a kubelet and its containerd."""
        home = f"/run/{node}"
        group = f"{self._name}-{node}"
        for top in control_groups():
            (top / group).mkdir()
        self._run("containerd", f"--config={home}/containerd.toml")
        probe = partial(
            subprocess.run, [*self._enter, "ctr", f"--address={home}/containerd", "version"], capture_output=True
        )
        until(lambda: probe().returncode == 0, "containerd responds", timeout=SOON_S)  # or the kubelet gives up
        settings = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "port": 10250 + number,
            "healthzPort": 0,
            "containerRuntimeEndpoint": f"unix://{home}/containerd",
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": f"/{group}",
            "podLogsDir": f"{home}/logs",
            "resolvConf": "/run/resolv.conf",
            "clusterDNS": [GATEWAY],
            "clusterDomain": "cluster.local",
            "failSwapOn": False,
            # the host's resource usage is irrelevant here
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {f"{kind}.available": "0%" for kind in ("memory", "nodefs", "imagefs")},
        }
        self._write("resolv.conf", "")
        self._write(f"{node}/kubelet.json", settings)
        self._run(
            "kubelet",
            f"--config={home}/kubelet.json",
            "--kubeconfig=/run/access",
            f"--root-dir={home}/kubelet",
            f"--cert-dir={home}/certificates",  # by default, all kubelets would write the same key file
            f"--hostname-override={node}",
            f"--node-ip={GATEWAY}",
        )

    def _running(self, command: Sequence[str]) -> list[Process]:
        found = []
        for path in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # the process has exited
                if (
                    read_proc_strings(path / "cmdline") == command
                    and f"/{self._name}-" in (path / "cgroup").read_text()
                ):
                    variables = dict(entry.split("=", 1) for entry in read_proc_strings(path / "environ"))
                    found.append(Process(int(path.name), variables))
        return found

    def _kill(self, node: str) -> int:
        """Kill the processes of a node, and return how many there were."""
        killed = 0
        space = self._first.joinpath("ns/pid").readlink()
        for path in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # the process has exited
                manages = any(f"/run/{node}/" in arg for arg in read_proc_strings(path / "cmdline"))
                manages = manages and path.joinpath("ns/pid").readlink() == space
                if manages or f"/{self._name}-{node}/" in (path / "cgroup").read_text():
                    os.kill(int(path.name), signal.SIGKILL)
                    killed += 1
        return killed

    def _write(self, name: str, content: object) -> None:
        """Write a file under /run, encoding anything but a string as JSON."""
        path = self._home / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))

    def _run(self, program: str, *arguments: str) -> None:
        """Start a program in the namespaces."""
        command = [*self._enter, program, *arguments]
        with (self._home / f"{len(self._programs)}-{program}.log").open("wb") as log:
            self._programs.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))


def read_proc_strings(path: Path) -> list[str]:
    """Return a process's arguments or environment variables."""
    return path.read_text(errors="replace").split("\0")[:-1]


def control_groups() -> list[Path]:
    """Return the roots of all hierarchies: one, or in version 1 one for each controller."""
    root = Path("/sys/fs/cgroup")
    return [root] if (root / "cgroup.procs").exists() else [top for top in root.iterdir() if not top.is_symlink()]


@contextmanager
def kubernetes(images: Sequence[str]) -> Iterator[Kubernetes]:
    """Run Kubernetes with images of the Docker engine. The last one only sleeps: it also holds the pods' networks."""
    command = ["sh", "-c", SPACE, GATEWAY]
    with subprocess.Popen(
        command, cwd="/", stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as space:
        assert space.stdin
        assert space.stdout
        process = space.stdout.readline()
        assert process, "the namespaces could not be made"
        cluster = Kubernetes(f"lessor-tests-{space.pid}", int(process))
        try:
            cluster.start(images)
        except BaseException:
            cluster.print_state()
            raise
        else:
            yield cluster
        finally:
            space.stdin.close()
            cluster.wait()
