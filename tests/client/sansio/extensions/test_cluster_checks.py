"""An idle client learns that its cluster accepts death reports, whenever that begins."""

from lessor.client.sansio.extensions.cluster_checks import CHECK_MS, ClusterChecks
from lessor.client.sansio.extensions.deaths import DeathReporter
from lessor.client.shared.engine import progress_log
from lessor.core.wire import versions
from lessor.core.wire.commands import Ping, Validate

from ....support.fake_service import World
from ..old_nodes import serve_below_baseline


def start(world, *, waits=True):
    client = world.client()
    checks, turn = ClusterChecks(client.protocol), client.turn

    def update_and_turn(**options):
        checks.update()
        turn(**options)

    client.turn = update_and_turn
    client.turn()
    world.until(lambda: client.protocol.state_version or not waits)
    return client, DeathReporter(client.protocol)


def count_checks(world):
    operations = [getattr(message, "operation", None) for hop in world.hops for message in hop.messages]
    return operations.count(Validate(1))


def test_it_reports_nothing_until_the_cluster_has_reached_the_baseline():
    serve_below_baseline(world := World(version=versions.BASELINE - 1))
    _, reporter = start(world, waits=False)
    world.run(3 * CHECK_MS)
    assert not reporter.cluster
    world.service.state.header.version = versions.BASELINE
    world.until(lambda: reporter.cluster, within_ms=2 * CHECK_MS)


def test_it_notices_a_replacement_without_a_session():
    client, reporter = start(world := World())
    world.replace(10**9, 77, noticed=False)
    world.until(lambda: reporter.cluster == 77, within_ms=2 * CHECK_MS)
    assert client.protocol.session is None


def test_it_asks_only_while_it_hears_nothing_else():
    client, _ = start(world := World())
    before = count_checks(world)
    world.run(10 * CHECK_MS)
    assert count_checks(world) == before + 10
    world.finish(client.call(Ping(())))
    world.run(10 * CHECK_MS)
    assert count_checks(world) == before + 10


def test_a_check_does_not_count_as_a_caller_who_waits():
    client, _ = start(world := World())
    for node in (1, 2, 3):
        world.kill(node)
    world.run(3 * CHECK_MS)
    assert len(client.protocol.list_calls()) == 1
    assert progress_log._find_oldest_call(client.protocol) is None
