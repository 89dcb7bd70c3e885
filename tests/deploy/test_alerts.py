"""Prometheus evaluates the supplied alert rules: each kind of trouble fires its alert, and nothing else does."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from lessor.core.diagnostics.conditions import ConditionKind

from ..docs.manual import page_with

RULES = Path(__file__).resolve().parents[2] / "examples/monitoring/alerts.yml"
CRITICAL = ("state_full", "disk_full", "disk_too_slow", "descriptors_exhausted")
OWN_ALERTS = dict.fromkeys(CRITICAL, "LessorOutOfCapacity") | {"member_down": "LessorNodeMissing"}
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
            OWN_ALERTS.get(kind, "LessorConditionPersists"),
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
SPREAD, LEADER = "LessorSpreadDown", "LessorHasNoLeader"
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
        {WORK: "_____ ##### ________"},
    ),
    "a retirement": (
        "----------.......",
        {WORK: "_____ ######## __"},
    ),
    "scrapes that keep failing": (
        "--x--x--x--x--x--x--",
        {WORK: "_____ ##############"},
    ),
    "rare scrapes": (
        "-~~~~-~~~~-~~~~?~~~~?~~~~",
        {WORK: "_____ ######### _________",
         UNKNOWN: "____________________ ####"},
    ),
    "an exporter that dies and restarts": (
        "--------xxxxxxxxxxxxxxx?----+++++",
        {WORK: "_____ ###### ________________  __",
         DOWN: "__________ ############__________"},
    ),
    "a target that disappears": (
        "--------               -----",
        {WORK: "_____ ###### _______________",
         DOWN: "__________ ############_____"},
    ),
    "an outage of the service": (
        "--------===============----",
        {WORK: "_____ ###########__________",
         UNKNOWN: "_______________  ######____"},
    ),
    "an outage of the service with healthy work": (
        "+++===============+++",
        {UNKNOWN: "__________  ######___"},
    ),
    "incomplete readings": (
        "--------????????x?????....",
        {WORK: "_____ ###### _____________",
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


Series = dict[str, str]


def exporter(target: str, healthy: str = "0x30", age: str = "5x30", **shards: str) -> Series:
    """Return the series of an exporter that reports one spread. By default, all of its 12 shards are running."""
    spread = f'{target},lessor_namespace="shop",name="feeds"'
    return {
        f"up{{{target}}}": "1x30",
        f"lessor_work_reading_complete{{{target}}}": "1x30",
        f"lessor_work_reading_age_seconds{{{target}}}": age,
        f'lessor_work_healthy{{{spread},kind="spread"}}': healthy,
        f"lessor_spread_shards{{{spread}}}": shards.get("listed", "12x30"),
        f"lessor_spread_shards_owned{{{spread}}}": shards.get("owned", "12x30"),
        f"lessor_spread_shards_failing{{{spread}}}": shards.get("failing", "0x30"),
    }


def cluster(labels: str, leader: int | None = 1, more: Series | None = None, *, is_up: bool = True) -> Series:
    """Return the series of three nodes, whose names are the same in every cluster. A # in `labels` is their number."""
    series = {}
    for node in (1, 2, 3):
        target = f'{labels},instance="h#"'.replace("#", str(node))
        exported = {"lessor_leading": f"{int(node == leader)}x30"} | (more or {}) if is_up else {}
        for metric, values in (exported | {"up": f"{int(is_up)}x30"}).items():
            name, _, label = metric.partition(" ")
            series[f"{name}{{{target},{label}}}"] = values
    return series


def commits(fast: str, total: str) -> Series:
    buckets = {"0.1": fast, "1": total, "+Inf": total}
    return {f'lessor_journal_commit_seconds_bucket le="{bound}"': values for bound, values in buckets.items()}


def with_failed_scrapes(series: Series) -> Series:
    """Make every third scrape fail. The series must be constant."""
    constants = {name: values.removesuffix("x30") for name, values in series.items()}
    return {name: " ".join([value, value, "stale"] * 10) for name, value in constants.items()}


def with_values(series: Series, expected: list[dict[str, object]]) -> dict[str, object]:
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": expected}


def count_firing(selector: str, minute: int, count: int) -> dict[str, object]:
    """Expect this many alerts. The selector is a pattern for their name, and then any labels."""
    alert, _, labels = selector.partition(" ")
    return {
        "expr": f'count(ALERTS{{alertstate="firing",alertname=~"{alert}",{labels}}}) or vector(0)',
        "eval_time": f"{minute}m",
        "exp_samples": [{"labels": "{}", "value": count}],
    }


