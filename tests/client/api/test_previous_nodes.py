"""This release's client and commands against real nodes of earlier releases, in clusters below the baseline."""

import importlib
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.app import main
from lessor.client.ops.status import query_status
from lessor.core import limits
from lessor.core.wire.traits import NEEDS_UPGRADE
from lessor.core.wire.versions import BASELINE
from lessor.testing.local_cluster import LocalCluster

from ...support.releases import LAST_RELEASE, import_release, install_release
from ...support.sockets import free_endpoints
from ...support.upgrades import wait_for_upgrade
from ...support.waiting import until

pytestmark = pytest.mark.slow

CURE = "start or upgrade every member"


class PreviousCluster:
    """Three founders, of which the third starts only on request."""

    def __init__(self, package, directory, stack):
        self._module = importlib.import_module(f"{package}.actors.node")
        self._members, self._directory, self._stack = free_endpoints(3), directory, stack
        self.endpoints = [self._members[1], self._members[2]]
        for node in (1, 2):
            self._start(node)
        wait_for_upgrade(self.endpoints, version=BASELINE - 1)  # which follows the election

    def complete(self):
        self._start(3)
        wait_for_upgrade(self._members.values(), version=BASELINE)

    def _start(self, node):
        config = self._module.NodeConfig(node, self._members, self._directory / str(node))
        self._stack.enter_context(self._module.Node(config)).start()


@pytest.fixture
def package(tmp_path_factory):
    return import_release(LAST_RELEASE, tmp_path_factory.mktemp("release"))


@pytest.fixture
def cluster(package, tmp_path):
    with ExitStack() as stack:
        yield PreviousCluster(package, tmp_path, stack)


def test_no_call_works_until_every_member_has_started(cluster, monkeypatch):
    monkeypatch.setattr(limits, "UPGRADE_WAIT_MS", 600_000)  # the third member may be slow to start

    def explain(call):
        with lessor.connect(cluster.endpoints, request_timeout=1) as client:
            with pytest.raises(lessor.Unavailable) as raised:
                call(client)
            return NEEDS_UPGRADE in str(raised.value) and raised.value

    calls = [
        lambda client: client.acquire("x", timeout=1),
        lambda client: client.describe("x"),
    ]
    with ThreadPoolExecutor(len(calls) + 1) as pool, lessor.connect(cluster.endpoints) as patient:
        waiting = pool.submit(patient.acquire, "x")
        errors = list(pool.map(lambda call: until(lambda: explain(call), "a node to respond in time"), calls))
        assert not errors[0].indefinite
        assert not waiting.done()
        assert [status.held for status in query_status(cluster.endpoints, 60).responses] == [0, 0]
        cluster.complete()
        assert waiting.result(60).token == 1


@pytest.mark.parametrize("release", ["0.4.0", "0.14.0"])
def test_a_node_below_the_baseline_causes_one_refusal(release, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(limits, "UPGRADE_WAIT_MS", 0)
    with LocalCluster(1) as cluster:
        cluster.start(env=install_release(release, tmp_path))
        with lessor.connect(cluster.endpoints) as client:
            for call in (client.acquire, client.describe):
                with pytest.raises(lessor.ClusterTooOld, match="upgrade all nodes"):
                    call("x")
        assert main(["ls", "--endpoints", cluster.endpoints]) != exit_codes.OK
        (message,) = capsys.readouterr().err.splitlines()
        assert NEEDS_UPGRADE in message
        for command in ("status", "doctor"):
            main([command, "--endpoints", cluster.endpoints])
            assert CURE in " ".join(capsys.readouterr().out.split())


def test_status_and_doctor_name_the_cause_and_the_cure(cluster, capsys):
    endpoints = "--endpoints", ",".join(cluster.endpoints)
    main(["status", *endpoints])
    assert f"state version {BASELINE - 1}, but clients need {BASELINE} or later; {CURE}" in capsys.readouterr().out
    assert main(["doctor", "--json", *endpoints]) != exit_codes.OK
    findings = {finding["check"]: finding for finding in json.loads(capsys.readouterr().out)["findings"]}
    assert (findings["releases"]["level"], CURE in findings["releases"]["remedy"]) == ("fault", True)
    assert not {"names", "work"} & findings.keys()
