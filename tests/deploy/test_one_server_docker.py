"""Follows the manual's procedures for one server that `docker run` starts."""

import pytest

from ..support.hosts import DockerHosts
from ..support.one_server import follow_every_procedure, quoted, typed
from .guide import BUILD_NEXT_RELEASE, SETTINGS, OnHosts

pytestmark = [pytest.mark.deep, pytest.mark.root, pytest.mark.timeout(900)]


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


def test_every_procedure_works_with_every_client(hosts: DockerHosts) -> None:
    follow_every_procedure(Docker(hosts))
