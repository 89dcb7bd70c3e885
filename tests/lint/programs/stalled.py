"""Tests that pass only with `--stall 12`. They record the stalls instead of waiting for them."""

from types import SimpleNamespace

import pytest

from tests.support.nodes import lock_once, running_node
from tests.support.startup import adjustments


@pytest.fixture
def stalls(monkeypatch):
    recorded = []
    monkeypatch.setattr(adjustments, "time", SimpleNamespace(sleep=recorded.append))
    return recorded


@pytest.fixture
def node(stalls):
    with running_node() as node:
        yield node


@pytest.mark.parametrize("expected", [[12, 12], pytest.param([], marks=pytest.mark.default_timeouts)])
def test_stalls(node, stalls, expected):
    lock_once(node.endpoints)
    assert stalls == expected
