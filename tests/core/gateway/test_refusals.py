"""A leader counts every refusal under its reason, and remembers the keys that have reached a quota."""

from pathlib import Path

import pytest

from lessor.core.effects import ClientConnection
from lessor.core.gateway.refusals import Refusal, Refusals
from lessor.core.limits import QUOTA_MEMORY_MS, QUOTAS_REPORTED_MAX
from lessor.core.state.context import failed
from lessor.core.wire import results
from lessor.core.wire.commands import Ping
from lessor.core.wire.messages import Leadership
from lessor.core.wire.requests import Busy

from ..support.access import claim
from ..support.gateways import OWN_BALLOT, GatewayHarness, request

ANN = ClientConnection(b"1", "ann", restricted=True, requests_max=1)


@pytest.fixture
def leader() -> GatewayHarness:
    harness = GatewayHarness()
    harness.step(Leadership("leader", OWN_BALLOT, 2))
    return harness


def counted(leader: GatewayHarness) -> dict[str, int]:
    return {reason: count for reason, count in leader.gateway.refusals.counts.items() if count}


@pytest.mark.parametrize(
    ("result", "reason"),
    [
        (failed(results.NOT_ALLOWED, "needs_hold", name=("n", "x")), "not_allowed"),
        (failed(results.TOO_MANY, "claims_of_key", 2, name=("ann",)), "claims_quota"),
        (failed(results.TOO_MANY, "bytes_of_key", 1, 1, 1, name=("ann",)), "bytes_quota"),
        (failed(results.TOO_MANY, "claims_in_namespace", 2, name=("n",)), "namespace_limit"),
        (failed(results.TOO_MANY, "state_full", 2), "state_limit"),
        (results.Declined("step", 0, "", (results.Details("registers", (), (9,)),)), "state_limit"),
        (failed(results.SESSION_EXPIRED), "bad_session"),
        (failed(results.NO_SUCH_SEMAPHORE), "precondition"),
        (results.DeadlockDetected((), 0), "deadlock"),
        (results.Denied("bob", 1, 1), None),
    ],
)
def test_a_refusal_by_the_state_is_counted(leader: GatewayHarness, result: results.Result, reason: str | None) -> None:
    leader.send_requests(request(1, operation=claim("x")), connection=ANN)
    leader.apply([(leader.last_tag(), result)])
    assert counted(leader) == ({reason: 1} if reason else {})


def test_a_probe_for_the_leader_is_not_counted(leader: GatewayHarness) -> None:
    leader.send_requests(request(1, session=0, operation=Ping(())))
    leader.apply([(leader.last_tag(), failed(results.SESSION_EXPIRED))])
    assert not counted(leader)


def test_a_request_quota_is_named(leader: GatewayHarness) -> None:
    ((_, busy),) = leader.send_requests(*[request(n, operation=claim(f"x{n}")) for n in (1, 2)], connection=ANN)
    assert isinstance(busy, Busy)
    assert busy.requests_max == 1
    assert counted(leader) == {"requests_quota": 1}
    assert leader.gateway.refusals.list_reached_quotas(leader.now_ms) == (("ann", "requests"),)


def test_only_the_latest_reached_quotas_are_remembered() -> None:  # P10
    refusals = Refusals()
    for now_ms in range(100):
        refusals.add(Refusal.CLAIMS_QUOTA, f"key{now_ms}", now_ms)
    assert len(refusals.list_reached_quotas(100)) == QUOTAS_REPORTED_MAX
    assert refusals.list_reached_quotas(98 + QUOTA_MEMORY_MS) == (("key99", "claims"),)


def test_every_reason_is_documented() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/metrics.md").read_text()
    assert [reason for reason in Refusal if f"`{reason}`" not in page] == []