PROD, STAGING = 'namespace="prod"', 'namespace="staging"'
PROD_NODES, STAGING_NODES = f'job="lessor",{PROD}', f'job="lessor",{STAGING}'
PROD_WEB, STAGING_WEB = f'job="lessor-work",instance="web",{PROD}', f'job="lessor-work",instance="web",{STAGING}'
WEB1, WEB2 = 'job="lessor-work",instance="web1",env="prod"', 'job="lessor-work",instance="web2",env="prod"'
CUT_OFF = "5x8 65+60x22"
SITES = {
    # The series, and then how many alerts must be firing in certain minutes.
    "an alert keeps its target's labels": (
        exporter(WEB1, owned="0x30"),
        {f'{WORK} env="prod"': {12: 1}, f'{SPREAD} env="prod"': {12: 1}},
    ),
    "two exporters raise one alert": (
        exporter(WEB1, owned="0x30") | exporter(WEB2, owned="0x30"),
        {WORK: {12: 1}, SPREAD: {12: 1}},
    ),
    "an exporter that is cut off hides no cure": (
        exporter(WEB1, "0x12 1x18", owned="0x12 12x18") | exporter(WEB2, age=CUT_OFF, owned="0x30"),
        {WORK: {12: 1, 21: 0}, SPREAD: {12: 1, 21: 0}},
    ),
    "an exporter that is cut off hides no fault": (
        exporter(WEB1, "1x12 0x18") | exporter(WEB2, "1x30", age=CUT_OFF),
        {WORK: {22: 1}},
    ),
    "one shard fails": (exporter(WEB1, failing="1x30"), {WORK: {12: 1}, SPREAD: {12: 0}}),
    "one shard fails, and then the replicas stop": (
        exporter(WEB1, failing="1x9 0x20", listed="12x9 0x20", owned="12x9 0x20"),
        {SPREAD: {9: 0, 16: 1}},
    ),
    "one shard fails, and then all do": (exporter(WEB1, failing="1x9 12x20"), {SPREAD: {9: 0, 16: 1}}),
    "one shard fails, and then capacity runs short": (
        exporter(WEB1, failing="1x30", owned="12x9 4x20"),
        {SPREAD: {9: 0, 16: 1}},
    ),
    "half of the shards fail, and then one recovers": (exporter(WEB1, failing="6x9 5x20"), {SPREAD: {9: 1, 10: 0}}),
    "a spread is down, and scrapes keep failing": (
        with_failed_scrapes(exporter(WEB1, owned="0x30")),
        {SPREAD: dict.fromkeys(range(6, 20), 1)},
    ),
    "a spread is stopped and promptly retired": (
        exporter(WEB1, "1x9 0 stale", listed="12x9 0 stale", owned="12x9 0 stale", failing="0x10 stale"),
        {f"{WORK}|{SPREAD}": dict.fromkeys(range(10, 20), 0)},
    ),
    "a list is empty": (exporter(WEB1, "1x30", listed="0x30", owned="0x30"), {"Lessor(Work|Spread).*": {20: 0}}),
    "work fails in two clusters": (
        exporter(PROD_WEB, "1x14 0x16") | exporter(STAGING_WEB),
        {WORK: {12: 1, 25: 2}, f"{WORK} {PROD}": {12: 0, 25: 1}},
    ),
    "work fails in two clusters that differ in another label": (
        exporter(WEB1) | exporter(WEB2.replace("prod", "test")),
        {WORK: {12: 2}},
    ),
    "one cluster's exporter is down": (
        {f"up{{{PROD_WEB}}}": "0x30"} | exporter(STAGING_WEB, "1x30"),
        {DOWN: {5: 1}, f"{DOWN} {PROD}": {5: 1}},
    ),
    "one cluster has no leader": (
        cluster(PROD_NODES, None) | cluster(STAGING_NODES),
        {LEADER: {5: 1}, f"{LEADER} {PROD}": {5: 1}},
    ),
    "one cluster has no leader, by the label cluster": (
        cluster('job="lessor",cluster="eu"', None) | cluster('job="lessor",cluster="us"'),
        {LEADER: {5: 1}, f'{LEADER} cluster="eu"': {5: 1}},
    ),
    "one cluster's nodes are all down": (
        cluster(PROD_NODES, is_up=False) | cluster(STAGING_NODES),
        {LEADER: {5: 1}, f"{LEADER} {PROD}": {5: 1}},
    ),
    "a cluster with its own job has no leader": (
        cluster('job="lessor-prod"', None) | cluster(STAGING_NODES),
        {LEADER: {5: 1}},
    ),
    "no node is a target": ({'up{job="other"}': "1x30"}, {LEADER: {5: 1}}),
    "three nodes without a leader raise one alert": (cluster('job="lessor"', None), {LEADER: {5: 1}}),
    "each node has its own zone": (cluster(f'{PROD_NODES},zone="z#",pod="p#"'), {LEADER: {5: 0}}),
    "one cluster loses leases": (
        cluster(PROD_NODES, more={'lessor_losses_total reason="expired"': "0+9x30"}) | cluster(STAGING_NODES),
        {f"LessorLeasesLost {PROD}": {12: 1}},
    ),
    "one cluster has slow disks": (
        cluster(PROD_NODES, more=commits("0x30", "0+10x30"))
        | cluster(STAGING_NODES, more=commits("0+9000x30", "0+9000x30")),
        {f"LessorJournalSlow {PROD}": {15: 3}},
    ),
    "one cluster keeps changing its leader": (
        cluster(PROD_NODES, more={"lessor_leader_changes_total": "0+1x30"}) | cluster(STAGING_NODES, leader=3),
        {"LessorLeaderChangesOften": {15: 1}},
    ),
}


