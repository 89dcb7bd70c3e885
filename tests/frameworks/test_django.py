"""Runs the documented Django recipe."""

import subprocess
from collections.abc import Callable

import pytest

import lessor

from ..docs.manual import example
from ..support.nodes import running_node
from ..support.waiting import until
from .recipe import SOON_S, Recipe, check_turns, start_django_project


@pytest.fixture
def site(recipe: Callable[[str], Recipe]) -> Recipe:
    site = recipe("shop/management/commands/import_orders.py")
    start_django_project(site)
    settings = site.folder / "site_of_the_shop/settings.py"
    settings.write_text(settings.read_text() + '\nINSTALLED_APPS += ["shop"]\n')
    return site


@pytest.mark.deep
def test_hosts_take_turns_when_one_stops_and_when_one_is_killed(site: Recipe) -> None:
    last = check_turns(site, "python manage.py import_orders --wait 60", stopped=143)
    site.finish_work()
    assert last.wait(SOON_S) == 0


@pytest.mark.slow
def test_the_command_succeeds_if_another_host_works_and_fails_if_the_cluster_is_lost_while_it_waits(
    site: Recipe,
) -> None:
    def start(wait: int, endpoints: str) -> "subprocess.Popen[str]":
        site.commands.append(f"python manage.py import_orders --wait {wait}")
        return site.start(site.commands[-1], {"LESSOR_ENDPOINTS": endpoints})

    with running_node() as node, lessor.connect(node.endpoints) as other:
        other.acquire("import-orders", ttl=600, detached=True)
        skipped = start(0, node.endpoints)
        assert skipped.wait(SOON_S) == 0
        assert example("manage.py import_orders --wait").output in site.read_output(skipped).splitlines(keepends=True)
        for wait in (2, 10, 40):  # a stalled machine may time out before the command is seen in the queue
            command = start(wait, node.endpoints)
            until(lambda c=command: c.poll() is not None or len(other.leases()) == 2, "the command waits")
            if command.poll() is None:
                break
    assert command.wait(SOON_S) == 1, site.read_output(command)
    assert "another host" not in site.read_output(command)
