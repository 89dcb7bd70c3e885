"""The names and variables of the production guide's three containers."""

from ..docs.manual import example
from ..support.hosts import DockerHosts

SERVERS = ("h1", "h2", "h3")
THREE_SERVERS = example("COMPOSE_FILE=deploy/compose/node.yaml").text
_, SETTINGS, START, _ = THREE_SERVERS.replace("\\\n", "").splitlines(keepends=True)


def erase(hosts: DockerHosts, host: str) -> None:
    hosts.run(host, "docker rm --force lessor; docker volume rm --force lessor")
