"""Health checks and metrics of real nodes, as seen by a monitoring system."""

import json
import re
import threading
from collections import Counter
from collections.abc import Callable, Iterator

import promql_parser
import pytest
import yaml

import lessor
from lessor.actors.expiry_timer import ExpiryTimerActor
from lessor.actors.monitoring.metrics import COUNTERS, GAUGES, REJECTION_COUNTERS
from lessor.actors.monitoring.monitor import Monitor
from lessor.actors.node import Node
from lessor.core import limits
from lessor.core.diagnostics import capacity
from lessor.core.diagnostics.health import LIVENESS_TIMEOUT_S, READINESS_TIMEOUT_S
from lessor.core.wire.commands import Describe
from lessor.core.wire.requests import Busy, Request

from ..docs.manual import page_with
from ..support.platforms import needs_linux
from ..support.project import ROOT
from ..support.sockets import RawClient, make_context
from ..support.waiting import until
from .conftest import Nodes

ClusterFactory = Callable[[int], Nodes]
Samples = dict[str, float]
"""Sample values, keyed by metric name and labels."""

FAMILY = re.compile(r"^# HELP (lessor_\S+) (.*)\n# TYPE \1 (\w+)$", re.MULTILINE)
DOCUMENTED, _, OF_THE_EXPORTER = page_with("| reason |").text.partition("## Work metrics")
LABELLED = re.compile(r"(\w+){(\w+)=")

DASHBOARD = json.loads((ROOT / "examples/monitoring/dashboard.json").read_text(encoding="utf-8"))
GROUPS = yaml.safe_load((ROOT / "examples/monitoring/alerts.yml").read_text(encoding="utf-8"))["groups"]
ALERTS = [alert for group in GROUPS for alert in group["rules"]]


def get_page(monitor: Monitor, name: str) -> tuple[int, str]:
    response = getattr(monitor, name)()
    return response.status.value, response.body.decode()


def samples(monitor: Monitor) -> Samples:
    status, text = get_page(monitor, "metrics")
    assert status == 200, text
    lines = (line.rpartition(" ") for line in text.splitlines() if not line.startswith("#"))
    return {name: float(value) for name, _, value in lines}


@pytest.fixture
def ready_node(nodes: ClusterFactory) -> tuple[Node, Monitor]:
    """A node that is ready, and its monitor."""
    node = nodes(1).start()
    monitor = Monitor(node)
    monitor.poll()
    until(lambda: get_page(monitor, "ready")[0] == 200, "the node to be ready")
    return node, monitor


def test_a_node_is_alive_before_it_starts_and_ready_once_it_follows_a_leader(nodes: ClusterFactory) -> None:
    cluster = nodes(3)
    cluster.start(1)
    monitor = Monitor(cluster.running[1])
    assert get_page(monitor, "live") == (200, "alive\n")
    assert get_page(monitor, "ready")[0] == 503
    assert get_page(monitor, "ready")[1].startswith("not ready: node 1 is starting; ")
    assert get_page(monitor, "metrics") == (503, "the node is starting\n")
    monitor.poll()
    until(lambda: "no leader is known" in get_page(monitor, "ready")[1], "the node to miss a leader")
    before = samples(monitor)
    assert before['lessor_condition{name="no_majority"}'] == 1
    assert before["lessor_ready"] == before["lessor_leading"] == 0
    cluster.start(2, 3)
    until(lambda: get_page(monitor, "ready")[0] == 200, "the node to be ready")
    assert samples(monitor)["lessor_ready"] == 1
    cluster.stop(2, 3)
    until(lambda: "no leader is known" in get_page(monitor, "ready")[1], "the node to miss the leader")
    assert get_page(monitor, "live") == (200, "alive\n")


@pytest.mark.slow
def test_a_hanging_role_is_reported_by_name(ready_node: tuple[Node, Monitor], monkeypatch: pytest.MonkeyPatch) -> None:
    _, monitor = ready_node
    monkeypatch.setattr(ExpiryTimerActor, "report_to", lambda self, reader: None)
    for _ in range(LIVENESS_TIMEOUT_S + 1):
        monitor.poll()
    assert "the expiry timer of node 1 has not responded for " in get_page(monitor, "live")[1]
    assert get_page(monitor, "live")[0] == get_page(monitor, "ready")[0] == 503
    assert READINESS_TIMEOUT_S < LIVENESS_TIMEOUT_S


@pytest.mark.slow
def test_documented_metrics_match_those_served(ready_node: tuple[Node, Monitor]) -> None:
    labels = {label[1]: f" by {label[2]}" for label in map(LABELLED.match, samples(ready_node[1])) if label}
    text = get_page(ready_node[1], "metrics")[1]
    served = [
        f"| `{name}`{labels.get(name, '')} | {kind} | {meaning} |" for name, meaning, kind in FAMILY.findall(text)
    ]
    assert served == [line for line in DOCUMENTED.splitlines() if line.startswith("| `lessor_")]


