"""Follows the manual's procedures for one server: with Docker, in a Compose application, and without Docker."""

import shlex
import subprocess
from collections.abc import Iterator

import pytest

from ..docs.manual import example
from ..support.hosts import DockerHosts
from ..support.one_server import CLIENTS, Deployment, follow_every_procedure, quoted, typed
from ..support.waiting import until
from .guide import SERVERS, SETTINGS

pytestmark = [pytest.mark.system, pytest.mark.deep, pytest.mark.root, pytest.mark.timeout(900)]

BUILD_NEXT_RELEASE = "printf 'FROM lessor\\nLABEL release=%s\\n' $$ | docker build --quiet --tag lessor -"

FETCH_DASHBOARD = """
import http.client, os
web = http.client.HTTPConnection("localhost", 9009, timeout=60)
web.request("GET", "/api/leases", headers={"Authorization": "Bearer " + os.environ["LESSOR_ACCESS_TOKEN"]})
print("status", web.getresponse().status)
"""


class OnHosts(Deployment):
    """The server runs on h1, and the applications on h4."""

    def __init__(self, machines: DockerHosts) -> None:
        self.hosts = machines
        machines.type("h4", "export LESSOR_ENDPOINTS=lessor://h1/shop; rm -rf one monday.lessor")

    def type(self, script: str) -> str:
        return self.hosts.type("h1", script)

    def open_clients(self, key: str) -> "subprocess.Popen[str]":
        return self.hosts.open("h4", f"SHOP_KEY={shlex.quote(key)} exec python -c {CLIENTS}")


class Docker(OnHosts):
    restore = "--volumes-from lessor"

    def install(self) -> str:
        return self.type(typed("docker run --detach --name lessor") + typed("docker exec lessor lessor init"))

    def restart(self) -> None:
        self.type(f"{quoted('docker stop lessor && docker rm lessor')}\n{typed('docker run --detach --name lessor')}")

    def upgrade(self) -> None:
        self.type(BUILD_NEXT_RELEASE)
        self.restart()

    def lose_volume(self) -> None:
        self.type(f"docker rm --force lessor; docker volume rm lessor\n{typed('docker run --detach --name lessor')}")

    def grow(self) -> None:
        self.hosts.type("h4", SETTINGS + typed("docker --host ssh://h1 rm lessor"))


class Compose(OnHosts):
    lessor = "docker compose exec -T lessor lessor"
    backup = "docker compose exec -T lessor lessor backup"
    restore = "docker compose stop lessor"

    def open_clients(self, key: str) -> "subprocess.Popen[str]":
        options = f"--rm -T -e SHOP_KEY={shlex.quote(key)} --entrypoint python"
        return self.hosts.open("h1", f"exec docker compose run {options} shop -c {CLIENTS}")

    def install(self) -> str:
        (self.hosts.directory / "compose.yaml").write_text(example("lessor://lessor/shop", language="yaml").text)
        self.type("""printf 'FROM lessor\\nENTRYPOINT ["true"]\\n' | docker build --quiet --tag shop -""")
        output = self.type(typed("docker compose exec -T lessor lessor init"))
        self._wait_for_dashboard()
        return output

    def restart(self) -> None:
        self.type(quoted("docker compose up --detach lessor"))

    def upgrade(self) -> None:
        self.type(BUILD_NEXT_RELEASE)
        self.restart()

    def lose_volume(self) -> None:
        self.type(
            "docker compose rm --stop --force lessor; docker volume rm $(docker volume ls --quiet | grep _lessor$)"
        )
        self.type(quoted("docker compose up --detach"))  # the dashboard gets the new secret, too

    def grow(self) -> None:
        self._wait_for_dashboard()
        names = [f"{host}:{self.hosts.addresses[host]}" for host in SERVERS]  # there is no name server here
        override = example("# compose.override.yaml").text + f"    extra_hosts: {names}\n"
        (self.hosts.directory / "compose.override.yaml").write_text(override)
        self.type(typed("docker compose exec -T lessor lessor member update"))
        self.hosts.type("h4", f"({SETTINGS}{typed('for n in 2 3; do NODE=')})")

    def _wait_for_dashboard(self) -> None:
        fetch = f"python -c {shlex.quote(FETCH_DASHBOARD)} || true"
        until(lambda: "status 200" in self.type(fetch), "the dashboard works", timeout=120, interval=0.5)


class WithoutDocker(OnHosts):
    restore = "cd /var/lib/lessor &&"

    def install(self) -> str:
        self._start()
        return self.type(f"env --unset LESSOR_ENDPOINTS {quoted('lessor init')}")

    def restart(self) -> None:
        self._stop()
        self._start()

    upgrade = restart

    def lose_volume(self) -> None:
        self._stop()
        self.type("rm -r h1.data")
        self._start()

    def put_back(self, prepare: str) -> None:
        self._stop()
        self.type(prepare + typed(self.restore, "$unpack").replace("/var/lib/lessor", "h1.data"))
        self._start()

    def grow(self) -> None:
        member = typed("lessor serve --node-id 1", "--join")
        self.type(quoted("lessor member update 1 tcp://h1:7411"))
        for node in (2, 3):
            members = member.replace("--node-id 1", f"--node-id {node}")
            self._start(f"h{node}", members if node == 3 else members.replace(",3=tcp://h3:7411", ""))
            self.type(quoted("lessor member add 4 tcp://h4:7411").replace(" 4 tcp://h4", f" {node} tcp://h{node}"))
        self._stop()
        self._start("h1", member)

    def _start(self, host: str = "h1", command: str = "") -> None:
        command = (command or typed("lessor serve --data /var/lib/lessor", "--join")).strip()
        script = f". ./exports; echo $$ >{host}.pid; exec {command.replace('/var/lib/lessor', f'{host}.data')}"
        server = self.hosts.start(host, f"sh -ec {shlex.quote(script)}")
        until(lambda: " listens at " in self.hosts.log(host) or server.poll() is not None, "the server starts")
        if host == "h1":
            self._server = server

    def _stop(self) -> None:
        self.type("kill $(cat h1.pid)")
        assert self._server.wait(120) == 0


@pytest.fixture
def machines(hosts: DockerHosts) -> Iterator[DockerHosts]:
    yield hosts
    hosts.type("h1", "[ ! -e compose.yaml ] || (docker compose logs --tail 50; docker compose down --volumes)")
    hosts.run("h1", "kill $(cat h?.pid 2>/dev/null) 2>/dev/null || true; rm -f compose.*yaml h?.pid")


@pytest.mark.parametrize("kind", [Docker, Compose, WithoutDocker])
def test_every_procedure_works_with_every_client(kind: type[OnHosts], machines: DockerHosts) -> None:
    follow_every_procedure(kind(machines))
