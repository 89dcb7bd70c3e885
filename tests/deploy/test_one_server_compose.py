"""Follows the manual's procedures for one server in a Compose application."""

import shlex
import subprocess

import pytest

from ..docs.manual import example
from ..support.hosts import DockerHosts
from ..support.one_server import CLIENTS, follow_every_procedure, quoted, typed
from ..support.waiting import until
from .guide import BUILD_NEXT_RELEASE, SERVERS, SETTINGS, OnHosts

pytestmark = [pytest.mark.deep, pytest.mark.root, pytest.mark.timeout(900)]

FETCH_DASHBOARD = """
import http.client, os
web = http.client.HTTPConnection("localhost", 9009, timeout=60)
web.request("GET", "/api/leases", headers={"Authorization": "Bearer " + os.environ["LESSOR_ACCESS_TOKEN"]})
print("status", web.getresponse().status)
"""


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


def test_every_procedure_works_with_every_client(hosts: DockerHosts) -> None:
    try:
        follow_every_procedure(Compose(hosts))
    finally:
        print(hosts.type("h1", "docker compose logs --tail 50 || true"))  # pytest shows this if the test failed
