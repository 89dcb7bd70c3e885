"""A node's Prometheus metrics, as listed in docs/reference/metrics.md.

Labels never carry user-chosen values such as lock names, because each distinct value creates a new time series.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any, Final

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from ...core import release
from ...core.diagnostics.conditions import ConditionKind, prevents_readiness
from ...core.effects import Role
from ...core.histogram import Histogram
from ...core.state.history.statistics import Statistics
from ...core.wire.messages import Summary
from ...core.wire.requests import Condition
from ..acceptor import AcceptorActor
from ..gateway import GatewayActor
from ..learner import LearnerActor
from ..links import NodeCounters

GAUGES: Final = {
    "disk_free_bytes": ("disk_free_bytes", "Free space on the node's data disk."),
    "connections_open": ("connections", "Open connections from clients and other nodes."),
    "state_bytes": ("state_bytes", "Size of all sessions, leases and other records."),
    "marks": ("marks", "Marks, including the permits of rate limits."),
}
"""Node counters that can decrease, mapped to their metric name and help text."""

COUNTERS: Final = {
    "answers_dropped": ("answers_dropped", "Responses dropped because the client had disconnected or was too slow."),
    "packets_sent": ("packets_sent", "Packets sent to other nodes."),
    "packets_dropped": ("packets_dropped", "Packets that could not be sent to another node."),
    "journal_writes": ("journal_writes", "Records written to the journal."),
    "connections_refused": ("connections_refused", "Connections closed for lack of file descriptors."),
    "handshakes_failed": ("handshakes_failed", "Connections that closed before completing the handshake."),
}
"""Node counters that only increase, mapped to their metric name and help text."""

# These names are part of the public interface, so they cannot be changed.
REJECTION_COUNTERS: Final = (
    "packets_malformed",
    "packets_foreign",
    "packets_of_strangers",
    "messages_malformed",
    "messages_misplaced",
    "messages_endless",
    "subscriptions_endless",
    "connections_flooding",
    "snapshots_refused",
    "keys_missing",
    "keys_unknown",
    "keys_removed",
)
"""Node counters for rejected input, exported as the `kind` label of `lessor_refused_total`."""


class Metrics(Collector):
    """Collects one node's metrics."""

    content_type: Final = "text/plain; version=0.0.4; charset=utf-8"
    """The text format that all Prometheus versions support. Our names and labels do not require a newer one."""

    def __init__(
        self, counters: NodeCounters, roles: Mapping[Role, Any], get_conditions: Callable[[], Sequence[Condition]]
    ) -> None:
        """`roles` is filled in by the caller as the roles start."""
        self._counters = counters
        self._roles = roles
        self._get_conditions = get_conditions
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def render(self) -> bytes:
        """Return all metrics in the text format. All roles must have started."""
        return generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        yield _gauge("info", "The node's lessor version.", 1, version=release.__version__)
        conditions = self._get_conditions()
        ready = not any(map(prevents_readiness, conditions))
        yield _gauge("ready", "Whether the node is ready according to /readyz: 1 or 0.", ready)
        yield _condition_gauge(conditions)
        gateway: GatewayActor = self._roles[Role.GATEWAY]
        acceptor: AcceptorActor = self._roles[Role.ACCEPTOR]
        learner: LearnerActor = self._roles[Role.LEARNER]
        summary = gateway.core.summary
        members = gateway.links.policy.membership.nodes
        yield _gauge("members", "Number of cluster members that the node knows of.", len(members))
        yield _gauge("leading", "Whether the node is the leader: 1 or 0.", gateway.core.is_leader)
        yield _gauge("chosen_slot", "The highest log slot that the node knows to be chosen.", summary.chosen_upto)
        yield _gauge("applied_slot", "The highest log slot that the node has applied.", summary.applied_upto)
        yield _counter("requests", "Requests that the node has served as leader.", gateway.core.response_count)
        yield _counter(
            "requests_busy",
            "Requests answered as busy, because of load or a request quota. Clients retry them.",
            gateway.core.busy_count,
        )
        refusals = {reason.value: count for reason, count in gateway.core.refusals.counts.items()}
        yield _labeled_counter("requests_refused", "Requests that the node has refused, by reason.", "reason", refusals)
        yield _duration_histogram(
            "journal_commit", "Duration of journal commits, including the fsync.", acceptor.commit_ms
        )
        yield _duration_histogram("apply", "Time to apply a batch of log entries.", learner.apply_ms)
        yield _duration_histogram("save", "Duration of writes to the lease tables.", learner.save_ms)
        counts = dict(self._counters.snapshot())
        for name, (metric, help_text) in GAUGES.items():
            yield _gauge(metric, help_text, counts.get(name, 0))
        for name, (metric, help_text) in COUNTERS.items():
            yield _counter(metric, help_text, counts.get(name, 0))
        refused = {name: counts.get(name, 0) for name in REJECTION_COUNTERS}
        yield _labeled_counter("refused", "Input that the node rejected, by kind.", "kind", refused)
        yield from _collect_cluster_metrics(summary, learner.core.state.context.stats)


