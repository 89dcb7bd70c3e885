"""Prometheus evaluates the supplied alert rules: each kind of trouble fires its alert, and nothing else does."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from lessor.core.diagnostics.conditions import ConditionKind

RULES = Path(__file__).resolve().parents[2] / "examples/monitoring/alerts.yml"
CRITICAL = ("state_full", "disk_full", "disk_too_slow", "descriptors_exhausted")
HEALTHY = {  # one sample per minute
    "up": "1x30",
    "lessor_leading": "1x30",
    "lessor_ready": "1x30",
    "lessor_requests_total": "0+60000x30",
    "lessor_requests_busy_total": "0+60x30",
    'lessor_losses_total reason="expired"': "0+1x30",
    'lessor_condition name="new_leader"': "0x25 1 0x4",
    'lessor_journal_commit_seconds_bucket le="0.1"': "0+100x30",
    'lessor_journal_commit_seconds_bucket le="1"': "0+100x30",
    'lessor_journal_commit_seconds_bucket le="+Inf"': "0+100x30",
    "process_max_fds": "1000x30",
}
TROUBLES = [
    ("LessorHasNoLeader", "lessor_leading", "0x30"),
    ("LessorNodeDown", "up", "0x30"),
    ("LessorNodeNotReady", "lessor_ready", "0x30"),
    ("LessorLeaderChangesOften", "lessor_leader_changes_total", "0+1x30"),
    ("LessorJournalSlow", 'lessor_journal_commit_seconds_bucket le="0.1"', "0x30"),
    ("LessorDiskNearlyFull", "lessor_disk_free_bytes", "1000x30"),
    ("LessorMarksNearlyFull", "lessor_marks", "900000x30"),
    ("LessorStateNearlyFull", "lessor_state_bytes", "500000000x30"),
    ("LessorDescriptorsShort", "process_open_fds", "900x30"),
    ("LessorRejectsRequests", "lessor_requests_busy_total", "0+6000x30"),
    ("LessorRefusesRequests", 'lessor_requests_refused_total reason="not_allowed"', "0+1x30"),
    ("LessorLeasesLost", 'lessor_losses_total reason="expired"', "0x28 100 100"),
    ("LessorConditionPersists", 'lessor_condition name="overloaded"', " ".join("01" * 16)),
    *[
        (
            "LessorOutOfCapacity" if kind in CRITICAL else "LessorConditionPersists",
            f'lessor_condition name="{kind}"',
            "1x30",
        )
        for kind in ConditionKind
    ],
]


def scenario(changes, *alerts):
    inputs = []
    for series, values in (HEALTHY | changes).items():
        name, _, label = series.partition(" ")
        inputs.append({"series": f'{name}{{job="lessor",instance="h1",{label}}}', "values": values})
    check = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "30m",
        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
    }
    return {"name": str(changes), "interval": "1m", "input_series": inputs, "promql_expr_test": [check]}


def test_every_rule_has_a_scenario():
    rules = yaml.safe_load(RULES.read_text(encoding="utf-8"))["groups"][0]["rules"]
    assert {rule["alert"] for rule in rules} == {alert for alert, _, _ in TROUBLES}


@pytest.mark.deep
@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")
def test_each_trouble_fires_exactly_its_alert(tmp_path):
    tests = [scenario({}), *(scenario({series: values}, alert) for alert, series, values in TROUBLES)]
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
