"""Clients and the CLI reach a cluster with keys only through HAProxy, configured as in the manual."""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

import lessor
from lessor.actors.monitoring.monitor import Monitor
from lessor.client.ops.status import query_status
from lessor.core.effects import Role
from lessor.core.endpoints import parse
from lessor.transport import sockets
from lessor.transport.ports import listen
from tests.support.http_client import get
from tests.support.keyed import keyed
from tests.support.sockets import HOST, free_port
from tests.support.waiting import until

HAPROXY = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")
MANUAL = Path(__file__).parents[2] / "docs/operations/load-balancers.md"

pytestmark = [pytest.mark.deep, pytest.mark.skipif(not HAPROXY, reason="needs haproxy")]


@pytest.fixture(params=["/leaderz", "/livez"])
def balanced(request, tmp_path, monkeypatch):
    with ExitStack() as stack:
        cluster = stack.enter_context(keyed(tmp_path, 3))
        cluster.wait_for_upgrade()
        port, urls = free_port(), {}
        config = re.search(r"```text\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1].replace("/leaderz", request.param)
        for role in (Role.GATEWAY, Role.FEED):
            config = config.replace(f"bind :{7411 + role}", f"bind {HOST}:{port + role}")
        for number, node in cluster.nodes.items():
            monitor, listener = Monitor(node), listen(HOST, 0, "")
            monitor.poll()
            urls[number] = stack.enter_context(monitor.serve(listener)).url.rstrip("/")
            for role in (Role.GATEWAY, Role.FEED):
                server = f"{HOST}:{parse(cluster.endpoints[number])[1] + role} check port {listener.getsockname()[1]}"
                config = config.replace(f"h{number}:{7411 + role} check port 7416", server)
        (tmp_path / "haproxy.cfg").write_text(config)
        haproxy = stack.enter_context(subprocess.Popen([HAPROXY, "-db", "-n", "80", "-f", tmp_path / "haproxy.cfg"]))
        stack.callback(haproxy.kill)
        address, nowhere, key = f"tcp://{HOST}:{port}", f"tcp://{HOST}:{free_port()}", cluster.key("alice")
        connect = sockets.connect_monitored_dealer

        def connect_from_outside(context, endpoint, *, between_nodes=False):
            is_reachable = between_nodes or endpoint == address
            return connect(context, endpoint if is_reachable else nowhere, between_nodes=between_nodes)

        def settle():
            until(lambda: sorted(get(f"{url}/leaderz")[0] for url in urls.values()) == [200, 503, 503], "one leader")
            until(is_routed, "HAProxy to finish its checks")

        def is_routed():
            status = query_status([address], key=key)
            return status.shows_only_leader if request.param == "/leaderz" else len(status.responses) == 3

        def cli(*arguments, check=True):
            settle()
            command = [sys.executable, "-m", "lessor", *arguments, "--json"]
            environment = os.environ | {"LESSOR_ENDPOINTS": address, "LESSOR_KEY": str(key)}
            return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=check).stdout)

        monkeypatch.setattr(sockets, "connect_monitored_dealer", connect_from_outside)
        settle()
        yield SimpleNamespace(
            cli=cli,
            cluster=cluster,
            check=request.param,
            connect=lambda: stack.enter_context(lessor.connect(address, key=key)),
        )


def test_leases_and_watches_survive_changes_of_leader(balanced):
    clients = [balanced.connect() for _ in range(3)]
    leases = [client.acquire(f"job-{number}", ttl=120) for number, client in enumerate(clients)]
    with clients[0].watch("watched", since=clients[0].revision()) as watch:

        def check_service():
            for lease in leases:
                lease.renew()
                assert lease.held
            clients[1].acquire("watched", ttl=120).release()
            assert [watch.next(timeout=60).kind for _ in range(2)] == ["granted", "released"]

        leader = balanced.cli("leader", "transfer")["leader"]
        check_service()
        balanced.cluster.stop(leader)
        check_service()


def test_commands_find_the_node_that_they_need(balanced, tmp_path):
    nodes = balanced.cli("status")["nodes"]
    leader = nodes[0]["leader"]
    assert [node["id"] for node in nodes] == ([leader] if balanced.check == "/leaderz" else [1, 2, 3])
    report = balanced.cli("doctor", check=False)
    assert sorted(node["id"] for node in report["nodes"]) == [1, 2, 3]
    checks = ("endpoints", "identity", "feed")
    assert {finding["level"] for finding in report["findings"] if finding["check"] in checks} == {"good"}
    successor = leader % 3 + 1
    assert balanced.cli("leader", "transfer", "--to", str(successor))["leader"] == successor
    balanced.cli("backup", str(tmp_path / "backup"))
    assert (tmp_path / "backup").stat().st_size
    assert str(leader) not in balanced.cli("member", "remove", str(leader))["members"]