def test_every_metric_changes_with_use(ready_node: tuple[Node, Monitor], monkeypatch: pytest.MonkeyPatch) -> None:
    node, monitor = ready_node
    series = samples(monitor).keys()
    for name in (*GAUGES, *COUNTERS, *REJECTION_COUNTERS):
        node.counters.increment(name)
    monkeypatch.setattr(capacity, "STATE_WARNING_RATIO", -1)  # a condition that leaves the node ready
    with make_context() as context, RawClient(context, node.endpoints) as raw_client, monkeypatch.context() as patched:
        patched.setattr(limits, "GATEWAY_IN_FLIGHT_MAX", 0)
        assert isinstance(raw_client.request(Request(0, 1, 1, Describe("default", ("x",)))), Busy)

    def zero_metrics() -> list[str]:
        totals: Counter[str] = Counter()
        for name, value in samples(monitor).items():
            if name.startswith("lessor_") and "_bucket{" not in name and not name.endswith("_sum"):
                totals[name.partition("{")[0]] += value
        return [name for name, total in totals.items() if not total]

    assert {"lessor_losses_total", "lessor_wait_seconds_count", "lessor_waiting"} <= set(zero_metrics())
    with lessor.connect(node.endpoints) as client, lessor.connect(node.endpoints) as other:
        client.acquire("short", ttl=0.1, detached=True, auto_renew=False)
        client.once("y", keep="1h")(lambda: None)()
        limited = client.rate_limit("z", 1, per="1h", timeout=0)(lambda: None)
        limited()
        with pytest.raises(lessor.AcquireTimeout):
            limited()
        held = client.acquire("x", ttl=60)
        waiting = threading.Thread(target=other.acquire, args=("x",), kwargs={"ttl": 60})
        waiting.start()
        until(lambda: zero_metrics() == [], "all metrics to move")
        held.release()
        waiting.join()
    assert samples(monitor).keys() == series, "no use of a node may add time series, which Prometheus keeps for long"


@pytest.mark.slow
def test_each_call_of_a_rate_limit_is_counted_once(ready_node: tuple[Node, Monitor]) -> None:
    node, monitor = ready_node
    with lessor.connect(node.endpoints) as client:

        def call(timeout: float) -> None:
            with client.rate_limit("a", 1, per="1h", timeout=timeout) & client.rate_limit("b", 1, per="1h"):
                pass

        call(0)
        for timeout in (0, 0.05):
            with pytest.raises(lessor.AcquireTimeout):
                call(timeout)
    values = samples(monitor)
    assert values["lessor_rate_limit_wait_seconds_count"] == 1
    assert values["lessor_rate_limit_refusals_total"] == 2
    assert values["lessor_wait_seconds_count"] == 0


@pytest.mark.slow
def test_the_documented_loss_reasons_are_complete(ready_node: tuple[Node, Monitor]) -> None:
    served = re.findall(r'lessor_losses_total{reason="(\w+)"}', get_page(ready_node[1], "metrics")[1])
    documented = DOCUMENTED.partition("| reason |")[2].partition("\n\n")[0]
    assert served == re.findall(r"^\| `(\w+)` \|", documented, re.MULTILINE)


def queries() -> Iterator[str]:
    for panel in DASHBOARD["panels"]:
        yield from (target["expr"].replace("$__rate_interval", "1m") for target in panel.get("targets", ()))
    yield from (alert["expr"] for alert in ALERTS)


def selected_series(query: str) -> Iterator[tuple[str, str, str]]:
    """Yield each metric in a query, once without labels and once for every label value that it selects."""
    selectors: list[promql_parser.VectorSelector] = []
    promql_parser.walk(
        promql_parser.parse(query),
        lambda part: selectors.append(part) if isinstance(part, promql_parser.VectorSelector) else None,
    )
    for selector in selectors:
        if selector.name == "ALERTS":  # Prometheus's own
            continue
        yield selector.name, "", ""
        for matcher in selector.matchers.matchers:
            if matcher.name != "job":  # Prometheus adds this label
                yield from ((selector.name, matcher.name, value) for value in matcher.value.split("|"))


@pytest.mark.slow
def test_a_node_counts_the_members(ready_node: tuple[Node, Monitor]) -> None:
    assert samples(ready_node[1])["lessor_members"] == 1


@pytest.mark.slow
@needs_linux("the process metrics")
def test_the_dashboard_and_the_alerts_use_only_existing_metrics(ready_node: tuple[Node, Monitor]) -> None:
    served = {"up", *samples(ready_node[1])}  # Prometheus adds `up` itself
    served |= set(re.findall(r"^\| `(\w+)`", OF_THE_EXPORTER, re.MULTILINE))  # tests/web/ checks that table
    served.add('lessor_work_healthy{kind="spread"}')
    served |= {name.partition("{")[0] for name in served}
    referenced = {part for query in queries() for part in selected_series(query)}
    unknown = {
        part for part in referenced if (f'{part[0]}{{{part[1]}="{part[2]}"}}' if part[1] else part[0]) not in served
    }
    assert unknown == set()
    assert {("lessor_events_total", "kind", "renewed"), ("process_open_fds", "", ""), ("up", "", "")} <= referenced


def test_the_alert_for_a_full_state_uses_the_right_limit() -> None:
    (alert,) = (alert for alert in ALERTS if alert["alert"] == "LessorStateNearlyFull")
    assert alert["expr"] == f"lessor_state_bytes > 0.8 * {limits.STATE_BYTES_MAX}"
    assert f"lessor_marks > 0.8 * {limits.MARKS_MAX}" in [alert["expr"] for alert in ALERTS]