def _condition_gauge(conditions: Sequence[Condition]) -> Metric:
    family = GaugeMetricFamily("lessor_condition", "Whether the node reports this condition: 1 or 0.", labels=["name"])
    for kind in ConditionKind:
        family.add_metric([kind.value], any(condition.name == kind for condition in conditions))
    return family


def _collect_cluster_metrics(summary: Summary, stats: Statistics) -> Iterator[Metric]:
    """Yield the metrics that are derived from the log and are therefore identical on every node."""
    yield _gauge("sessions", "Open sessions.", summary.sessions)
    yield _gauge("leases", "Leases currently held.", summary.held)
    yield _gauge("waiting", "Requests waiting for a lease.", summary.waiting)
    yield _histogram("queue_ahead", "Number of requests ahead of a request when it is queued.", stats.queue_positions)
    yield _duration_histogram("wait", "Time from a lease request to its grant.", stats.waits_ms)
    yield _duration_histogram(
        "rate_limit_wait", "Time from a request for a rate limit's permits to their grant.", stats.permit_waits_ms
    )
    yield _counter(
        "rate_limit_refusals",
        "Calls that a rate limit refused, at once or after their timeout. "
        "Refusals that a client repeats by itself are not counted.",
        stats.permit_refusals,
    )
    yield _duration_histogram("hold", "How long leases were held.", stats.holds_ms)
    yield _duration_histogram(
        "expiry_lateness", "Delay between a lease or session deadline and the actual expiry.", stats.lateness_ms
    )
    yield _labeled_counter("losses", "Leases lost by their holders, by reason.", "reason", stats.losses)
    yield _labeled_counter("events", "Events, by kind.", "kind", stats.events)
    yield _histogram("batch_commands", "Commands per log batch.", stats.batch_commands)
    yield _counter("leader_changes", "Number of leader changes.", stats.leaders)


def _gauge(name: str, help_text: str, value: float, **labels: str) -> Metric:
    family = GaugeMetricFamily(f"lessor_{name}", help_text, labels=list(labels))
    family.add_metric(list(labels.values()), value)
    return family


def _counter(name: str, help_text: str, value: float) -> Metric:
    return CounterMetricFamily(f"lessor_{name}", help_text, value=value)


def _labeled_counter(name: str, help_text: str, label: str, values: Mapping[str, float]) -> Metric:
    family = CounterMetricFamily(f"lessor_{name}", help_text, labels=[label])
    for value, count in values.items():
        family.add_metric([value], count)
    return family


def _duration_histogram(name: str, help_text: str, histogram_ms: Histogram) -> Metric:
    return _histogram(f"{name}_seconds", help_text, histogram_ms, divisor=1_000)


def _histogram(name: str, help_text: str, histogram: Histogram, divisor: int = 1) -> Metric:
    bounds = (*(str(bound / divisor) for bound in histogram.bounds), "+Inf")
    buckets = list(zip(bounds, accumulate(histogram.counts), strict=True))
    return HistogramMetricFamily(f"lessor_{name}", help_text, buckets, histogram.total / divisor)
