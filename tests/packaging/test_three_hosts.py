"""Follows the deployment guide as typed: with keys, under systemd, on three hosts with Debian's /etc/hosts."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ..docs.manual import example, inline_command
from ..support.hosts import SystemdHosts, missing_for_systemd
from ..support.waiting import until

pytestmark = [pytest.mark.system, pytest.mark.deep, pytest.mark.timeout(600)]

SERVERS = ("h1", "h2", "h3")
KEY = "export LESSOR_KEY=keys/operator.key\n"


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[SystemdHosts]:
    if reason := missing_for_systemd():
        pytest.skip(reason)
    with SystemdHosts(tmp_path) as hosts:
        yield hosts


def test_install_bootstrap_reboot_replace_and_restore(hosts: SystemdHosts) -> None:
    install = example("python3 -m venv /opt/lessor").text
    start = example("systemctl enable --now lessor").text
    bootstrap = example("lessor init --config /etc/lessor.toml").text
    make_keys = inline_command("lessor keys new service node-1")
    install_keys = example("install -d", "/etc/lessor/keys").text
    replace = example("systemctl stop lessor", "member replace").text
    back_up = example("lessor backup monday.lessor").text
    restore = example("lessor restore monday.lessor").text
    copy = example("/var/lib/lessor.old").text
    tokens = []

    def operate(script: str) -> str:
        return hosts.run("h4", f"{KEY}export LESSOR_ENDPOINTS=h1,h2,h3 LESSOR_REQUEST_TIMEOUT=60\n{script}")

    def lock() -> None:
        tokens.append(int(operate("lessor lock x -- printenv LESSOR_LOCK_TOKEN 2>/dev/null")))

    hosts.build_image(install)  # once for all hosts
    operate(make_keys)
    for node, host in enumerate(SERVERS, start=1):
        hosts.boot(host)
        hosts.ssh(host, f"mkdir keys; sed -i 's/^node-id = 1/node-id = {node}/' /etc/lessor.toml")
        operate(f"scp -p keys/service.key keys/node-{node}.key keys/*.pub {host}:/srv/clone/keys/")
        hosts.ssh(host, install_keys + start)
        operate(f"scp -p keys/operator.key {host}:/srv/clone/keys/")
    assert "0 faults" in hosts.ssh("h1", KEY + bootstrap).replace("all is well", "0 faults")
    lock()
    assert "accepts only clients with a key" in operate("LESSOR_KEY= lessor ls || true")
    assert "member replace" not in "".join(hosts.ssh(host, "journalctl --unit lessor") for host in SERVERS)

    operate("lessor member can-stop 1")
    hosts.power_off("h1")
    lock()
    hosts.boot("h1")
    assert "(bound to 0.0.0.0:7411)" in until(
        lambda: "following" in (log := hosts.ssh("h1", "journalctl --unit lessor --boot")) and log, "node 1 is back"
    )

    operate("lessor member can-stop 2")
    assert "replaced node 2" in hosts.ssh("h2", KEY + replace)
    operate("lessor member can-stop 3")
    hosts.ssh("h3", "systemctl kill --signal KILL lessor")
    lock()
    operate("lessor member can-stop 1")  # so systemd has restarted node 3

    operate(back_up)
    operate("for host in h1 h2 h3; do ssh $host systemctl stop lessor; done")
    operate(restore.replace("--longest-lease 5m", "--longest-lease 1s") + copy)
    operate("for host in h1 h2 h3; do ssh $host systemctl start lessor; done")
    lock()
    assert tokens == sorted(set(tokens))
