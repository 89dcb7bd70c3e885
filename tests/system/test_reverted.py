"""A server that is reverted to a snapshot skips its forgotten tokens. Others repeat them until a restore (P5)."""

import shutil
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

import lessor
from lessor.client.ops.status import query_status
from lessor.core import limits
from lessor.fencing import StaleToken, TokenGate
from lessor.transport.ports import ReservedPorts

from ..cli.commands import run_main, serving
from ..support.nodes import lock_once, wait_ports_released
from ..support.tiers import mostly_deep
from ..support.waiting import until

pytestmark = pytest.mark.slow

AHEAD_OF_THE_CLOCK = 10**16
FROM_THE_CLOCK = range(limits.RESTORE_COUNTER_GAP, AHEAD_OF_THE_CLOCK)


class Service:
    """A single server or a cluster, with its data directories below `disks`."""

    def __init__(self, bases):
        self.addresses = {node: f"tcp://127.0.0.1:{base}" for node, base in enumerate(bases, 1)}
        self.endpoints = ",".join(self.addresses.values())
        self.members = ",".join(f"{node}={address}" for node, address in self.addresses.items())
        self.is_single = len(bases) == 1
        self._options = ("--port", str(bases[0])) if self.is_single else ("--cluster", self.members)

    @contextmanager
    def running(self):
        with ExitStack() as stack:
            for node in self.addresses:
                identity = () if self.is_single else ("--node-id", str(node))
                stack.enter_context(serving("serve", "--data", f"disks/{node}", "--join", *identity, *self._options))
            yield
        wait_ports_released(*self.addresses.values())

    def wait_until_all_have_joined(self):
        def have_joined():
            status = query_status(list(self.addresses.values()))
            return status.healthy and sum(bool(node.identity) for node in status.responses) == len(self.addresses)

        until(have_joined, "every node to join")


def succeed(capfd, *arguments):
    result = run_main(capfd, *arguments)
    assert result.code == 0, result.err


@pytest.mark.deep
@pytest.mark.parametrize(
    ("size", "tokens_above", "first_tokens"),
    mostly_deep(
        [
            pytest.param(1, 0, FROM_THE_CLOCK, id="a server, from the clock"),
            pytest.param(3, 0, FROM_THE_CLOCK, id="a cluster, from the clock"),
            pytest.param(1, AHEAD_OF_THE_CLOCK, range(AHEAD_OF_THE_CLOCK, 2**63), id="a server, ahead of the clock"),
        ]
    ),
)
def test_a_backup_and_a_restore_cure_a_revert(size, tokens_above, first_tokens, tmp_path, monkeypatch, capfd, request):
    monkeypatch.chdir(tmp_path)
    request.addfinalizer((ports := ReservedPorts(size)).close)
    service, gate, run = Service(ports.bases), TokenGate(), partial(succeed, capfd)
    with service.running():
        run("init", "--endpoints", service.endpoints, "--tokens-above", str(tokens_above))
        service.wait_until_all_have_joined()
        assert lock_once(service.endpoints) in first_tokens
    shutil.copytree("disks", "snapshot")
    with service.running():
        forgotten = [lock_once(service.endpoints) for _ in range(10)]
    gate.admit("job", max(forgotten))

    shutil.rmtree("disks")
    shutil.copytree("snapshot", "disks")
    with service.running():
        first = lock_once(service.endpoints)
    if service.is_single and not tokens_above:
        assert first > max(forgotten)
        forgotten.append(first)
    else:
        assert first in forgotten
        with pytest.raises(StaleToken):
            gate.admit("job", first)

    run("backup", "reverted.lessor", "--from-data", "disks/1")
    restore = "restore", "reverted.lessor", "--longest-lease", "1h"
    if service.is_single:
        run(*restore, "--data", "disks/1")
    else:
        run(*restore, "--cluster", service.members, "--into", "new")
        for node in service.addresses:
            run("restore", f"new/node{node}", "--data", f"disks/{node}")
    with service.running():
        with lessor.connect(service.endpoints) as client:
            assert not client.try_acquire("other"), "a forgotten lease may still be in use (P3)"
        run("break", "--path", "/", "--unblock", "--reason", "no holders", "--yes", "--endpoints", service.endpoints)
        token = lock_once(service.endpoints)
    assert token > max(forgotten)
    gate.admit("job", token)
