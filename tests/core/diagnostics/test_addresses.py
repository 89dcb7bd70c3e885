"""Diagnoses for nodes that withhold the stored addresses."""

import pytest

from lessor.core.diagnostics.conditions import find_outage
from lessor.core.diagnostics.diagnosis import diagnose_cluster

from .test_diagnosis import status

STORED = {node: f"tcp://stored{node}:1" for node in (1, 2, 3)}
CURE = "--cluster 1=tcp://stored1:1,2=tcp://stored2:1,3=tcp://stored3:1"


def withholding(node, **changes):
    """Return the status of a node that withholds all stored addresses, and by default has found no peer."""
    configured = tuple((each, f"tcp://h{each}:1") for each in STORED)
    alone = {"leader": 0, "unheard": tuple(each for each in STORED if each != node)}
    return status(node, configured=configured, withheld=tuple(STORED.items()), **alone | changes)


@pytest.mark.parametrize("responding", [(1,), (1, 2), (1, 2, 3)])
def test_an_outage_names_the_withheld_addresses_and_the_cure(responding):
    responses = {f"tcp://stored{node}:1": withholding(node) for node in responding}
    for conditions in (diagnose_cluster(responses), withholding(1).conditions):
        assert conditions[0] == find_outage(conditions, leader=0)
        assert "--cluster differs" in conditions[0].cause
        assert CURE in conditions[0].remedy


def test_one_node_that_is_cut_off_explains_the_outage_even_if_it_lags():
    responses = {"a": withholding(1, applied_upto=1), "b": status(2, leader=0), "c": None}
    assert CURE in diagnose_cluster(responses)[0].remedy


@pytest.mark.parametrize("changes", [{"unheard": ()}, {"unheard": (3,)}, {"leader": 2}])
def test_the_addresses_are_not_blamed_if_a_majority_has_been_found(changes):
    moved = withholding(1, **changes)
    assert CURE not in str([moved.conditions, diagnose_cluster({"a": moved})])
