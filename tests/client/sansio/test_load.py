"""Clients of this and the last release against a leader that is overloaded, slow, or enforcing a quota."""

from dataclasses import replace
from importlib import import_module
from itertools import count
from random import Random

import pytest

from ...support.fake_service import World
from ...support.releases import LAST_RELEASE, import_release
from ...support.tiers import mostly_deep, mostly_slow

CURRENT = "current"
PATHS = {
    "flat names": lambda task: (f"account-{task}",),
    "paths": lambda task: ("account", str(task)),
    "one name": lambda task: ("report",),
    "one path": lambda task: ("report", "daily"),
}


class Application:
    """Tasks that share one client of a given release."""

    def __init__(self, package, names):
        self.world = World()
        self.world.check = lambda: None  # it knows only the current release's classes
        self.client = self.world.client()
        self.client.protocol = import_module(f"{package}.client.sansio.protocol").Protocol(
            list(self.world.service.endpoints.values()),
            session_timeout_ms=10_000,
            generate_key=lambda: bytes(16),
            random=Random(1).random,
        )
        self.commands = import_module(f"{package}.core.wire.commands")
        self.resources = import_module(f"{package}.core.wire.resources")
        self.to_path = PATHS[names]
        self.gateway = self.world.service.gateways[1]
        self.tickets = count()
        self.granted, self.waits_ms, self.errors = [], [], []
        self.acquire("warm-up", self.client.release)
        self.world.run(100)
        self.granted.clear()

    def acquire(self, task, on_granted=lambda lease: None, wait_ms=30_000):
        ticket, started, client = next(self.tickets), self.world.now, self.client
        resource = self.resources.Resource(self.to_path(task))
        claim = self.commands.Claim("default", (resource,), "me", b"", 30_000, wait_ms, False)

        def done(result):
            if type(result).__name__ != "LeaseRecord":
                self.errors.append(result)
            else:
                self.granted.append(ticket)
                self.waits_ms.append(self.world.now - started)
                self.world.at(self.world.now, lambda: on_granted(result))

        deadline_ms = client.now_ms + (wait_ms or 10_000)
        client.begin(lambda _: client.protocol.acquire(claim, on_done=done, deadline_ms=deadline_ms))

    def work(self, task, pause_ms):
        """Lock, unlock and pause, forever."""

        def release(lease):
            self.client.release(lease)
            self.world.at(self.world.now + pause_ms, lambda: self.work(task, pause_ms))

        self.acquire(task, release)

    def measure(self, ms):
        """Return the grants and the refusals in the next `ms`."""
        granted, refused = len(self.granted), self.gateway.busy_count
        self.world.run(ms)
        return len(self.granted) - granted, self.gateway.busy_count - refused


@pytest.fixture(params=[CURRENT, pytest.param(LAST_RELEASE, marks=pytest.mark.deep)])
def package(request, tmp_path_factory):
    return "lessor" if request.param == CURRENT else import_release(request.param, tmp_path_factory.mktemp("release"))


@pytest.mark.slow
@pytest.mark.parametrize("names", mostly_deep(mostly_slow(PATHS)))
def test_an_application_recovers_from_an_overload_and_keeps_its_order(package, names, monkeypatch):  # P7
    window = import_module(f"{package}.client.sansio.send_window")
    monkeypatch.setattr(window, "BURST_START", window.WINDOW)  # a smaller burst would not be refused
    app = Application(package, names)
    world = app.world
    world.service.commits_stalled = True
    app.acquire("first", app.client.release)
    world.run(10)
    world.service.busy_ms += 1_000
    for task in range(300):
        world.at(world.now + task, lambda task=task: app.work(task, pause_ms=1_000))
    assert app.measure(600)[1] > 0
    world.commit()
    world.run(1_000)
    granted, refused = app.measure(1_100)
    assert granted >= 300, "every task has had another turn"
    assert not refused
    assert not app.errors
    if names.startswith("one"):
        assert app.granted == sorted(app.granted)


@pytest.mark.parametrize("names", mostly_slow(PATHS))
def test_a_request_quota_is_used_in_full_and_keeps_the_order(package, names):  # P7
    app = Application(package, names)
    app.client.connection = replace(app.client.connection, key_name="team", requests_max=100)
    for task in range(250):
        app.world.at(app.world.now + task, lambda task=task: app.acquire(task, app.client.release))
    assert app.measure(5_000)[0] == 250, "500 requests take four seconds, after a burst of 100"
    assert app.gateway.busy_count
    assert not app.errors
    if names.startswith("one"):
        assert app.granted == sorted(app.granted)


@pytest.mark.slow
@pytest.mark.parametrize("names", ["paths", "one name"])
def test_callers_that_time_out_do_not_waste_a_request_quota(names):
    app = Application("lessor", names)
    app.client.connection = replace(app.client.connection, key_name="team", requests_max=20)
    for task in range(600):
        app.world.at(app.world.now + 20 * task, lambda task=task: app.acquire(task, app.client.release, wait_ms=2_000))
    app.world.run(6_000)
    assert app.measure(6_000)[0] >= 45, "a lock takes two requests, so the quota allows 60 at most"
    assert any("quota of 20 requests per second" in str(error) for error in app.errors)


@pytest.mark.slow
@pytest.mark.parametrize("names", mostly_slow(["flat names", "paths"]))
def test_slow_disks_delay_calls_but_refuse_none(package, names):
    app = Application(package, names)
    world = app.world
    for task in range(600):
        world.at(world.now + task * 1_000 / 150, lambda task=task: app.acquire(task, wait_ms=0))
    for _ in range(10):
        world.service.commits_stalled = True
        world.run(600)
        world.commit()
    assert not app.gateway.busy_count
    assert len(app.granted) == 600
    assert max(app.waits_ms) < 2 * 600


@pytest.mark.deep
def test_a_long_backlog_starves_no_claim_and_costs_no_lease(package):
    app = Application(package, "paths")
    world, gateway = app.world, app.gateway
    light = world.client()
    world.finish(light.acquire("warm-up"))
    for task in range(400):
        app.work(task, pause_ms=0)
    outcomes = []
    for slot in range(60):
        world.service.commits_stalled = True
        if slot % 5 == 0:
            outcomes.append(light.acquire(f"light {slot}", timeout_ms=1_000))
        world.run(50)
        world.commit()
        gateway.step(replace(gateway.summary, applied_upto=slot + 1, has_backlog=slot < 55))
    assert gateway.busy_count
    assert not app.errors
    assert all(outcome.lease for outcome in outcomes)
