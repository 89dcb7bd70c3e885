"""An operator who does what `serve` and `restore` say gets neither two holders (P3) nor an earlier token (P5)."""

import re
import socket
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.actors.service import run_service
from lessor.core.endpoints import LOOPBACK, parse
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.failures import StorageFailed
from lessor.transport.ports import AddressInUse

from ..support.nodes import lock_once, running_node, wait_ports_released
from ..support.sockets import free_endpoints
from ..support.tiers import mostly_deep

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def refusal(config):
    with pytest.raises(lessor.LessorError) as caught, Node(config) as node:
        node.start()
    return str(caught.value)


@pytest.mark.deep
@pytest.mark.parametrize("mishap", mostly_deep(["restored", "corrupt", "missing"]))
def test_one_broken_member_is_replaced(run, mishap):
    endpoints = free_endpoints(3)
    configs = {node: NodeConfig(node, endpoints, Path(str(node)), joins=True) for node in endpoints}
    everyone = "--endpoints", ",".join(endpoints.values())
    with ExitStack() as stack:
        nodes = {node: stack.enter_context(Node(config)).start() for node, config in configs.items()}
        assert run("init", *everyone).code == run("backup", "backup", *everyone).code == 0
        holder = stack.enter_context(lessor.connect(f"{endpoints[2]},{endpoints[3]}"))
        held = stack.enter_context(holder.lock("payroll", ttl=600))
        nodes[1].stop()
        wait_ports_released(endpoints[1])
        if mishap == "restored":
            restore = "restore", "backup", "--data", "1", "--longest-lease", "0"
            assert "lessor member replace 1" in run(*restore).err
            assert run(*restore, "--cluster", f"1={endpoints[1]}").code == 0
        elif mishap == "corrupt":
            Path("1/node.db").write_bytes(b"garbage" * 1000)
        else:
            Path("1/journal.db").unlink()
        advice = refusal(configs[1])
        assert refusal(configs[1]) == advice, "a supervisor's restart must not get past the refusal"
        assert "empty directory" in advice
        stack.enter_context(Node(replace(configs[1], data=Path("empty"), joins="--join" in advice))).start()
        assert run(*re.search("`lessor (member .*?)`", advice)[1].split(), *everyone).code == 0
        with lessor.connect(everyone[1]) as rival:
            assert not rival.try_acquire("payroll")
        assert lock_once(everyone[1]) > held.token
        assert held.held


@pytest.mark.deep
def test_the_files_from_before_a_restore_are_not_offered_as_the_state(run, endpoint):
    config = NodeConfig(1, {1: endpoint}, Path("data"))
    with running_node(config.data.absolute()) as node:
        assert run("backup", "backup", "--endpoints", node.endpoints).code == 0
    restore = "restore", "backup", "--data", "data", "--longest-lease"
    assert run(*restore, "0").code == 0
    assert "restored for nodes 1," in refusal(replace(config, endpoints={1: endpoint, 2: free_endpoints(1)[1]}))
    with running_node(config.data.absolute()) as node:
        token = lock_once(node.endpoints)
    for file in config.data.glob("*.db*"):
        file.unlink()
    advice = refusal(config)
    assert ("restore a backup" in advice, "move its files up" in advice) == (True, False)
    assert run(*restore, "1h").code == 0
    with running_node(config.data.absolute()) as node, lessor.connect(node.endpoints) as client:
        assert not client.try_acquire("job")
    assert run(*restore, "0").code == 0
    with running_node(config.data.absolute()) as node:
        assert lock_once(node.endpoints) > token


@pytest.mark.parametrize("owner", [Identity("shop", 1, (1,)), Identity("lessor", 1, (1, 2, 3)), None], ids=str)
def test_another_directory_does_not_become_another_cluster(endpoint, owner):
    config = NodeConfig(1, {1: endpoint}, Path("data"))
    if owner:
        DataDirectory(config.data, owner).close()
    else:
        Path("data/lock").mkdir(parents=True)
    advice = refusal(config)
    assert "another directory" in advice
    with (
        Node(replace(config, data=Path("empty"), joins="--join" in advice)).start(),
        lessor.connect(endpoint, request_timeout=1) as client,
        pytest.raises(lessor.Unavailable),
    ):
        client.try_acquire("payroll")


@pytest.mark.parametrize("is_http", [False, True])
def test_a_first_start_on_a_used_port_creates_no_cluster_and_removes_nothing(endpoint, is_http):
    config = NodeConfig(1, {1: endpoint}, Path("data"), counters_above=1000)

    def fail():
        with socket.create_server((LOOPBACK, 0 if is_http else parse(endpoint)[1])) as taken:
            address = taken.getsockname() if is_http else None
            with pytest.raises(AddressInUse), run_service(config, lambda *_: None, http_address=address):
                pass
        wait_ports_released(endpoint)
        return {path.name for path in config.data.iterdir()} - {"lock"}

    config.data.mkdir()
    Path("data/notes").touch()
    assert fail() == {"notes"}
    DataDirectory(config.data, Identity("lessor", 1, (1,))).close()
    assert fail() == {"notes", "node.db", "journal.db", "leases.db"}


def test_join_takes_effect_after_a_first_start_whose_store_failed(monkeypatch):
    def fail(*_):
        raise StorageFailed("the database is down")

    identity = Identity("lessor", 1, (1,))
    with monkeypatch.context() as patch:
        patch.setattr("lessor.storage.directory.Journal.create", fail)
        with pytest.raises(StorageFailed):
            DataDirectory("data", identity)
    for joins in (True, False):
        with DataDirectory("data", identity, joins=joins) as directory:
            assert directory.joined
