"""An overloaded leader refuses the right requests."""

from dataclasses import replace

import pytest

from lessor.core import limits
from lessor.core.gateway import ClientMessage
from lessor.core.wire.commands import Ping, Withdraw
from lessor.core.wire.messages import Leadership
from lessor.core.wire.requests import Announce, Busy

from ..support.gateways import ALICE, BOB, OWN_BALLOT, GatewayHarness, claim, request, status


def ask(leader, number, name="job", connection=ALICE):
    return [
        message for _, message in leader.send_requests(request(number, operation=claim(name)), connection=connection)
    ]


def drain(leader):
    leader.apply([(command.tag, status(1)) for _, command in leader.submitted])


def flood(commit_ms=1):
    """Return a leader on which a thousand claims have waited for a second."""
    leader = GatewayHarness()
    leader.step(Leadership("leader", OWN_BALLOT, 2))
    ask(leader, 1)
    leader.now_ms += commit_ms
    drain(leader)
    assert not leader.send_requests(*[request(number, operation=claim()) for number in range(2, 1_002)])
    leader.now_ms += 1_000
    leader.step()
    return leader


def test_only_the_new_work_of_the_busy_client_is_shed():
    leader = flood()
    assert ask(leader, 2_000) == [Busy(2_000)]
    assert leader.gateway.busiest_clients == (f"session {request(1).session} (1000)",)
    assert not ask(leader, 1, connection=BOB)
    assert not leader.send_requests(request(2_001), request(2_002, session=0, operation=Ping(())))


@pytest.mark.parametrize(("version", "hint_ms"), [(5, 0), (6, limits.SHED_RETRY_MS)])
def test_only_clients_that_can_decode_the_hint_get_it(version, hint_ms):
    leader = flood()
    leader.step(ClientMessage(ALICE, Announce(version)))
    assert ask(leader, 2_000) == [Busy(2_000, hint_ms)]


def test_slow_disks_are_not_overload():
    assert not ask(flood(commit_ms=500), 2_000)


@pytest.mark.parametrize("end", ["retried", "withdrawn", "forgotten"])
def test_a_later_claim_does_not_overtake_a_refused_one(end):
    leader = flood()
    assert ask(leader, 2_000)
    drain(leader)
    assert ask(leader, 2_001) == [Busy(2_001)]
    assert not ask(leader, 2_002, "unrelated")
    if end == "retried":
        assert not ask(leader, 2_000)
    elif end == "withdrawn":
        leader.step(replace(leader.gateway.summary, version=6))
        assert not leader.send_requests(request(2_003, operation=Withdraw((2_000,))))
    else:
        leader.now_ms += limits.SHED_MEMORY_MS
        leader.step()
        assert not leader.gateway.busiest_clients
    assert not ask(leader, 2_001)
