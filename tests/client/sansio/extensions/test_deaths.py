"""A client binds each session to its file, and reports deaths before its first claim and across outages."""

from unittest import mock

import pytest

from lessor.client.sansio.extensions.deaths import DeathReporter
from lessor.core.state.commands.deaths import Deaths
from lessor.core.wire import versions
from lessor.core.wire.commands import BindSession, EndSession, Ping
from lessor.core.wire.results import DeathsReported
from lessor.core.wire.verifiers import derive_verifier

from ....support.backlogs import set_budget
from ....support.fake_service import World

SECRET = b"s" * 16


@pytest.fixture
def world():
    return World(version=versions.LATEST)


def start(world, secret):
    reporter = DeathReporter((client := world.client()).protocol)
    world.finish(client.call(Ping(())))
    world.finish(client.begin(lambda done: reporter.start(secret, [], on_done=done)))
    return client, reporter


def kill_holder(world, *names):
    holder, _ = start(world, SECRET)
    world.finish(*[holder.acquire(name, 3_600_000) for name in names])
    holder.die()


def test_the_first_claim_waits_for_the_whole_first_report(world, monkeypatch):
    set_budget(monkeypatch, 1)
    kill_holder(world, *"abcdef")
    world.run(20_000)
    reporter = DeathReporter((client := world.client()).protocol)
    outcome = client.acquire("f", 30_000, timeout_ms=0)
    world.run(500)
    dead = [*[bytes([number]) * 16 for number in range(70)], SECRET]
    world.finish(report := client.begin(lambda done: reporter.start(None, dead, on_done=done)), outcome)
    assert report.value == dead
    assert client.holds(outcome.lease)


def test_a_death_during_an_outage_is_reported_afterwards(world):
    client, reporter = start(world, None)
    kill_holder(world, "x")
    world.depose()
    report = client.begin(lambda done: reporter.report([SECRET], on_done=done))
    world.run(60_000)
    assert world.service.state.held == 1
    world.elect(1)
    world.finish(report)
    assert (report.value, world.service.state.held) == ([SECRET], 0)


def test_each_session_is_bound_once(world):
    client, _ = start(world, SECRET)
    world.run(100)
    world.finish(world.client().call(EndSession(client.protocol.session_number)))
    for name in "abc":
        world.finish(client.acquire(name))
    assert world.service.state.open_sessions[client.protocol.session_number].record.verifier == derive_verifier(SECRET)
    sent = [getattr(message, "operation", None) for hop in world.hops for message in hop.messages]
    assert sum(isinstance(operation, BindSession) for operation in sent) == 2


def test_the_file_of_another_keys_client_is_left_for_that_key(world):
    client, reporter = start(world, None)
    with mock.patch.object(Deaths, "report", return_value=DeathsReported((0,), is_complete=True)):
        world.finish(report := client.begin(lambda done: reporter.report([bytes(16), SECRET], on_done=done)))
    assert report.value == [SECRET]
