"""What the tests of the production guide share: its variables, and the hosts on which they run one server."""

import shlex
import subprocess

from ..docs.manual import example
from ..support.hosts import DockerHosts, Hosts
from ..support.one_server import CLIENTS, Deployment

SERVERS = ("h1", "h2", "h3")
THREE_SERVERS = example("COMPOSE_FILE=deploy/compose/node.yaml").text
_, SETTINGS, START, _ = THREE_SERVERS.replace("\\\n", "").splitlines(keepends=True)

BUILD_NEXT_RELEASE = "printf 'FROM lessor\\nLABEL release=%s\\n' $$ | docker build --quiet --tag lessor -"


def erase(hosts: DockerHosts, host: str) -> None:
    hosts.run(host, "docker rm --force lessor; docker volume rm --force lessor")


class OnHosts(Deployment):
    """The server runs on h1, and the applications on h4."""

    def __init__(self, machines: Hosts) -> None:
        self.hosts = machines
        machines.type("h4", "export LESSOR_ENDPOINTS=lessor://h1/shop")

    def type(self, script: str) -> str:
        return self.hosts.type("h1", script)

    def open_clients(self, key: str) -> "subprocess.Popen[str]":
        return self.hosts.open("h4", f"SHOP_KEY={shlex.quote(key)} exec python -c {CLIENTS}")
