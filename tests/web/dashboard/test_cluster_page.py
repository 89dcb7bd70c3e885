"""The nodes and the doctor."""

import re

import pytest

from ..browser import Page, stub_api
from .conftest import Visit


@pytest.mark.deep
def test_a_cluster_with_a_node_down_is_not_called_healthy(page: Page, visit: Visit) -> None:
    down = dict.fromkeys(("node", "sessions", "held", "waiting", "revision")) | {"member": 2, "error": "no response"}
    nodes = {"healthy": True, "leader": 1, "nodes": [down], "others": [], "conditions": []}
    with stub_api(page, "nodes", nodes), stub_api(page, "doctor", {"error": "skipped"}, 504):
        visit("cluster")
        page.wait_for("#status", "1 node down")
        page.wait_for("#nodes", "Node 2", "down")


@pytest.mark.deep
def test_the_cluster_page_shows_role_lag_uptime_and_free_disk(page: Page, visit: Visit) -> None:
    with stub_api(page, "doctor", {"error": "skipped"}, 504):
        visit("cluster")
        page.wait_for("#nodes", "Node 1", "leader", "0 slots", "iB")
        assert re.fullmatch(r"\d.* (ms|s|min)", page.text("#nodes [data-title=Uptime]"))
