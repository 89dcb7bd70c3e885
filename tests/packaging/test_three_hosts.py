"""Follows the production guide as typed: with keys, under systemd, on three hosts with Debian's /etc/hosts."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ..docs.manual import example
from ..support.hosts import SystemdHosts, missing_for_systemd
from ..support.waiting import until

pytestmark = [pytest.mark.system, pytest.mark.deep, pytest.mark.root, pytest.mark.timeout(600)]

SERVERS = ("h1", "h2", "h3")


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[SystemdHosts]:
    if reason := missing_for_systemd():
        pytest.skip(reason)
    with SystemdHosts(tmp_path) as hosts:
        yield hosts


def test_install_bootstrap_reboot_replace_and_restore(hosts: SystemdHosts) -> None:
    install, *steps = example("python3 -m venv /opt/lessor").siblings()
    environment = example("export LESSOR_KEY", "lessor init").text.splitlines()[0]
    replace = "".join(block.text for block in example("/var/lib/lessor.lost").section())
    back_up = example("lessor backup monday.lessor").text
    restore = example("lessor restore monday.lessor").text
    copy = example("/var/lib/lessor.old").text
    tokens = []

    def operate(script: str) -> str:
        return hosts.run("h4", f"{environment} LESSOR_REQUEST_TIMEOUT=60\n{script}")

    def lock() -> None:
        tokens.append(int(operate("lessor lock x -- printenv LESSOR_LOCK_TOKEN 2>/dev/null")))

    hosts.build_image(install.text)  # once for all hosts
    for host in SERVERS:
        hosts.boot(host)
    output = hosts.run("h4", "export LESSOR_REQUEST_TIMEOUT=60\n" + "".join(step.text for step in steps))
    assert "0 faults" in output or "all is well" in output
    assert "I hold the lock" in output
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
    assert "replaced node 2" in operate(replace)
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
