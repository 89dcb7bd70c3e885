"""Follows the manual's procedures for one server without Docker."""

import shlex
from pathlib import Path

import pytest

from ..support.hosts import Hosts, missing
from ..support.one_server import follow_every_procedure, quoted, typed
from ..support.waiting import until
from .guide import OnHosts

pytestmark = [pytest.mark.deep, pytest.mark.root, pytest.mark.timeout(900)]


class WithoutDocker(OnHosts):
    restore = "lessor restore monday.lessor --data"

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

    def put_back(self, steps: str) -> str:
        self._stop()
        output = self.type(steps.replace(" /var/lib/lessor", " h1.data"))
        self._start()
        return output

    def grow(self) -> None:
        member = typed("lessor serve --node-id 1", "--bind")
        self.type(quoted("lessor member update 1 tcp://h1:7411"))
        for node in (2, 3):
            members = member.replace("--node-id 1", f"--node-id {node}")
            self._start(f"h{node}", members if node == 3 else members.replace(",3=tcp://h3:7411", ""))
            self.type(typed("lessor member add 4 tcp://h4:7411").replace(" 4 tcp://h4", f" {node} tcp://h{node}"))
        self._stop()
        self._start("h1", member)

    def _start(self, host: str = "h1", command: str = "") -> None:
        command = (command or typed("lessor serve --data /var/lib/lessor", "--bind")).strip()
        script = f". ./exports; echo $$ >{host}.pid; exec {command.replace('/var/lib/lessor', f'{host}.data')}"
        server = self.hosts.start(host, f"sh -ec {shlex.quote(script)}")
        until(lambda: " listens at " in self.hosts.log(host) or server.poll() is not None, "the server starts")
        if host == "h1":
            self._server = server

    def _stop(self) -> None:
        self.type("kill $(cat h1.pid)")
        assert self._server.wait(120) == 0


def test_every_procedure_works_with_every_client(tmp_path: Path) -> None:
    if reason := missing():
        pytest.skip(reason)
    with Hosts(tmp_path) as machines:
        machines.type("h4", "export LESSOR_REQUEST_TIMEOUT=60")
        follow_every_procedure(WithoutDocker(machines))