def nodes(*stories: str, labels: str = PROD_NODES) -> Series:
    """Return the series of a cluster, given a story for each node.

    Each character is one minute, and the last one lasts. The node leads (L), follows (+), is cut off from the others
    (c), is a target that is down (x), is no target (p, as a Pending pod), or has been removed and stopped (.).
    """
    series: dict[str, list[str]] = {}
    for states in zip(*(story.ljust(30, story[-1]) for story in stories), strict=True):
        members = len(states) - states.count(".")
        for node, state in enumerate(states):
            heard = 1 if state == "c" else states.count("L") + states.count("+")
            is_ready = state != "c" and "L" in states
            exported = {
                "up": state != "x",
                "lessor_ready": is_ready,
                "lessor_leading": state == "L",
                "lessor_members": members,
                'lessor_condition name="member_down"': heard < members,
                'lessor_condition name="no_fault_tolerance"': is_ready and heard == members // 2 + 1,
                'lessor_condition name="no_majority"': heard <= members // 2,
            } | dict.fromkeys(("lessor_leases", "lessor_waiting", "lessor_sessions"), 7)
            for metric, value in exported.items():
                name, _, label = metric.partition(" ")
                is_scraped = state in "L+c" or (state, name) == ("x", "up")
                target = f'{labels},instance="h#",pod="p#"'.replace("#", str(node))
                series.setdefault(f"{name}{{{target},{label}}}", []).append(str(int(value)) if is_scraped else "stale")
    return {name: " ".join(values) for name, values in series.items()}


