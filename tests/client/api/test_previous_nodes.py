"""This release's client and commands against real nodes of 0.14.0, which can stay below the baseline."""

import importlib
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.cli.app import main
from lessor.client.ops.status import query_status
from lessor.client.sync.inspector import Inspector
from lessor.core.wire.versions import BASELINE

from ...support.releases import LAST_RELEASE, import_release
from ...support.sockets import free_endpoints
from ...support.upgrades import wait_for_upgrade
from ...support.waiting import until
from .test_pools import use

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
        until(lambda: query_status(self.endpoints, 60).leader, "a leader")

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


def test_no_call_works_until_every_member_has_started(cluster):
    def explain(call):
        with lessor.connect(cluster.endpoints, request_timeout=1) as client:
            with pytest.raises(lessor.Unavailable) as raised:
                call(client)
            return CURE in str(raised.value) and raised.value

    calls = [
        lambda client: client.acquire("x", timeout=1),
        lambda client: client.describe("x"),  # these nodes respond
        lambda client: client.sessions(),  # they reject it
        lambda client: Inspector(client).tombstones("default", ()),  # they say that they are busy
    ]
    with ThreadPoolExecutor(len(calls) + 1) as pool, lessor.connect(cluster.endpoints) as patient:
        waiting = pool.submit(patient.acquire, "x")
        errors = list(pool.map(lambda call: until(lambda: explain(call), "a node to respond in time"), calls))
        assert not errors[0].indefinite
        assert not waiting.done()
        assert [status.held for status in query_status(cluster.endpoints, 60).responses] == [0, 0]
        cluster.complete()
        assert waiting.result(60).token == 1


def test_status_and_doctor_name_the_cause_and_the_cure(cluster, capsys):
    endpoints = "--endpoints", ",".join(cluster.endpoints)
    main(["status", *endpoints])
    assert f"state version 1, but clients need {BASELINE} or later; {CURE}" in capsys.readouterr().out
    assert main(["doctor", "--json", *endpoints]) != exit_codes.OK
    findings = {finding["check"]: finding for finding in json.loads(capsys.readouterr().out)["findings"]}
    assert (findings["releases"]["level"], CURE in findings["releases"]["remedy"]) == ("fault", True)
    assert not {"names", "work"} & findings.keys()


def test_the_client_recovers_whenever_the_nodes_forget_its_announcement(cluster, package, monkeypatch):
    def forget():
        for table in tables:
            table._entries = type(table._entries)()

    def remember(self, *arguments):
        tables.add(self)
        put(self, *arguments)

    announcements, tables = importlib.import_module(f"{package}.core.gateway.clients").ClientVersions, set()
    put = announcements.put
    monkeypatch.setattr(announcements, "put", remember)
    cluster.complete()
    with (
        ThreadPoolExecutor() as pool,
        lessor.connect(cluster.endpoints) as client,
        lessor.connect(cluster.endpoints) as other,
    ):
        held = other.acquire("gpu", ttl=600)
        waiting = pool.submit(use, client.lock_any([("gpu", "1"), ("gpu", "2")], ttl=600))
        until(lambda: waiting.done() or client.waiting(), "it is queued")
        forget()
        held.release()
        assert waiting.result(60) in ([("gpu", "1")], [("gpu", "2")])

        forget()
        with client.rate_limit("api", 5, per="1h") as permit:
            assert permit.remaining == 4

        lease = client.acquire("x", ttl=600)
        forget()
        other.break_lease(lease.token, "expired")
        until(lambda: lease.loss, "the holder to learn of the break")
        assert lease.loss is lessor.Loss.BROKEN
