"""Nodes on separate hosts, whose names resolve to loopback addresses or whose addresses come and go."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from lessor.cli import exit_codes

from ..support.hosts import Hosts, missing
from ..support.waiting import until

pytestmark = [pytest.mark.deep, pytest.mark.root]


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    if reason := missing():
        pytest.skip(reason)
    with Hosts(tmp_path) as hosts:
        yield hosts


def serve(hosts: Hosts, cluster: str, options: str = "") -> "subprocess.Popen[str]":
    return hosts.start("h1", f"lessor serve --node-id 1 --cluster {cluster} --data data --insecure --no-join {options}")


def wait_for_log(hosts: Hosts, text: str) -> None:
    until(lambda: text in hosts.log("h1"), f"the log says {text!r}")


@pytest.mark.default_timeouts
def test_a_node_whose_name_is_loopback_needs_bind(hosts: Hosts) -> None:
    assert serve(hosts, "1=h1,2=h2,3=h3").wait(60) == exit_codes.FAILED
    assert "h1 resolves to 127.0.1.1 on this machine" in hosts.log("h1")
    assert "set --bind" in hosts.log("h1")
    serve(hosts, "1=h1,2=h2,3=h3", "--bind 10.77.0.1")
    wait_for_log(hosts, "(bound to 10.77.0.1:7411)")
    for command in ("status", "doctor"):
        assert "node 1 listens on 10.77.0.1:7411" in hosts.run("h4", f"lessor {command} --endpoints h1 || true")


def test_loopback_is_fine_until_a_peer_turns_out_to_be_elsewhere(hosts: Hosts) -> None:
    hosts.set_names("h1", h1="127.0.1.1", h3="")
    node = serve(hosts, "1=h1,2=10.77.0.1:7421,3=h3")
    wait_for_log(hosts, "(bound to 127.0.1.1:7411)")
    hosts.set_names("h1", h1="127.0.1.1")
    assert node.wait(60) == exit_codes.FAILED
    assert "a loopback address that node 3 cannot reach" in hosts.log("h1")


def test_a_node_exits_to_follow_its_name_to_a_new_address(hosts: Hosts) -> None:
    hosts.set_names("h1")
    node = serve(hosts, "1=h1")
    wait_for_log(hosts, "(bound to 10.77.0.1:7411)")
    hosts.run("h1", "ip address flush dev eth0; ip address add 10.77.0.50/24 dev eth0")
    wait_for_log(hosts, "10.77.0.1, which is no longer an address of h1")
    assert node.poll() is None, "a restart would not help yet"
    hosts.set_names("h1", h1="10.77.0.50")
    assert node.wait(60) == exit_codes.FAILED
    assert "h1 now resolves to 10.77.0.50, but the node listens on 10.77.0.1" in hosts.log("h1")
    serve(hosts, "1=h1")
    hosts.run("h4", "lessor lock x --endpoints 10.77.0.50 --request-timeout 60 -- true")