NODE_DOWN, MISSING, NOT_READY = "LessorNodeDown", "LessorNodeMissing", "LessorNodeNotReady"
OUTAGES = {
    # The series, and then for certain minutes, the tile "Nodes not ready" and all alerts that must be firing.
    "a Pending pod": (
        nodes("L", "+", "++" + "p" * 18 + "+"),
        {1: (0, []), 3: (1, []), 4: (1, [MISSING]), 19: (1, [MISSING])} | dict.fromkeys(range(20, 28), (0, [])),
    ),
    "a target that is down": (nodes("L", "+", "++x"), dict.fromkeys(range(3, 20), (1, [NODE_DOWN]))),
    "a target that is down becomes a Pending pod": (
        nodes("L", "+", "++xxxxxxxxxxp"),
        {11: (1, [NODE_DOWN]), 13: (1, [])} | dict.fromkeys(range(14, 25), (1, [MISSING])),
    ),
    "a Pending pod becomes a target that is down": (
        nodes("L", "+", "++ppppppppppx"),
        {11: (1, [MISSING])} | dict.fromkeys(range(13, 25), (1, [NODE_DOWN])),
    ),
    "a node is cut off": (nodes("L", "+", "++c"), {4: (1, [NOT_READY]), 20: (1, [NOT_READY])}),
    "two of three pods are Pending": (nodes("LL+", "++p", "++p"), {20: (3, [LEADER, NOT_READY])}),
    "a second of five pods is Pending": (
        nodes("L", "+", "+", "++p", "++++++++++p"),
        {9: (1, [MISSING]), 20: (2, [MISSING, *["LessorConditionPersists"] * 3])},
    ),
    "one target is down, and another pod is Pending": (
        nodes("L", "+", "+", "++x", "++p"),
        {20: (2, [NODE_DOWN, MISSING])},
    ),
    "one cluster's target hides nothing in another": (
        nodes("L", "+", "++p") | nodes("L", "+", "++x", labels=STAGING_NODES),
        {20: (2, [f"{MISSING} {PROD}", f"{NODE_DOWN} {STAGING}"])},
    ),
    "two clusters miss a pod": (
        nodes("L", "+", "++p", labels='job="lessor",cluster="eu"')
        | nodes("L", "+", "++p", labels='job="lessor",cluster="us"'),
        {20: (2, [f'{MISSING} cluster="eu"', f'{MISSING} cluster="us"'])},
    ),
    "a Pending pod among zones": (nodes("L", "+", "++p", labels=f'{PROD_NODES},zone="z#"'), {20: (1, [MISSING])}),
    "a Pending pod, on a release without lessor_members": (
        {name: values for name, values in nodes("L", "+", "++p").items() if "lessor_members" not in name},
        {20: (1, [MISSING])},
    ),
    "a member is removed": (nodes("L", "+", "+", "++."), dict.fromkeys(range(20), (0, []))),
    "only one node is scraped": (
        {name: values for name, values in nodes("L", "+", "+").items() if "h0" in name},
        {20: (0, [])},
    ),
    "a rolling restart": (
        nodes("LLLLLLp+", "+++x++L", "+p+"),
        {minute: (int(minute in {1, 3, 6}), []) for minute in range(25)},
    ),
    "a pod keeps coming and going": (
        nodes("L", "+", "+p" * 15),
        {9: (1, []), 20: (0, ["LessorConditionPersists"] * 4)},
    ),
}
PANELS = json.loads(RULES.with_name("dashboard.json").read_text(encoding="utf-8"))["panels"]


def tile_shows(title: str, minute: int, value: int | None, of: str = "sum") -> dict[str, object]:
    (target,) = [panel["targets"][0] for panel in PANELS if (panel["type"], panel["title"]) == ("stat", title)]
    query = target["expr"].replace("$job", "lessor")
    if not target.get("instant"):  # Grafana shows the last value of every series in the range
        query = f"last_over_time(({query})[1h:1m])"
    samples = [] if value is None else [{"labels": "{}", "value": value}]
    return {"expr": f"{of}({query})", "eval_time": f"{minute}m", "exp_samples": samples}


@pytest.mark.deep
@pytest.mark.parametrize("name", OUTAGES)
def test_a_lost_node_is_counted_and_reported_once(tmp_path, name):
    series, expected = OUTAGES[name]
    checks = []
    for minute, (not_ready, alerts) in expected.items():
        checks += [tile_shows("Nodes not ready", minute, not_ready), count_firing(".+", minute, len(alerts))]
        checks += [count_firing(alert, minute, alerts.count(alert)) for alert in alerts]
    check(tmp_path, [with_values(series, checks)])


FAILOVER_AND_OUTAGE = ("LLLLLx", "+++++LLLLL+", "++++++++++x")


@pytest.mark.deep
@pytest.mark.parametrize("title", ["Leader", "Leases", "Waiting", "Sessions"])
def test_a_tile_forgets_past_leaders(tmp_path, title):
    checks = [tile_shows(title, minute, count, of="count") for minute, count in {3: 1, 8: 1, 12: None}.items()]
    check(tmp_path, [with_values(nodes(*FAILOVER_AND_OUTAGE), checks)])


def test_every_tile_shows_the_present():
    tiles = [panel for panel in PANELS if panel["type"] == "stat"]
    assert [tile["title"] for tile in tiles if not all(target.get("instant") for target in tile["targets"])] == []


def test_a_fixed_legend_is_not_repeated_for_each_past_leader():
    targets = [target for panel in PANELS if panel["type"] == "timeseries" for target in panel["targets"]]
    queries = [target["expr"] for target in targets if "{{" not in target["legendFormat"]]
    assert [query for query in queries if not query.startswith(("sum(", "histogram_quantile("))] == []


def test_the_graph_of_lateness_says_that_it_omits_outages():
    (panel,) = [panel for panel in PANELS if panel["title"] == "Lateness of expiries"]
    assert "excludes time without a leader" in panel["description"]


def test_every_rule_has_a_scenario():
    groups = yaml.safe_load(RULES.read_text(encoding="utf-8"))["groups"]
    tested = {alert for alert, _, _ in TROUBLES} | {alert for _, alerts in STORIES.values() for alert in alerts}
    assert {rule["alert"] for group in groups for rule in group["rules"]} == tested | {SPREAD}  # which is in SITES


