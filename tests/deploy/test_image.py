"""Runs the image on a private network: its health check, its signals, its address families, and a replaced server."""

import errno
import json
import re
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ..support.waiting import until

pytestmark = [pytest.mark.deep, pytest.mark.root, pytest.mark.timeout(600)]

SOON_S = 120
NO_JOIN = "--env=LESSOR_JOIN=false"
LOCK = ("lock", "payouts", "--endpoints", "lessor://locks/shop")

HOLDER = """
import logging, sys, threading, lessor
logging.basicConfig(stream=sys.stdout, format="%(name)s %(levelname)s %(message)s")
with lessor.connect("lessor://locks/shop", session_timeout=300, request_timeout=120) as client:
    lease = client.acquire("payouts", ttl=300)
    print("holding")
    threading.Event().wait()
"""

FETCH = (
    "import sys, http.client as h; c = h.HTTPConnection(sys.argv[1]); c.request('GET', sys.argv[2]); c.getresponse()"
)

NO_IPV6_SOCKETS = {
    "defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [
        {
            "names": ["socket"],
            "action": "SCMP_ACT_ERRNO",
            "errnoRet": errno.EAFNOSUPPORT,
            "args": [{"index": 0, "value": 10, "op": "SCMP_CMP_EQ"}],
        }
    ],
}
"""A seccomp profile under which `socket(AF_INET6)` fails as it does on a kernel without IPv6."""


