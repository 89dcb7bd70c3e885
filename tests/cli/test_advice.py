"""Follows advice that moves or initializes data to the letter. No lock gets two holders, and no token goes back."""

import re
from contextlib import ExitStack

import pytest

import lessor
from lessor.cli import exit_codes
from lessor.client.ops.status import query_status
from lessor.core import limits

from ..support.waiting import until
from .test_init import Deployment

pytestmark = [pytest.mark.slow, pytest.mark.own_node]


class Site(Deployment):
    """An initialized cluster, with a backup that is older than the lease `held`."""

    def __init__(self, root, run, stack):
        super().__init__(root, run, stack)
        self.backup = str(root / "nightly")
        self.join(1, 2, 3)
        self.succeed("init")
        self.succeed("backup", self.backup)
        with lessor.connect(self.endpoints) as client:
            self.held = client.acquire("held", ttl=3600, detached=True)
        self.check_guarantees()

    def succeed(self, *arguments):
        result = self.run(*arguments)
        assert result.code == exit_codes.OK, result.err

    def join(self, *nodes):
        for node in nodes:
            self.start(node, joins=True)

    def set_aside(self, *nodes, suffix="lost"):
        for node in nodes:
            self.nodes.pop(node).stop()
            (self.root / str(node)).rename(self.root / f"{node}.{suffix}")

    def restore(self, *nodes):
        members = ",".join(f"{node}={endpoint}" for node, endpoint in self.addresses.items())
        options = ("--cluster", members, "--into", str(self.root / "parts"), "--longest-lease", "1h")
        assert self._run("restore", self.backup, *options).code == exit_codes.OK
        self.set_aside(*nodes, suffix="old")
        for node in nodes:
            (self.root / "parts" / f"node{node}").rename(self.root / str(node))
        self.join(*nodes)

    def expect_advice(self, pattern):
        """Wait until both commands give this advice, and return the match."""
        until(lambda: re.search(pattern, self.run("status").out), f"status to say {pattern}")
        return until(lambda: re.search(pattern, self.run("doctor").out), f"doctor to say {pattern}")

    def check_guarantees(self):
        until(lambda: self.run("status").code == exit_codes.OK, "a healthy cluster")
        with lessor.connect(self.endpoints) as client, pytest.raises(lessor.AcquireTimeout):
            client.acquire("held", ttl=60, timeout=0)
        statuses = query_status(list(self.addresses.values()), 60).responses
        assert [status.identity for status in statuses] == [statuses[0].identity] * 3
        assert max(status.last_token for status in statuses) >= self.held.token


@pytest.fixture
def site(tmp_path, run, monkeypatch):
    monkeypatch.setattr(limits, "BOOTSTRAP_LISTEN_MS", 0)
    with ExitStack() as stack:
        yield Site(tmp_path, run, stack)


@pytest.mark.parametrize("restored", [(3,), (1, 2)], ids=["one member", "all but one"])
def test_after_a_partial_restore_the_minority_is_replaced(site, restored):
    site.restore(*restored)
    advice = site.expect_advice(r"Stop node (\d), move its data aside, start it with --join .*? run `lessor (.*?)`")
    assert "install its part" not in advice.string
    site.set_aside(int(advice[1]))
    site.join(int(advice[1]))
    site.succeed(*advice[2].split())
    site.check_guarantees()


def test_a_member_that_lost_its_data_is_replaced(site):
    site.set_aside(3)
    advice = "start it with --join on an empty directory, and run `lessor member replace 3`"
    until(lambda: advice in site.run("status").out, "status to miss the member")
    site.join(3)
    site.expect_advice("waiting for `lessor member replace 3`")
    site.succeed("member", "replace", "3")
    site.check_guarantees()


def test_tokens_that_are_too_low_are_raised_by_a_restore(site):
    init = ("init", "--tokens-above", "5000000")
    assert "restoring a fresh backup" in site.run(*init).err
    site.backup += ".fresh"
    site.succeed("backup", site.backup)
    site.restore(1, 2, 3)
    site.check_guarantees()
    site.succeed(*init)


def test_a_cluster_that_has_lost_every_disk_is_restored_instead_of_initialized(site):
    site.set_aside(1, 2, 3)
    site.join(1, 2, 3)
    site.expect_advice("lost its data, restore a backup")
    site.restore(1, 2, 3)
    site.check_guarantees()


def test_a_lost_majority_is_restored_from_the_survivor(site, run):
    site.set_aside(2, 3)
    site.join(2, 3)
    assert "member replace" not in site.expect_advice("admitting it needs a majority").string
    site.nodes[1].stop()
    site.backup += ".last"
    assert run("backup", site.backup, "--from-data", str(site.root / "1")).code == exit_codes.OK
    site.restore(1, 2, 3)
    site.check_guarantees()


def test_init_refuses_servers_with_the_same_id(tmp_path, run):
    with ExitStack() as stack:
        servers = []
        for name in "ab":
            servers.append(Deployment(tmp_path / name, run, stack))
            servers[-1].start(1, members=(1,), joins=True)
        endpoints = [server.addresses[1] for server in servers]
        until(lambda: len(query_status(endpoints, 60).responses) == 2, "both servers to respond")
        result = run("init", "--endpoints", ",".join(endpoints))
        assert (result.code, "call themselves node 1" in result.err) == (exit_codes.FAILED, True)
        assert not any(status.applied_upto for status in query_status(endpoints, 60).responses)
