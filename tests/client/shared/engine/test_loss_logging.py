"""A client logs every lease that it loses, unless its holder left it to expire."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.client.sansio.records import LeaseRecord
from lessor.client.shared.engine import loss_log
from lessor.client.states import LeaseState, Loss

from ....docs.output import matches
from ....support.sockets import free_endpoints
from ....support.tiers import mostly_slow
from ....support.upgrades import wait_for_upgrade
from ....support.waiting import until


@pytest.fixture
def losses(caplog):
    """Return a function that lists the warnings about lost leases."""
    return lambda: [
        text for name, level, text in caplog.record_tuples if (name, level) == (loss_log.lock_log.name, logging.WARNING)
    ]


def lost_record(name, loss, **changes):
    fields = {"auto_renew": True, "detached": False, "state": LeaseState.LOST, "reason": "why"} | changes
    return LeaseRecord("default", (name,), "me", b"", 1, 7, 1_000, 0, session=1, loss=loss, **fields)


@pytest.mark.parametrize("loss", mostly_slow(Loss))
@pytest.mark.parametrize("terms", mostly_slow([{}, {"auto_renew": False}, {"detached": True}]))
def test_only_a_fork_excuses_the_loss_of_a_lease_that_someone_works_under(loss, terms):
    assert lost_record("x", loss, **terms).is_loss_expected == (loss is Loss.FORK)


ENDINGS = {
    "an operator broke it: stuck": lambda lease, other: other.break_lease(lease.token, "stuck"),
    "no longer held": lambda lease, other: other.release(lease.token),
    "taken over": lambda lease, other: other.resume(lease.ticket()),
}


@pytest.mark.parametrize("cause", ENDINGS)
def test_a_lease_that_another_client_ends_is_logged(cause, node, client, losses):
    lease = client.acquire(("jobs", "x"), ttl=600)
    with lessor.connect(node.endpoints, client.namespace) as other:
        ENDINGS[cause](lease, other)
        (line,) = until(losses, "the loss is logged")
    assert f"('jobs', 'x') (token {lease.token})" in line
    assert cause in line


@pytest.mark.slow
@pytest.mark.parametrize(
    ("terms", "cause"),
    [({"auto_renew": False}, "expired"), ({"max_hold": 1}, "max_hold"), ({"progress_timeout": 0.1}, "expired")],
    ids=["manual", "max_hold", "progress_timeout"],
)
def test_a_lease_that_runs_out_is_logged_by_an_asyncio_client(terms, cause, node, losses):
    async def hold():
        async with lessor.aio.connect(node.endpoints, "runs-out") as client:
            lease = await client.acquire(next(iter(terms)), ttl=600 if "max_hold" in terms else 1, **terms)
            await lease.lost.wait()

    asyncio.run(hold())
    (line,) = until(losses, "the loss is logged")
    assert cause in line


@pytest.mark.slow
def test_leases_that_end_as_intended_are_not_logged(node, losses):
    with lessor.connect(node.endpoints, "intended") as client, lessor.connect(node.endpoints, "intended") as other:
        client.acquire("released", ttl=600).release()
        client.acquire("closed", ttl=600)
        expired = client.acquire("cool-down", ttl=1, detached=True, auto_renew=False)
        handed_over = client.acquire("import", ttl=600, detached=True, auto_renew=False)
        other.resume(handed_over.ticket())
        until(lambda: expired.lost.is_set() and handed_over.lost.is_set(), "both have ended")
    assert losses() == []


def test_a_mass_loss_is_summarized(losses):
    timers = []
    protocol = SimpleNamespace(now_ms=5_000, list_calls=list, call_at=lambda _, at_ms: timers.append(at_ms))
    protocol.report_losses = lambda on_lost: setattr(protocol, "lose", on_lost)
    log = loss_log.LossLog(protocol)
    protocol.lose(lost_record("first", Loss.UNREACHABLE))
    log.flush()
    for number in range(5_000):
        protocol.lose(lost_record(f"n{number}", Loss.UNREACHABLE))
    protocol.lose(lost_record("other", Loss.BROKEN))
    log.flush()
    assert set(timers) == {0, 5_000 + loss_log.INTERVAL_MS}
    first, many, broken = losses()
    assert first == "the lease on 'first' (token 7) was lost: why"
    assert many.startswith("5000 leases were lost, on 'n0' (token 7), 'n1'")
    assert "'n9' (token 7) and 4990 more" in many
    assert "'other'" in broken


@pytest.mark.slow
def test_a_holder_that_meets_an_empty_server_names_the_likely_cause(tmp_path, caplog, losses):  # P3
    endpoints = free_endpoints(1)
    with lessor.connect(endpoints[1], session_timeout=120) as client:
        with Node(NodeConfig(1, endpoints, tmp_path / "old")).start():
            wait_for_upgrade([endpoints[1]])
            client.acquire("payouts", ttl=600)
            client.acquire("done", ttl=600, detached=True, auto_renew=False)
        with Node(NodeConfig(1, endpoints, tmp_path / "new")).start():
            client.revision()
            until(losses, "the losses are logged")
    (line,) = losses()
    assert all(part in line for part in ("'payouts'", "'done'", "replaced by another cluster"))
    assert "a server has lost its volume, or a second server is running" in caplog.text


@pytest.mark.slow
def test_a_holder_that_meets_an_empty_server_logs_the_replacement_and_the_loss(tmp_path, caplog, losses):
    endpoints = free_endpoints(1)
    with lessor.connect(endpoints[1], session_timeout=120) as client:
        with Node(NodeConfig(1, endpoints, tmp_path / "old")).start():
            wait_for_upgrade([endpoints[1]])
            client.acquire("payouts", ttl=600)
        with Node(NodeConfig(1, endpoints, tmp_path / "new")).start():
            client.revision()
            until(losses, "the loss is logged")
    expected = [
        (
            f"the service was replaced by another cluster at {endpoints[1]}, so it may grant locks that are still"
            " held. Unless that was planned, the likely cause is that a server has lost its volume, or a second "
            "server is running at the same address"
        ),
        "the lease on 'payouts' (token 1798683941117001) was lost: the service was replaced by another cluster",
    ]
    for shown in expected:
        assert any(matches(shown, logged) for logged in caplog.messages), shown


@pytest.mark.slow
def test_a_holder_whose_renewals_fail_says_why(tmp_path, losses):
    endpoints = free_endpoints(1)
    with lessor.connect(endpoints[1]) as client:
        with Node(NodeConfig(1, endpoints, tmp_path)).start():
            lease = client.acquire("x", ttl=3)
        (line,) = until(losses, "the loss is logged")
        with Node(NodeConfig(1, endpoints, tmp_path)).start():  # without a node, closing would wait for a minute
            client.close()
    if lease.loss is Loss.UNREACHABLE:  # unless the machine has stalled
        assert "before it could be renewed: " in line