@pytest.mark.deep
def test_each_trouble_fires_exactly_its_alert(tmp_path):
    check(tmp_path, [scenario({}), *(scenario({series: values}, alert) for alert, series, values in TROUBLES)])


@pytest.mark.deep
@pytest.mark.parametrize("name", STORIES)
def test_the_alerts_on_work_begin_and_end_on_time(tmp_path, name):
    check(tmp_path, [tell(name, *STORIES[name])])


@pytest.mark.deep
def test_an_exporter_that_has_been_reached_may_have_any_job(tmp_path):
    names = ("an exporter that dies and restarts", "a target that disappears")
    check(tmp_path, [tell(name, *STORIES[name], job="shop/locks") for name in names])


@pytest.mark.deep
def test_a_job_of_application_workers_is_not_taken_for_an_exporter(tmp_path):
    check(tmp_path, [tell("workers", "xxxxxxxx", {}, job="lessor-workers")])


@pytest.mark.deep
def test_a_warning_remains_if_one_exporter_dies_and_the_other_is_cut_off(tmp_path):
    test = tell("two exporters", "--------xxxxxxxx", {WORK: "_____ ###### ___", UNKNOWN: "_______  #######"})
    other = tell("", ".===============", {})["input_series"]
    test["input_series"] += [each | {"series": each["series"].replace("web1", "web2")} for each in other]
    check(tmp_path, [test])


@pytest.mark.deep
@pytest.mark.parametrize("name", SITES)
def test_alerts_tell_clusters_and_degrees_of_failure_apart(tmp_path, name):
    series, expected = SITES[name]
    checks = [count_firing(selector, *each) for selector, counts in expected.items() for each in counts.items()]
    check(tmp_path, [with_values(series, checks)])


@pytest.mark.deep
def test_the_manuals_rule_fires_from_a_failed_run_until_a_success(tmp_path):
    blocks = re.findall(r"```yaml\n(.*?)```", page_with("alert: InvoicesFailed").text, re.DOTALL)
    (added,) = [yaml.safe_load(block) for block in blocks if "InvoicesFailed" in block]
    rules = tmp_path / "rules.yml"
    rules.write_text(json.dumps({"groups": [{"name": "jobs", "rules": added}]}))
    series = {
        f'lessor_job_failures{{{WEB1},name="invoices"}}': "0 0 1 stale 1 2 0",
        f'lessor_job_failures{{{WEB1},name="other"}}': "1x6",
    }
    checks = [count_firing('InvoicesFailed env="prod"', *each) for each in enumerate([0, 0, 1, 1, 1, 1, 0])]
    check(tmp_path, [with_values(series, checks)], rules)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("series", "shown"),
    [
        pytest.param(exporter(WEB1, "1x30"), 0, id="healthy"),
        pytest.param(exporter(WEB1, owned="9x30"), 3, id="short of capacity"),
        pytest.param(exporter(WEB1, failing="1x30"), 0, id="failing"),
        pytest.param(exporter(WEB1, "1x30", listed="12x9 0x20", owned="12x9 0x20"), 0, id="emptied"),
        pytest.param(exporter(WEB1, "1x9 0x20", listed="12x9 0x20", owned="12x9 0x20"), 12, id="stopped"),
        pytest.param(exporter(WEB1, listed="0x30", owned="0x30"), 1, id="stopped long ago"),
    ],
)
def test_the_graph_of_shards_without_an_owner(tmp_path, series, shown):
    (query,) = [panel["targets"][0]["expr"] for panel in PANELS if panel["title"] == "Shards without an owner"]
    samples = [{"labels": '{lessor_namespace="shop",name="feeds"}', "value": shown}]
    expected = {"expr": query.replace("$work_job", "lessor-work"), "eval_time": "25m", "exp_samples": samples}
    check(tmp_path, [with_values(series, [expected])])


@pytest.mark.parametrize("snippet", ["## Prometheus and Grafana", "## Alerting"])
def test_the_printed_configurations_scrape_as_often_as_grafana_assumes(snippet):
    block = page_with(snippet).text.partition(snippet)[2].partition("```yaml\n")[2].partition("```")[0]
    assert {job["scrape_interval"] for job in yaml.safe_load(block)["scrape_configs"]} == {"15s"}


def check(tmp_path, tests, rules=RULES):
    if not shutil.which("promtool"):
        pytest.skip("promtool is not installed")
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"rule_files": [str(rules)], "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
