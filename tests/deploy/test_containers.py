"""Follows the production guide as typed with containers, on three hosts that each have a Docker engine."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from ..docs.manual import example
from ..support.hosts import TIMEOUT_S, DockerHosts
from ..support.one_server import typed
from ..support.project import ROOT
from ..support.waiting import until
from .guide import SERVERS, SETTINGS, START, THREE_SERVERS, erase

pytestmark = [pytest.mark.deep, pytest.mark.root, pytest.mark.timeout(900)]


def token(hosts: DockerHosts, variables: str = "") -> int:
    return int(hosts.type("h4", f"{variables} lessor lock x --timeout 60 -- printenv LESSOR_LOCK_TOKEN 2>/dev/null"))


@contextmanager
def under_load(hosts: DockerHosts, variables: str = "") -> Iterator[None]:
    """Run an application with the operator's current variables, and check that it loses no lease."""
    stop = hosts.directory / "stop"
    stop.unlink(missing_ok=True)
    program = f"{variables} PYTHONPATH={ROOT} exec python -m tests.deploy.steady_load stop"
    load = hosts.start("h4", f"sh -ec '. ./exports; {program}'")
    try:
        until(lambda: "running" in hosts.log("h4") or load.poll() is not None, "the load runs", timeout=TIMEOUT_S)
        yield
    finally:
        stop.touch()
    assert load.wait(TIMEOUT_S) == 0, hosts.log("h4")
    print(hosts.log("h4"))


def test_one_server_grows_to_three_and_rotates_its_secret_under_load(hosts: DockerHosts) -> None:
    restart = example("lessor member can-stop $n", "docker compose up").text
    issue = example("lessor keys issue shop", ">shop.key").text
    application = "LESSOR_SECRET= LESSOR_KEY=$(cat shop.key)"

    def restart_with(secret: str) -> None:
        output = hosts.type("h4", f"export LESSOR_SECRET={secret}\n{restart}")
        for host in SERVERS:
            assert hosts.run(host, "docker exec lessor printenv LESSOR_SECRET") == f"{secret}\n", output

    hosts.type("h1", "export LESSOR_SECRET=$(openssl rand -hex 32)")
    hosts.type("h1", typed("docker run --detach --name lessor") + typed("docker exec lessor lessor init"))
    assert "I hold the lock" in hosts.type("h4", typed("LESSOR_ENDPOINTS=lessor://h1/shop", "lessor lock hello"))
    assert "I hold the lock" in hosts.type("h4", issue)
    assert "accepts only clients with a key" in hosts.type("h4", "LESSOR_SECRET= lessor ls || true")
    first = token(hosts)
    old, new = hosts.type("h4", "printenv LESSOR_SECRET; openssl rand -hex 32").split()

    # This application knows only h1, and the last restart shows that it has found the other nodes.
    with under_load(hosts, application):
        hosts.type("h4", SETTINGS + example("docker --host ssh://h1 rm lessor").text)
        restart_with(f"{old},{new}")

    hosts.type("h4", f"export LESSOR_SECRET={new},{old}\n{issue}")
    with under_load(hosts, application):
        restart_with(f"{new},{old}")
        restart_with(new)
    assert token(hosts) > first
    assert "different secret" in hosts.type("h4", f"LESSOR_SECRET={old} lessor ls || true")


def test_three_servers_survive_a_lost_host_and_a_restore(hosts: DockerHosts) -> None:
    hosts.type("h4", THREE_SERVERS)
    tokens = [token(hosts)]
    assert "set it to the secret" in hosts.type("h4", "LESSOR_SECRET= NODE=1 docker compose config || true")
    assert "accepts only clients with a key" in hosts.type("h4", "LESSOR_SECRET= lessor ls || true")

    hosts.type("h4", "lessor member can-stop 2")
    erase(hosts, "h2")
    assert "replaced node 2" in hosts.type("h4", START.replace("1 2 3", "2") + "lessor member replace 2")
    tokens.append(token(hosts))

    hosts.type("h4", typed("lessor backup monday.lessor"))
    hosts.type("h4", example("lessor keys issue shop", ">shop.key").text)
    for host in SERVERS:
        hosts.run(host, "docker stop lessor")
    erase(hosts, "h3")
    restore = typed("lessor restore monday.lessor", "--into ./new").replace("--longest-lease 5m", "--longest-lease 1s")
    install = example("tar -cf - new/node$n", "docker compose run").text
    assert hosts.type("h4", restore + install + START).count("installed a part") == 3
    tokens.append(token(hosts))
    assert "rejected the key of 'shop'" in hosts.type("h4", "LESSOR_KEY=shop.key lessor ls || true")
    hosts.type("h4", typed("lessor keys allow shop --public shop.key"))
    tokens.append(token(hosts, "LESSOR_KEY=$(cat shop.key)"))
    assert tokens == sorted(set(tokens))
