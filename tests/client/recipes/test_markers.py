"""An outage stops the lease clock, but does not extend a job's `min_hold`."""

import asyncio
import time
from collections.abc import Iterator

import pytest

import lessor
from lessor.client.sync.recipes import markers
from lessor.testing import Cluster

HOUR = 3600


class WallClock:
    """Moves the wall clock, but not the lease clock. Together with an election, that is what an outage does."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.seconds, real = 0, time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: real() + self.seconds * 10**9)


@pytest.fixture
def wall(monkeypatch: pytest.MonkeyPatch) -> WallClock:
    return WallClock(monkeypatch)


@pytest.fixture
def service() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def client(service: Cluster) -> Iterator[lessor.Client]:
    with lessor.connect(service.endpoints) as client:
        yield client


def run(client: lessor.Client) -> bool:
    return bool(client.singleton("job", min_hold=HOUR)(lambda: True)())


def test_the_run_after_an_outage_starts_once(service: Cluster, client: lessor.Client, wall: WallClock) -> None:
    assert run(client)
    wall.seconds = HOUR // 2
    service.restart(1)
    assert not run(client)
    wall.seconds = HOUR + 1
    assert (run(client), run(client)) == (True, False)


@pytest.mark.slow
def test_an_asyncio_run_after_an_outage_starts(service: Cluster, wall: WallClock) -> None:
    async def main() -> None:
        async with lessor.aio.connect(service.endpoints) as client:

            @client.singleton("job", min_hold=HOUR)
            async def job() -> bool:
                return True

            assert await job()
            wall.seconds = HOUR + 1
            service.restart(1)
            assert (await job(), await job()) == (True, lessor.recipes.SKIPPED)

    asyncio.run(main())


@pytest.mark.slow
def test_one_wrong_clock_does_not_repeat_the_job(service: Cluster, client: lessor.Client) -> None:
    """The first host's clock is decades behind."""
    client.acquire("job.started", ttl=HOUR, data=b"started_ms=1", detached=True, auto_renew=False)
    service.restart(1)
    assert not run(client)


@pytest.mark.slow
def test_a_jump_of_the_clusters_clock_does_not_repeat_the_job(
    service: Cluster, client: lessor.Client, wall: WallClock
) -> None:
    wall.seconds = 2 * HOUR
    data, wall.seconds = markers.make_marker_data(), 0  # the hosts will see no time pass
    client.acquire("job.started", ttl=HOUR, data=data, detached=True, auto_renew=False)
    wall.seconds = 2 * HOUR
    service.restart(1)
    assert not run(client)


@pytest.mark.slow
def test_without_an_election_a_jump_of_all_clocks_does_not_repeat_the_job(
    client: lessor.Client, wall: WallClock
) -> None:
    assert run(client)
    wall.seconds = HOUR + 1
    assert not run(client)


@pytest.mark.slow
@pytest.mark.parametrize("same_host", [True, False])
def test_a_frozen_node_does_not_extend_the_hold(client, wall, monkeypatch, same_host) -> None:
    """A node that thaws is still the leader, so there is no election."""
    assert run(client)
    wall.seconds, uptime_ms = HOUR + 1, markers.now_ms()
    if same_host:
        monkeypatch.setattr(markers, "now_ms", lambda: uptime_ms + 1000 * wall.seconds)
    else:
        monkeypatch.setattr(markers, "_host_id", lambda: b"other")
    assert (run(client), run(client)) == (True, False)


@pytest.mark.slow
def test_an_outage_does_not_extend_the_hold_for_a_run_that_is_waiting(service, client, wall, monkeypatch) -> None:
    wait_free = client.wait_free

    def wait_through_an_outage(*arguments, **options):
        if not wall.seconds:
            assert client.describe("job") == [], "the wait does not use up max_hold"
            wall.seconds = HOUR + 1
            service.restart(1)
        return wait_free(*arguments, **options)

    assert run(client)
    monkeypatch.setattr(client, "wait_free", wait_through_an_outage)
    assert client.singleton("job", min_hold=HOUR, timeout=None)(lambda: True)()
    assert wall.seconds


@pytest.mark.slow
def test_a_pinned_or_extended_marker_stays(service: Cluster, client: lessor.Client, wall: WallClock) -> None:
    assert run(client)
    wall.seconds = HOUR + 1
    service.restart(1)
    client.pin("job.started", "operator")
    assert not run(client)
    client.unpin("job.started", "operator")
    client.extend("job.started", client.holder, 2 * HOUR)
    assert not run(client)


def test_the_boot_id_identifies_a_host_if_there_is_one(monkeypatch, tmp_path) -> None:
    monkeypatch.setattr(markers, "_BOOT_ID", tmp_path / "boot_id")

    def identify(hostname):
        monkeypatch.setattr(markers.socket, "gethostname", lambda: hostname)
        return markers._host_id()

    assert identify("a") != identify("b")
    markers._BOOT_ID.write_text("one kernel")
    assert identify("a") == identify("b")
