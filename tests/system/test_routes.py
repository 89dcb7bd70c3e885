"""Whatever the Python client may rely on, a caller by any other route may rely on too.

Each route is a team whose key has rights on its own namespace only. All teams go through each scenario together.
"""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

import lessor
from lessor.testing.local_cluster import LocalCluster
from lessor.transport.security.keys import make_key, read_service_keys

from ..cli.commands import run_main
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from .routes import AT_QUOTA, FORBIDDEN, GRANTED, KEY_REFUSED, LOST, ROUTES, TROUBLE, Caller, Route

pytestmark = [pytest.mark.deep, pytest.mark.progress_messages]

SHORT_TTL = 10
"""The shortest that the WebSocket API uses."""


class Team:
    def __init__(self, stack, cluster, capfd, directory, kind):
        self._stack, self._cluster, self._capfd, self._directory, self._kind = stack, cluster, capfd, directory, kind
        self.name = kind.__name__.lower()
        self.url = f"lessor://{cluster.endpoints.replace('tcp://', '')}/{self.name}"
        self.operator = stack.enter_context(lessor.connect(self.url, session_timeout=120))
        self.publics: list[str] = []
        self.route = self.add_key()

    def add_key(self) -> Route:
        services = read_service_keys(self._cluster.key_dir)[0]
        path, public = make_key(self._directory / f"keys{len(self.publics)}", self.name, services=services)
        self.publics.append(public)
        self.keys("allow", "--public", public, "--right", "hold", "--namespace", self.name)
        return self._kind(self._stack, self.url, path)

    def keys(self, command, *arguments):
        result = run_main(self._capfd, "keys", command, self.name, *arguments, "--endpoints", self._cluster.endpoints)
        assert result.code == 0, result.err

    def wait_for_claims(self, name, count):
        until(lambda: len(self.operator.describe(name)) == count, f"{self.name} has {count} claims on {name}")

    def hold(self, name, ttl=600) -> Caller:
        caller = self.route.hold(name, ttl)
        caller.expect(GRANTED)
        return caller

    def queue(self, name, place, route=None) -> Caller:
        caller = (route or self.route).hold(name)
        self.wait_for_claims(name, place)
        return caller


@pytest.fixture
def cluster(request) -> Iterator[LocalCluster]:
    with LocalCluster(getattr(request, "param", 1), secure=True) as nodes:
        nodes.start()
        nodes.wait_for_leader()
        wait_for_upgrade(nodes.endpoints.split(","), nodes.client_key)
        yield nodes


@pytest.fixture
def teams(cluster, capfd, tmp_path) -> Iterator[list[Team]]:
    with ExitStack() as stack:
        yield [Team(stack, cluster, capfd, tmp_path, kind) for kind in ROUTES]


def start_watches(teams, name):
    """Return a watch for each route that has one, once it has seen a grant and a release."""
    watches = [team.route.watch(name, team.operator.revision()) for team in teams if team.route.can_watch]
    for team in teams:
        team.operator.acquire(name).release()
    for watch in watches:
        watch.expect("granted", "released")
    return watches


def count_renewals(team, name):
    return [event.kind for event in team.operator.events(name, since=0).events].count("renewed")


def test_waiters_are_served_in_order_and_holders_learn_of_a_break(teams):
    start_watches(teams, "watched")
    for team in teams:
        first, second, third = team.hold("job"), team.queue("job", 2), team.queue("job", 3)
        first.release()
        second.expect(GRANTED)
        assert not third.told
        team.operator.break_lease(team.operator.describe("job")[0].token, reason="stuck")
        second.expect(GRANTED, LOST)
        third.expect(GRANTED)
        third.release()
        team.wait_for_claims("job", 0)
        assert (first.told, third.told) == ([GRANTED], [GRANTED])


def test_a_team_at_its_quota_is_refused_but_still_renews_and_releases(teams):
    holders = [team.hold("kept", 2 * SHORT_TTL) for team in teams]
    for team in teams:
        team.keys("allow", "--claims", "1", "--requests", "20")
        team.route.hold("more").expect(AT_QUOTA)
    before = [count_renewals(team, "kept") for team in teams]
    for team, holder, count in zip(teams, holders, before, strict=True):
        until(lambda: count_renewals(team, "kept") > count, f"{team.name} renews")  # noqa: B023 - called at once
        holder.release()
        team.wait_for_claims("kept", 0)
        assert holder.told == [GRANTED]
        team.hold("more")


def test_a_revocation_ends_waits_and_watches(teams):
    watches = start_watches(teams, "watched")
    for team in teams:
        lease = team.operator.acquire("job")
        waiter = team.queue("job", 2)
        team.keys("revoke", "--right", "hold", "--namespace", team.name)
        lease.release()
        waiter.expect(FORBIDDEN)
        team.route.hold("job").expect(FORBIDDEN)
        assert [event.kind for event in team.operator.events("job", since=0).events].count("granted") == 1
    for watch in watches:
        watch.wait_until_told(TROUBLE)


@pytest.mark.parametrize("cluster", [1, 3], indirect=True)
def test_a_rotation_keeps_leases_and_waits_until_the_old_key_is_revoked(teams):
    watches, callers = start_watches(teams, "watched"), []
    for team in teams:
        holder = team.hold("job", SHORT_TTL)
        waiter = team.queue("job", 2, team.add_key())
        assert holder.told == [GRANTED]
        team.keys("revoke", "--public", team.publics[0])
        callers.append((holder, waiter))
    for holder, waiter in callers:
        holder.expect(GRANTED, LOST)
        waiter.expect(GRANTED)
    for watch in watches:
        watch.wait_until_told(TROUBLE)
    for team in teams:
        team.route.hold("new").expect(KEY_REFUSED)


@pytest.mark.default_timeouts
def test_an_outage_is_reported_and_costs_only_short_leases(teams, cluster):
    watches = start_watches(teams, "watched")
    queues = [(team.hold("job"), team.queue("job", 2)) for team in teams]
    brief = [team.hold("brief", SHORT_TTL) for team in teams]
    cluster.kill(1)
    for holder in brief:
        holder.expect(GRANTED, LOST)
    for watch in watches:
        watch.wait_until_told(TROUBLE)
    cluster.start()
    for team, (holder, waiter) in zip(teams, queues, strict=True):
        team.operator.acquire("watched").release()
        assert (holder.told, waiter.told) == ([GRANTED], [])
        holder.release()
        waiter.expect(GRANTED)
    for watch in watches:
        until(lambda: watch.told.count("released") == 2, "the watch resumes")  # noqa: B023 - called at once
        assert [kind for kind in watch.told if kind != TROUBLE] == ["granted", "released"] * 2
