"""A bug that raises while an entry is applied stops the nodes with an explanation, and there are two ways out."""

import importlib
import re
from contextlib import ExitStack, suppress

import pytest

import lessor
from lessor.actors import node as current
from lessor.cli import exit_codes
from lessor.cli.commands.serve_exit import choose_exit_code
from lessor.core.paxos.entry_failure import EntryFailed
from lessor.core.state.commands.access import AccessControl
from lessor.core.wire import versions

from ..support.releases import import_release
from ..support.sockets import free_endpoints
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until


def start_nodes(stack, endpoints, root, release=current):
    configs = [release.NodeConfig(node, endpoints, root / f"node{node}") for node in endpoints]
    return [stack.enter_context(release.Node(config)).start() for config in configs]


def connect(endpoints):
    return lessor.connect(list(endpoints.values()))


def stop_cluster(endpoints, root, request, package="lessor", version=versions.LATEST):
    """Write a register, and send a request that stops the nodes. Return the last token and the first failure."""
    api, release = importlib.import_module(package), importlib.import_module(f"{package}.actors.node")
    addresses = list(endpoints.values())
    with ExitStack() as stack:
        start_nodes(stack, endpoints, root, release)
        wait_for_upgrade(addresses, version=version)
        with api.connect(addresses, request_timeout=60) as client, client.lock("config") as lease:
            lease.write(b"precious")
    with ExitStack() as stack:  # the clean stop has put the register beyond the recent writes that a backup may lack
        nodes = start_nodes(stack, endpoints, root, release)

        def send():
            with suppress(api.Unavailable), api.connect(addresses, request_timeout=1) as client:
                request(client)
            return next((node.failure[1] for node in nodes if node.failure), None)

        return lease.token, until(send, "a node to fail")


def lift_quota(client):
    client.allow_key("biling", requests=0)


def check_cluster(endpoints, root, last_token):
    with ExitStack() as stack:
        start_nodes(stack, endpoints, root)
        with connect(endpoints) as client:
            assert client.read_register("config").data == b"precious"
            assert client.acquire("other", timeout=60).token > last_token
            assert not client.keys()


def allow_and_fail(self, operation):
    self._table.drop(("default", ("config",)))  # a half-applied entry must reach neither the disk nor a backup
    raise KeyError("planted\nbug")


@pytest.mark.deep
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.deep)])
def test_a_backup_from_the_data_of_a_failed_node_ends_before_the_entry(size, run, tmp_path, monkeypatch):
    monkeypatch.setattr(AccessControl, "allow", allow_and_fail)
    endpoints = free_endpoints(size)
    token, error = stop_cluster(endpoints, tmp_path, lift_quota)
    slot = int(re.match(r"the Allow command in slot (\d+) raised KeyError.*--from-data.*restore`$", str(error))[1])
    assert choose_exit_code(error, started=True) == exit_codes.NODE_FAILED

    with ExitStack() as stack:  # it is never skipped
        try:
            nodes = start_nodes(stack, endpoints, tmp_path)
            error = until(lambda: next((node.failure for node in nodes if node.failure), None), "a failure")[1]
        except EntryFailed as failure:  # the learner reached the entry before its node had started
            error = failure
        assert error.slot == slot

    backups = {}
    for node in endpoints:
        file = str(tmp_path / f"{node}.lessor")
        result = run("backup", file, "--from-data", str(tmp_path / f"node{node}"), "--json")
        backups[result.json["slot"]] = file
    assert max(backups) < slot
    assert size > 1 or f"ends at slot {slot - 1}, because the Allow command" in result.err
    members = ",".join(f"{node}={endpoint}" for node, endpoint in endpoints.items())
    into = ("--into", str(tmp_path / "new"), "--longest-lease", "0")
    assert run("restore", backups[max(backups)], "--cluster", members, *into).code == exit_codes.OK
    check_cluster(endpoints, tmp_path / "new", token)


@pytest.mark.deep
def test_a_cluster_that_0_6_0_has_stopped_starts_after_an_upgrade(tmp_path):
    old = import_release("0.6.0", tmp_path / "release")
    endpoints = free_endpoints(3)
    token, error = stop_cluster(endpoints, tmp_path, lift_quota, old, version=7)
    assert isinstance(error, KeyError)
    check_cluster(endpoints, tmp_path, token)


def test_a_query_that_raises_stops_no_node(tmp_path, monkeypatch, caplog):
    endpoints = free_endpoints(1)
    monkeypatch.setattr(AccessControl, "page", lambda *_: 1 / 0)
    with ExitStack() as stack:
        (node,) = start_nodes(stack, endpoints, tmp_path)
        with lessor.connect(list(endpoints.values()), request_timeout=60) as client:
            with pytest.raises(lessor.LessorError, match="the ListKeys query failed") as caught:
                client.keys()
            assert type(caught.value) is lessor.LessorError, "it is neither an outage nor a reason to retry"
            assert client.acquire("other", timeout=60).held
        until(lambda: "ZeroDivisionError" in caplog.text, "the node logs the traceback")
        assert node.failure is None
