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
    firing = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "30m",
        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
    }
    return {"name": str(changes), "interval": "1m", "input_series": inputs, "promql_expr_test": [firing]}


WORK, UNKNOWN, DOWN = "LessorWorkNotRunning", "LessorWorkUnknown", "LessorWorkExporterDown"
STORIES = {
    # Each character is one minute. The exporter reports the work as healthy (+) or not (-), or has a complete reading
    # without it (.) or an incomplete one (?). It fails a scrape (x), is no target ( ), is not due for a scrape (~), or
    # repeats an old reading (=).
    # Below, # means that the alert must be firing, _ that it must not, and a space allows either.
    "healthy": ("+" * 30, {}),
    "no exporter": (" " * 30, {}),
    "a fault and its cure": (
        "+++------------++++++",
        {WORK: "________  #######  __"},
    ),
    "a short fault": ("+++----++++++++", {}),
    "a deploy with gaps": ("+++-++-++-+++-++-++-+++", {}),
    "a crash loop": (
        "+++---+---+---+---+---+",
        {WORK: "________  #############"},
    ),
    "a crash loop with longer runs": (
        "--------++-++-++-++-",
        {WORK: "_____ ##############"},
    ),
    "a retirement": (
        "----------.......",
        {WORK: "_____ ####    ___"},
    ),
    "scrapes that keep failing": (
        "--x--x--x--x--x--x--",
        {WORK: "_____ ##############"},
    ),
    "rare scrapes": (
        "-~~~~-~~~~-~~~~?~~~~?~~~~",
        {WORK: "_____ ###################",
         UNKNOWN: "____________________ ####"},
    ),
    "an exporter that dies and restarts": (
        "--------xxxxxxxxxxxxxxx?----+++++",
        {WORK: "_____ ########################  _",
         DOWN: "__________ ############__________"},
    ),
    "a target that disappears": (
        "--------               -----",
        {WORK: "_____ ######################",
         DOWN: "__________ ############_____"},
    ),
    "an outage of the service": (
        "--------===============----",
        {WORK: "_____ #####################",
         UNKNOWN: "_______________  ######____"},
    ),
    "an outage of the service with healthy work": (
        "+++===============+++",
        {UNKNOWN: "__________  ######___"},
    ),
    "incomplete readings": (
        "--------????????x?????....",
        {WORK: "_____ ################____",
         UNKNOWN: "_____________ ########____"},
    ),
    "an exporter that has never been reached": (
        "xxxxxxxx",
        {DOWN: "__ #####"},
    ),
}  # fmt: skip


def tell(name, story, expected, job="lessor-work-eu"):
    """Convert a story to a test for promtool."""
    samples, reading, age = [], {}, 0
    for char in story:
        if char == "~":
            samples.append(dict.fromkeys(samples[-1], "_"))
            continue
        age = age + 60 if char == "=" else 10
        if char != "=":
            reading = {"lessor_work_reading_complete": int(char != "?")} if char in "+-.?" else {}
            reading |= {"lessor_work_healthy": int(char == "+")} if char in "+-" else {}
        samples.append(reading | ({"lessor_work_reading_age_seconds": age} if reading else {}))
        samples[-1] |= {} if char == " " else {"up": int(char != "x")}
    inputs = []
    for metric in sorted({metric for sample in samples for metric in sample}):
        labels = 'kind="spread",lessor_namespace="shop",name="feeds"' if metric == "lessor_work_healthy" else ""
        values = " ".join(str(sample.get(metric, "stale")) for sample in samples)
        inputs.append({"series": f'{metric}{{job="{job}",instance="web1",{labels}}}', "values": values})
    checks = [
        {
            "expr": f'count(ALERTS{{alertname="{alert}",alertstate="firing"}})',
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": "{}", "value": 1}] if char == "#" else [],
        }
        for alert in (WORK, UNKNOWN, DOWN)
        for minute, (char, _) in enumerate(zip(expected.get(alert, "_" * len(story)), story, strict=True))
        if char != " "
    ]
    return {"name": name, "interval": "1m", "input_series": inputs, "promql_expr_test": checks}


def test_every_rule_has_a_scenario():
    groups = yaml.safe_load(RULES.read_text(encoding="utf-8"))["groups"]
    tested = {alert for alert, _, _ in TROUBLES} | {alert for _, alerts in STORIES.values() for alert in alerts}
    assert {rule["alert"] for group in groups for rule in group["rules"]} == tested


@pytest.mark.deep
def test_each_trouble_fires_exactly_its_alert(tmp_path):
    check(tmp_path, [scenario({}), *(scenario({series: values}, alert) for alert, series, values in TROUBLES)])


@pytest.mark.deep
@pytest.mark.parametrize("name", STORIES)
def test_silence_never_looks_like_running_work(tmp_path, name):
    check(tmp_path, [tell(name, *STORIES[name])])


@pytest.mark.deep
def test_an_exporter_that_has_been_reached_may_have_any_job(tmp_path):
    names = ("an exporter that dies and restarts", "a target that disappears")
    check(tmp_path, [tell(name, *STORIES[name], job="shop/locks") for name in names])


@pytest.mark.deep
def test_a_job_of_application_workers_is_not_taken_for_an_exporter(tmp_path):
    check(tmp_path, [tell("workers", "xxxxxxxx", {}, job="lessor-workers")])


@pytest.mark.deep
def test_an_old_reading_of_another_exporter_proves_no_retirement(tmp_path):
    test = tell("two exporters", "--------xxxxxxxx", {WORK: "_____ ##########", UNKNOWN: "_______  #######"})
    other = tell("", ".===============", {})["input_series"]
    test["input_series"] += [each | {"series": each["series"].replace("web1", "web2")} for each in other]
    check(tmp_path, [test])


def check(tmp_path, tests):
    if not shutil.which("promtool"):
        pytest.skip("promtool is not installed")
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
