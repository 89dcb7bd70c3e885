"""`lessor init`, and what happens to nodes that found a cluster by mistake. The nodes run in this process."""

import shutil
from contextlib import ExitStack

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.client.status import ask_status, change_member
from lessor.core import limits
from lessor.core.errors import ForeignDatabase
from lessor.core.wire.requests import Change, ChangeMember

from ..support.sockets import free_endpoints
from ..support.waiting import until

pytestmark = pytest.mark.system


class Site:
    """Three addresses, and the nodes at them."""

    def __init__(self, root, run, stack):
        self.root, self._run, self._stack = root, run, stack
        self.at = free_endpoints(3)
        self.all = ",".join(self.at.values())
        self.nodes = {}

    def start(self, node, members=(1, 2, 3), data=None, **options):
        config = NodeConfig(node, {each: self.at[each] for each in members}, data or self.root / str(node), **options)
        self.nodes[node] = self._stack.enter_context(Node(config))
        return self.nodes[node].start()

    def refusal(self, node, *arguments, **options):
        """Start a node that must stop, which may be before its start is complete, and return its error."""
        try:
            return str(self.start(node, *arguments, **options).wait(60)[1])
        except ForeignDatabase as error:
            return str(error)

    def lose(self, node):
        self.nodes.pop(node).stop()
        shutil.rmtree(self.root / str(node))

    def run(self, *words, timeout=60):
        return self._run(*words, "--endpoints", self.all, "--request-timeout", str(timeout))

    def token(self):
        with lessor.connect(self.all, request_timeout=60) as client, client.lock("x") as lease:
            return lease.token

    def grow(self):
        self.start(1, [1])
        for node in (2, 3):
            self.start(node, range(1, node + 1), joins=True)
            assert self.run("member", "add", str(node), self.at[node]).code == exit_codes.OK


@pytest.fixture
def site(tmp_path, run, monkeypatch):
    monkeypatch.setattr(limits, "FOUNDING_LISTEN_MS", 0)
    with ExitStack() as stack:
        yield Site(tmp_path, run, stack)


def test_waiting_nodes_become_a_cluster_once_and_a_lost_one_waits_to_be_replaced(site):
    for node in (1, 2):
        site.start(node, joins=True)
    early = site.run("init", timeout=0.5)
    assert early.code == exit_codes.FAILED
    assert "has not heard from node" in early.err
    assert "lessor init" in site.run("status").err
    site.start(3, joins=True)
    first = site.run("init", "--tokens-above", "5000", "--json").json
    assert (first["founded"], first["members"]) == (True, {str(node): at for node, at in site.at.items()})
    assert site.token() == 5001
    assert site.run("init", "--tokens-above", "5000", "--json").json == first | {"founded": False}
    higher = site.run("init", "--tokens-above", "9000")
    assert (higher.code, "nothing was changed" in higher.err) == (exit_codes.FAILED, True)

    site.lose(1)
    site.start(1, joins=True)
    again = site.run("init")
    assert again.code == exit_codes.OK
    assert "node 1 waits for `lessor member replace 1`" in again.err
    assert site.run("member", "replace", "1").code == exit_codes.OK
    assert site.token() == 5002


def test_nodes_with_different_options_are_refused(site):
    for node in (1, 2, 3):
        site.start(node, joins=True, strict=node == 3)
    refused = site.run("init")
    assert refused.code == exit_codes.FAILED
    assert "--strict-namespaces`: start all nodes with the same options" in refused.err


def test_the_founder_of_a_grown_cluster_does_not_found_another_after_losing_its_directory(site):
    site.grow()
    token = site.token()
    site.lose(1)
    assert "knows node 1 with another journal" in site.refusal(1, [1])
    for other in (2, 3):
        site.nodes[other].stop()
    assert "knows node 1 with another journal" in site.refusal(1, [1]), "at every later start, also alone"
    for other in (2, 3):
        site.start(other)
    assert site.token() > token


def test_another_cluster_with_a_wrong_address_does_not_stop_an_established_one(site, tmp_path):
    for node in (1, 2, 3):
        site.start(node)
    until(lambda: all(each.identity for each in ask_status(site.all.split(","), 60).answers), "all have met")
    elsewhere = free_endpoints(2)
    with ExitStack() as stack:
        for node in elsewhere:
            stack.enter_context(Node(NodeConfig(node, elsewhere, tmp_path / f"other{node}", joins=True)).start())
        assert site._run("init", "--endpoints", elsewhere[1], "--request-timeout", "60").code == exit_codes.OK
    with Node(NodeConfig(1, elsewhere | {2: site.at[2]}, tmp_path / "other1")).start():
        until(lambda: site.nodes[2].counters.counts["called_a_stranger"], "the other cluster has called")
    assert site.nodes[2].failure is None
    assert site.token()


def test_empty_nodes_give_way_to_the_one_that_a_restore_has_reached(site, tmp_path):
    with lessor.embedded() as old:
        assert site._run("backup", str(tmp_path / "b"), "--endpoints", old.endpoints).code == exit_codes.OK
    members = ",".join(f"{node}={at}" for node, at in site.at.items())
    restore = ("restore", str(tmp_path / "b"), "--cluster", members, "--into", str(tmp_path / "new"))
    assert site._run(*restore, "--longest-lease", "0").code == exit_codes.OK
    empty = [site.start(node) for node in (2, 3)]
    site.start(1, data=tmp_path / "new/node1")
    for node in empty:
        assert "with another journal" in str(node.wait(60)[1])
    site.start(2, data=tmp_path / "new/node2")
    assert site.token() > limits.NUMBERS_SKIPPED


@pytest.mark.parametrize("endpoint", ["127.0.0.1:7411", "tcp://:1", "tcp://127.0.0.1:65535", "tcp://a b:1", "\0"])
def test_no_endpoint_in_a_request_ends_a_node(site, endpoint):  # P11
    site.start(1, [1])
    assert site.token()
    for kind, node in ((Change.ADD, 2), (Change.UPDATE, 1)):
        assert "endpoint" in change_member(site.at[1], ChangeMember(1, kind, node, endpoint, 7, 0), 60).answer.refusal
    assert site.token()
