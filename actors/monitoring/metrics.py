"""The metrics of a node, for Prometheus. docs/monitoring.md lists them.

No label takes a value that users choose, such as the name of a lock: each value costs memory in Prometheus for ever.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib import metadata
from itertools import accumulate
from typing import Any, Final

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from ...core.diagnostics.conditions import Kind, prevents_readiness
from ...core.effects import Role
from ...core.histogram import Histogram
from ...core.paxos.learner import Summary
from ...core.state.statistics import Tally
from ...core.wire.requests import Condition
from ..links import NodeCounters

KIND: Final = "text/plain; version=0.0.4; charset=utf-8"
"""The text format that every version of Prometheus reads. Names and labels here need nothing of later ones."""

GAUGES: Final = {
    "disk_free_bytes": ("disk_free_bytes", "Free space of the disk with the node's data."),
    "connections_open": ("connections", "Open connections of clients and other nodes."),
    "state_bytes": ("state_bytes", "Size of all sessions, leases and other records."),
}
"""Counters of the node that can fall: the name of the metric, and its help."""

COUNTERS: Final = {
    "answers_dropped": ("answers_dropped", "Answers that could not be sent, since their client was gone or too slow."),
    "packets_sent": ("packets_sent", "Packets sent to other nodes."),
    "packets_dropped": ("packets_dropped", "Packets that could not be sent to another node."),
    "journal_writes": ("journal_writes", "Records written to the journal."),
    "connections_refused": ("connections_refused", "Connections ended for lack of file descriptors."),
    "handshakes_failed": ("handshakes_failed", "Connections that ended before their handshake."),
}
"""Counters that only rise."""

REFUSED: Final = (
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
"""Counters of what a node refused to read."""


class Metrics(Collector):
    """Makes the metrics of one node."""

    def __init__(
        self, counters: NodeCounters, roles: Mapping[Role, Any], conditions: Callable[[], Sequence[Condition]]
    ) -> None:
        """Read them from the node's counters, and from the shells of its roles, which may start later."""
        self._counters = counters
        self._roles = roles
        self._conditions = conditions
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def text(self) -> bytes:
        """Return all metrics in the text format. All roles must have started."""
        return generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics. The registry calls this."""
        yield _gauge("info", "The version of the node.", 1, version=metadata.version("lessor"))
        conditions = self._conditions()
        ready = not any(map(prevents_readiness, conditions))
        yield _gauge("ready", "Whether the node is ready, as /readyz says: 1 or 0.", ready)
        yield _of_conditions(conditions)
        gateway, acceptor, learner = (self._roles[role] for role in (Role.GATEWAY, Role.ACCEPTOR, Role.LEARNER))
        summary = gateway.core.summary
        yield _gauge("leading", "Whether the node leads: 1 or 0.", gateway.core.leads)
        yield _gauge("chosen_slot", "The last slot of the log that the node knows to be chosen.", summary.chosen_upto)
        yield _gauge("applied_slot", "The last slot of the log that the node has applied.", summary.applied_upto)
        yield _counter("requests", "Requests answered by the node while it led.", gateway.core.answered)
        yield _counter(
            "requests_busy",
            "Requests refused because too many were under way, or a client sent more than its quota.",
            gateway.core.busy,
        )
        yield _seconds("journal_commit", "Time of each write to the journal, with its fsync.", acceptor.commit_ms)
        yield _seconds("apply", "Time to apply the log entries that arrived together.", learner.apply_ms)
        yield _seconds("save", "Time of each write to the lease tables.", learner.save_ms)
        counts = dict(self._counters.all())
        for name, (metric, text) in GAUGES.items():
            yield _gauge(metric, text, counts.get(name, 0))
        for name, (metric, text) in COUNTERS.items():
            yield _counter(metric, text, counts.get(name, 0))
        refused = {name: counts.get(name, 0) for name in REFUSED}
        yield _counters("refused", "What the node refused to read, by kind.", "kind", refused)
        yield from _of_cluster(summary, learner.core.state.context.tally)


def _of_conditions(conditions: Sequence[Condition]) -> Metric:
    family = GaugeMetricFamily("lessor_condition", "Whether the node reports this condition: 1 or 0.", labels=["name"])
    for kind in Kind:
        family.add_metric([kind.value], any(condition.name == kind for condition in conditions))
    return family


def _of_cluster(summary: Summary, tally: Tally) -> Iterator[Metric]:
    """Yield what all nodes find alike, since it follows from the log."""
    yield _gauge("sessions", "Open sessions.", summary.sessions)
    yield _gauge("leases", "Leases that are held.", summary.held)
    yield _gauge("waiting", "Requests that wait for a lease.", summary.waiting)
    yield _histogram("queue_ahead", "Requests ahead of each one that had to wait.", tally.queue_places)
    yield _seconds("wait", "Time from each request for a lease to its grant.", tally.waits_ms)
    yield _seconds("hold", "Time from each grant to its end.", tally.holds_ms)
    yield _seconds("expiry_lateness", "Time from each deadline of a lease or session to its end.", tally.lateness_ms)
    yield _counters("losses", "Leases that their holder lost, by reason.", "reason", tally.losses)
    yield _counters("events", "Events, by kind.", "kind", tally.events)
    yield _histogram("batch_commands", "Commands in each batch of the log.", tally.batch_commands)
    yield _counter("leader_changes", "How often a node began to lead.", tally.leaders)


def _gauge(name: str, text: str, value: float, **labels: str) -> Metric:
    family = GaugeMetricFamily(f"lessor_{name}", text, labels=list(labels))
    family.add_metric(list(labels.values()), value)
    return family


def _counter(name: str, text: str, value: float) -> Metric:
    return CounterMetricFamily(f"lessor_{name}", text, value=value)


def _counters(name: str, text: str, label: str, values: Mapping[str, float]) -> Metric:
    family = CounterMetricFamily(f"lessor_{name}", text, labels=[label])
    for value, count in values.items():
        family.add_metric([value], count)
    return family


def _seconds(name: str, text: str, milliseconds: Histogram) -> Metric:
    return _histogram(f"{name}_seconds", text, milliseconds, 1_000)


def _histogram(name: str, text: str, histogram: Histogram, unit: int = 1) -> Metric:
    bounds = (*(str(bound / unit) for bound in histogram.bounds), "+Inf")
    buckets = list(zip(bounds, accumulate(histogram.counts), strict=True))
    return HistogramMetricFamily(f"lessor_{name}", text, buckets, histogram.total / unit)