def docker(*arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    result = subprocess.run(["docker", *arguments], text=True, timeout=2 * SOON_S, check=False, **streams)
    assert not check or result.returncode == 0, result.stdout
    return result


def inspect(container: str) -> dict:
    return json.loads(docker("inspect", container).stdout)[0]


def wait_for_log(container: str, text: str) -> str:
    return until(lambda: text in (log := docker("logs", container).stdout) and log, text, timeout=SOON_S, interval=0.2)


def wait_for_health(container: str, status: str) -> None:
    until(lambda: inspect(container)["State"]["Health"]["Status"] == status, status, timeout=SOON_S, interval=0.5)


class Network:
    """Containers that share a secret, on a network that has IPv4 and IPv6 and leads nowhere else."""

    def __init__(self, image: str) -> None:
        self.name, self._image, self._secret = f"lessor-test-{secrets.token_hex(4)}", image, secrets.token_hex(32)
        self._containers: list[str] = []
        subnet = f"fd{secrets.token_hex(1)}:{secrets.token_hex(2)}::/64"
        docker("network", "create", "--internal", "--ipv6", "--subnet", subnet, self.name)

    def start(self, *command: str, options: tuple[str, ...] = ()) -> str:
        self._containers.append(name := f"{self.name}-{len(self._containers)}")
        common = ("--detach", "--name", name, "--network", self.name, "--env", f"LESSOR_SECRET={self._secret}")
        docker("run", *common, *options, self._image, *command)
        return name

    def run(self, *command: str) -> tuple[int, str]:
        name = self.start(*command)
        return int(docker("wait", name).stdout), docker("logs", name).stdout

    def close(self) -> None:
        for name in self._containers:
            print(name, docker("logs", "--tail=30", name, check=False).stdout)  # pytest shows this if the test failed
        docker("rm", "--force", "--volumes", *self._containers, check=False)
        docker("network", "rm", self.name)


@pytest.fixture
def network(image: str) -> Iterator[Network]:
    network = Network(image)
    yield network
    network.close()


def test_a_container_is_healthy_while_its_command_responds(network: Network) -> None:
    options = ("--health-interval=1s", "--health-retries=1", "--read-only")
    members = "1=tcp://127.0.0.1:8000,2=tcp://127.0.0.1:8010,3=tcp://127.0.0.1:8020"
    servers = [
        network.start("serve", "--port", "8080", "--join", options=options),
        network.start("serve", "--node-id", "2", "--cluster", members, options=(*options, "--init")),
        network.start("web", "--anonymous", "--port", "8081", options=options),
    ]
    other = network.start(*LOCK[:2], "--endpoints", "127.0.0.1:1", "--", "true", options=options)
    for container in (*servers, other):
        wait_for_health(container, "healthy")
    docker("kill", "--signal=STOP", servers[0], servers[2])
    for container in (servers[0], servers[2]):
        wait_for_health(container, "unhealthy")
    docker("kill", "--signal=CONT", servers[0])
    wait_for_health(servers[0], "healthy")


@pytest.mark.parametrize(
    "command", [("serve",), ("web", "--anonymous"), ("init", "--request-timeout", "10m"), ("watch", "x")]
)
def test_a_container_stops_however_early_it_is_told_to(network: Network, command: tuple[str, ...]) -> None:
    container = network.start(*command, options=("--cpus=0.2",))  # so that the signal arrives while Python starts
    docker("stop", f"--time={SOON_S}", container)
    assert inspect(container)["State"]["ExitCode"] in (0, 143), "137 means that Docker had to kill it"


@pytest.mark.parametrize("lacking", ["nothing", "IPv4 addresses", "IPv6 addresses", "IPv6 sockets"])
def test_every_port_listens_in_the_address_families_that_the_host_has(
    network: Network, lacking: str, tmp_path: Path
) -> None:
    (tmp_path / "seccomp.json").write_text(json.dumps(NO_IPV6_SOCKETS))
    options = {
        "IPv6 addresses": ("--sysctl=net.ipv6.conf.all.disable_ipv6=1", "--sysctl=net.ipv6.conf.lo.disable_ipv6=1"),
        "IPv6 sockets": (f"--security-opt=seccomp={tmp_path}/seccomp.json",),
    }.get(lacking, ())
    server = network.start("serve", "--no-join", "--http-port", "7416", "--http-host", "*", options=options)
    state = inspect(server)
    own = state["NetworkSettings"]["Networks"][network.name]
    ipv4, ipv6 = own["IPAddress"], f"[{own['GlobalIPv6Address']}]"
    if lacking == "IPv4 addresses":
        flush = "ip -4 address flush dev eth0; ip -4 address flush dev lo"
        subprocess.run(["nsenter", "--target", str(state["State"]["Pid"]), "--net", "sh", "-ec", flush], check=True)
    addresses = {"nothing": [ipv4, ipv6], "IPv4 addresses": [ipv6]}.get(lacking, [ipv4])
    environment = ("--env", f"LESSOR_ENDPOINTS={addresses[-1]}:7411")
    docker("exec", "--detach", *environment, server, "lessor", "web", "--host", "*", "--anonymous")
    client = network.start("infinity", options=("--entrypoint=sleep",))
    for address in addresses:
        docker("exec", client, "lessor", "lock", "x", "--endpoints", f"{address}:7411", "--timeout=60", "--", "true")
        for port, path in ((7416, "/livez"), (9009, "/api/ready")):
            fetch = ("exec", client, "python", "-c", FETCH, f"{address}:{port}", path)
            until(lambda: docker(*fetch, check=False).returncode == 0, path, interval=0.5)  # noqa: B023 - called at once


def test_the_image_refuses_to_serve_without_a_secret(network: Network) -> None:
    container = network.start(options=("--env=LESSOR_SECRET=",))
    assert docker("wait", container).stdout == "2\n"
    wait_for_log(container, "LESSOR_SECRET is not set")


def start_server(network: Network, *options: str) -> str:
    """Start a server on an empty volume, behind the name `locks`."""
    server = network.start(options=("--network-alias=locks", *options))
    wait_for_log(server, " listens at ")
    return server


def start_holder(network: Network) -> str:
    holder = network.start("-c", HOLDER, options=("--entrypoint=python",))
    wait_for_log(holder, "holding")
    return holder


def test_neither_a_rolling_deploy_nor_a_lost_volume_gives_a_second_holder(network: Network) -> None:
    def assert_no_grant(*endpoints: str) -> None:
        code, output = network.run(*LOCK, *endpoints, "--timeout=5", "--", "echo", "second holder")
        assert (code in (120, 121), "second holder" in output) == (True, False), output

    old = start_server(network)
    docker("exec", old, "lessor", "init", "--request-timeout=2m")
    start_holder(network)

    new = start_server(network)
    assert_no_grant()
    assert_no_grant("--endpoints", f"lessor://{new}/shop")

    docker("rm", "--force", "--volumes", old)
    assert_no_grant()
    assert "lessor init" in docker("exec", new, "lessor", "doctor", check=False).stdout

    docker("exec", new, "lessor", "init", "--request-timeout=2m")  # so nothing else kept it from granting
    assert network.run(*LOCK, "--timeout=60", "--", "true")[0] == 0


@pytest.mark.parametrize("is_rolling", [False, True])
def test_without_the_wait_for_init_the_holder_warns_of_a_new_server(network: Network, *, is_rolling: bool) -> None:
    old = start_server(network, NO_JOIN)
    holder = start_holder(network)
    if is_rolling:
        start_server(network, NO_JOIN)
    docker("rm", "--force", "--volumes", old)
    if not is_rolling:
        start_server(network, NO_JOIN)
    log = wait_for_log(holder, "replaced")
    assert any(re.match(r"lessor\S* WARNING .*replaced", line) for line in log.splitlines()), log
