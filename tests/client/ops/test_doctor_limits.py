"""The doctor says what it could not check, and does not call that a fault of the cluster."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from lessor import BadRequest, NotAllowed, Unavailable
from lessor.client.ops.doctor import probe as probing
from lessor.client.ops.doctor.findings import run_checks
from lessor.client.ops.status import UNREACHABLE_ERROR, Failure, NodeStatus
from lessor.client.sansio.work.reading import Reading
from lessor.core.diagnostics.conditions import WARNING

from ...cli.test_doctor import ENDPOINTS, expect_problem, probe, problems, status


def probe_names(node, monkeypatch, error):
    monkeypatch.setattr(probing, "_list_names", Mock(side_effect=error))
    return probe(status(1), status(2), status(3), names=probing._probe_state([node.endpoints], 60)[1])


@pytest.mark.parametrize(
    ("error", "text"), [(Unavailable("no leader", indefinite=False), "no leader"), (TimeoutError(), "in time")]
)
def test_a_failure_to_list_the_names_is_a_warning(node, monkeypatch, error, text):
    expect_problem(probe_names(node, monkeypatch, error), WARNING, "names", text, "--request-timeout")


def test_a_key_that_may_not_list_the_names_is_no_problem(node, monkeypatch):
    assert problems(probe_names(node, monkeypatch, NotAllowed("it may only monitor"))) == []


@pytest.mark.parametrize(
    ("query", "error", "is_read"),
    [
        ("_list_quotas", TimeoutError, False),
        ("_list_names", TimeoutError, True),
        ("_list_quotas", BadRequest("old"), True),
    ],
)
def test_the_work_is_read_only_if_the_leader_has_responded(node, monkeypatch, query, error, is_read):
    monkeypatch.setattr(probing, "SAMPLE_INTERVAL_S", 0)
    monkeypatch.setattr(probing, query, Mock(side_effect=error))
    monkeypatch.setattr(probing, "_probe_work", read := Mock(return_value=Reading(())))
    findings = run_checks(probing.probe_cluster([node.endpoints], 60, with_work=True))
    assert read.called == is_read
    assert any(it.level == WARNING and "nothing was read" in it.text for it in findings) != is_read


def test_followers_hidden_by_a_load_balancer_are_only_a_warning():
    balancer, healthy = "tcp://balancer:7411", probe(status(1))
    hidden = [NodeStatus(ENDPOINTS[number], None, UNREACHABLE_ERROR, failure=Failure.UNREACHABLE) for number in (2, 3)]
    nodes = (replace(healthy.nodes[0], endpoint=balancer), *hidden)
    found = problems(replace(healthy, user_endpoints=(balancer,), nodes=nodes, feeds=(balancer,)))
    assert [(finding.level, finding.check) for finding in found] == [(WARNING, "endpoints")] * 2
    assert all(f"unless {balancer} is a load balancer" in finding.remedy for finding in found)
