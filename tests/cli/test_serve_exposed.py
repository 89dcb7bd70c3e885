"""A node that listens beyond loopback lets nobody in by default, and grants nothing on an empty directory (P3).

Each rule is checked for a single server, a member of a cluster and an embedded node. All clients use loopback.
"""

import os
from contextlib import contextmanager

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.ops.status import query_status
from lessor.core.diagnostics.conditions import ConditionKind, find_condition
from lessor.core.endpoints import parse

from ..support.nodes import lock_once, wait_ports_released
from ..support.sockets import free_endpoints
from ..support.tiers import mostly_deep
from .commands import run_process, serving

pytestmark = pytest.mark.slow

SECRET = "5e" * 32


class Server:
    """`lessor serve --data DIR`."""

    def __init__(self, data, endpoint):
        self.data, self.endpoint = data, endpoint

    def list_identity(self):
        return ["--port", str(parse(self.endpoint)[1])]

    def _list_arguments(self, bind, **switches):
        flags = [f"--{name}" if is_on else f"--no-{name}" for name, is_on in switches.items()]
        return ["serve", "--data", str(self.data), "--bind", bind, *self.list_identity(), *flags]

    def start(self, bind, **switches):
        return serving(*self._list_arguments(bind, **switches))

    def read_refusal(self, bind, **switches):
        result = run_process(*self._list_arguments(bind, **switches))
        assert result.code == exit_codes.USAGE, result.err
        return result.err

    @contextmanager
    def running(self, bind="*", **switches):
        with self.start(bind, **switches):
            yield
        wait_ports_released(self.endpoint)

    def is_waiting(self):
        return bool(find_condition(query_status([self.endpoint]).conditions, ConditionKind.WAITING_FOR_INIT))


class Member(Server):
    def list_identity(self):
        return ["--node-id", "1", "--cluster", f"1={self.endpoint}"]


class Embedded(Server):
    def start(self, bind, **switches):
        return lessor.embedded(self.data, node_id=1, cluster={1: self.endpoint}, bind=bind, **switches)

    def read_refusal(self, bind, **switches):
        with pytest.raises(lessor.BadRequest) as caught, self.start(bind, **switches):
            pass
        return str(caught.value)


@pytest.fixture(params=[Server, Member, Embedded])
def node(request, tmp_path):
    return request.param(tmp_path / "data", free_endpoints(1)[1])


@pytest.fixture
def _secret(monkeypatch):
    monkeypatch.setenv("LESSOR_SECRET", SECRET)


@pytest.mark.parametrize("bind", mostly_deep(["*", "0.0.0.0"]))
def test_without_a_secret_it_refuses_to_start_and_creates_no_cluster(node, bind):
    refusal = node.read_refusal(bind)
    assert "export LESSOR_SECRET=$(openssl rand -hex 32)" in refusal
    assert "LESSOR_INSECURE=true" in refusal
    assert ("insecure=True" if isinstance(node, Embedded) else "--insecure") in refusal
    assert not list(node.data.glob("*.db"))


@pytest.mark.parametrize("lost", mostly_deep([None, "", " "]), ids=["unset", "empty", "blank"])
def test_a_node_that_has_lost_its_secret_does_not_serve_its_data(node, lost, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("LESSOR_SECRET", SECRET)
        with node.running(join=False):
            lock_once(node.endpoint)
    if lost is not None:
        monkeypatch.setenv("LESSOR_SECRET", lost)
    assert "LESSOR_SECRET" in node.read_refusal("*")


@pytest.mark.parametrize("by_variable", mostly_deep([False, True]))
def test_the_override_lets_it_serve_anyone(node, by_variable, monkeypatch):
    if by_variable:
        monkeypatch.setenv("LESSOR_INSECURE", "true")
    with node.running(join=False, **({} if by_variable else {"insecure": True})):
        assert lock_once(node.endpoint)


@pytest.mark.parametrize(
    ("value", "switches"), mostly_deep([("false", {}), ("", {}), ("ture", {}), ("true", {"insecure": False})])
)
def test_nothing_else_counts_as_the_override(node, value, switches, monkeypatch):
    monkeypatch.setenv("LESSOR_INSECURE", value)
    assert "LESSOR_INSECURE" in node.read_refusal("*", **switches)


@pytest.mark.deep
@pytest.mark.usefixtures("_secret")
def test_an_empty_node_waits_for_init_and_one_with_data_does_not(node):
    for _ in range(2):  # also after a restart
        with node.running():
            assert node.is_waiting()
    with node.running():
        assert run_process("init", "--endpoints", node.endpoint).code == exit_codes.OK
        token = lock_once(node.endpoint)
    with node.running():
        assert lock_once(node.endpoint) > token


@pytest.mark.usefixtures("_secret")
@pytest.mark.parametrize(
    ("bind", "switches"), mostly_deep([("*", {"join": False}), ("127.0.0.1", {}), ("localhost", {})])
)
def test_data_that_was_created_without_init_needs_none(node, bind, switches):
    with node.running(bind, **switches):
        token = lock_once(node.endpoint)
    with node.running():
        assert lock_once(node.endpoint) > token


def test_the_monitoring_port_does_not_count(tmp_path):
    with lessor.embedded(tmp_path, http_port=0, http_host="*") as node:
        assert lock_once(node.endpoints)


@pytest.mark.deep
def test_generated_keys_protect_an_embedded_node_which_still_waits_for_init():
    endpoint = free_endpoints(1)[1]
    with lessor.embedded(node_id=1, cluster={1: endpoint}, bind="*", secure=True) as node:
        with pytest.raises(lessor.NodeNotReady, match="lessor init"):
            node.wait_ready(timeout=0.5)
        done = run_process("init", "--endpoints", endpoint, env=os.environ | {"LESSOR_KEY": node.key})
        assert done.code == exit_codes.OK, done.err
        node.wait_ready(timeout=60)
