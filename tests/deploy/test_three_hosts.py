"""Follows the production guide as typed under systemd, on three hosts with Debian's /etc/hosts."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lessor.transport.ports import expand_wildcard

from ..docs.manual import example
from ..support.hosts import SystemdHosts, missing_for_systemd
from ..support.one_server import typed
from ..support.waiting import until

pytestmark = [pytest.mark.deep, pytest.mark.root, pytest.mark.timeout(600)]

SERVERS = ("h1", "h2", "h3")
DOWNLOAD_BACKEND = "/opt/lessor/bin/pip download --dest /srv/wheels setuptools"


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[SystemdHosts]:
    if reason := missing_for_systemd():
        pytest.skip(reason)
    with SystemdHosts(tmp_path) as hosts:
        yield hosts


def only_on(node: int, loop: str) -> str:
    assert "for n in 1 2 3;" in loop
    return loop.replace("for n in 1 2 3;", f"for n in {node};")


def test_install_bootstrap_reboot_replace_upgrade_and_restore(hosts: SystemdHosts) -> None:
    lines = example("deploy/systemd/install.sh").text.splitlines(keepends=True)
    downloads = [line for line in lines if "/opt/lessor" in line]
    install = "".join(line for line in lines if line not in downloads)
    install_loop = install[install.index("for n") : install.index("lessor init")]
    restart = example(">/etc/lessor/secret").text
    upgrade = example("systemctl stop lessor && /opt/lessor/bin/pip").text
    replace = typed("/var/lib/lessor.lost") + typed("lessor member replace 2") + typed("lessor member list")
    back_up = typed("lessor backup monday.lessor")
    restore = typed("lessor restore monday.lessor", "--into ./new")
    copy = example("/opt/lessor/bin/lessor restore").text
    tokens = []

    def operate(script: str) -> str:
        return hosts.type("h4", script)

    def lock() -> None:
        tokens.append(int(operate("lessor lock x -- printenv LESSOR_LOCK_TOKEN 2>/dev/null")))

    # The hosts cannot reach a package index, so these commands run once, for the files that all of them start with.
    hosts.build_image('ssh() { shift; sh -ec "$*"; }\n' + "".join(downloads) + DOWNLOAD_BACKEND)
    for host in SERVERS:
        hosts.boot(host)
    operate("export LESSOR_REQUEST_TIMEOUT=60\n" + install)
    lock()
    assert "accepts only clients with a key" in operate("LESSOR_SECRET= lessor ls || true")
    assert hosts.ssh("h1", "stat -c '%U %a' /etc/lessor/secret") == "lessor 600\n"
    journals = "".join(hosts.ssh(host, "journalctl --unit lessor") for host in SERVERS)
    assert "member replace" not in journals
    assert operate("printenv LESSOR_SECRET").strip() not in journals

    operate("lessor member can-stop 1")
    hosts.power_off("h1")
    lock()
    hosts.boot("h1")
    assert f"(bound to {expand_wildcard('*')}:7411)" in until(
        lambda: "following" in (log := hosts.ssh("h1", "journalctl --unit lessor --boot")) and log, "node 1 is back"
    )

    operate("lessor member can-stop 2")
    assert "replaced node 2" in operate(replace)
    operate("lessor member can-stop 3")
    hosts.ssh("h3", "systemctl kill --signal KILL lessor")
    lock()
    operate("lessor member can-stop 1")  # so systemd has restarted node 3

    hosts.power_off("h3")
    hosts.erase("h3")
    hosts.boot("h3")
    assert "replaced node 3" in operate(only_on(3, install_loop) + "lessor member replace 3")

    # An operator with a key has no LESSOR_SECRET, which must not erase the node's.
    before = hosts.ssh("h2", "cat /etc/lessor/secret")
    operate(
        f"(export LESSOR_KEY=$(lessor keys issue admin --right operate --all) LESSOR_SECRET=\n{only_on(2, restart)})"
    )
    assert hosts.ssh("h2", "cat /etc/lessor/secret") == before

    # One node shows that a loop works.
    operate("export LESSOR_SECRET=$LESSOR_SECRET,$(openssl rand -hex 32)\n" + only_on(2, restart))
    operate("LESSOR_SECRET=${LESSOR_SECRET#*,},${LESSOR_SECRET%,*} lessor ping --endpoints tcp://h2:7411")
    output = operate("export PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels\n" + only_on(1, upgrade))
    assert "Successfully installed lessor" in output
    assert "0 faults" in output or "all is well" in output

    operate(back_up)
    operate("for host in h1 h2 h3; do ssh $host systemctl stop lessor; done")
    operate(restore.replace("--longest-lease 5m", "--longest-lease 1s") + "ssh h3 rm -r /var/lib/lessor")
    for right, wrong, error in (("new/", "old/", "not a lessor backup"), ("|", "| head -c 9000 |", "is truncated")):
        assert error in operate(f"({only_on(1, copy).replace(right, wrong)}) 2>&1 || true")
    assert operate(copy).count("installed a part") == 3
    operate("for host in h1 h2 h3; do ssh $host systemctl start lessor; done")
    lock()
    assert tokens == sorted(set(tokens))
