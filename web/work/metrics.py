"""The Prometheus metrics of `lessor web`, as listed in docs/reference/metrics.md.

The state is not a label, because each change would restart an alert's `for`. Rate limits have no series, because there
may be one for each user.
"""

from collections.abc import Iterator
from typing import Final

from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from ...client.sansio.work.jobs import JobStatus
from ...client.sansio.work.reading import Reading, Work, get_kind, needs_attention
from ...client.sansio.work.spreads import SpreadStatus
from ...core.text import join_path

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

LABELS: Final = ("lessor_namespace", "name")
"""Kubernetes sets a label `namespace` of its own."""


def render(reading: Reading, age_s: float) -> bytes:
    class Gauges(Collector):
        def collect(self) -> Iterator[Metric]:
            return _collect(reading, age_s)

    registry = CollectorRegistry()
    registry.register(Gauges())
    return generate_latest(registry)


def _collect(reading: Reading, age_s: float) -> Iterator[Metric]:
    yield GaugeMetricFamily("lessor_work_reading_age_seconds", "Time since the last successful reading began.", age_s)
    yield GaugeMetricFamily(
        "lessor_work_reading_complete",
        "Whether that reading covered all jobs and spreads: 1 or 0.",
        not reading.serious_gaps,
    )
    healthy = _gauge("work_healthy", "0 if the job or spread needs attention, and otherwise 1.", "kind")
    shards = _gauge("spread_shards", "Shards that the spread's replicas list.")
    owned = _gauge("spread_shards_owned", "Shards that a responsive replica holds.")
    failing = _gauge("spread_shards_failing", "Shards whose handlers keep failing.")
    success = _gauge("job_last_success_timestamp_seconds", "When the job last succeeded, or 0 if it never has.")
    failures = _gauge("job_failures", "Runs that have failed or been killed since the job last succeeded.")
    for work in reading.work:
        labels = _get_labels(work)
        if isinstance(work, SpreadStatus):
            shards.add_metric(labels, work.shards)
            owned.add_metric(labels, work.owned)
            failing.add_metric(labels, work.failing)
        elif isinstance(work, JobStatus):
            success.add_metric(labels, (work.succeeded_ms or 0) / 1000)
            failures.add_metric(labels, work.record.failures)
        else:
            continue
        healthy.add_metric([*labels, get_kind(work)], not needs_attention(work))
    yield from (healthy, shards, owned, failing, success, failures)


def _gauge(name: str, help_text: str, *labels: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"lessor_{name}", help_text, labels=[*LABELS, *labels])


def _get_labels(work: Work) -> list[str]:
    """Spell the name as `--path` does, so that the name "a/b" and the path ("a", "b") get different series."""
    return [work.namespace, join_path(work.path).removeprefix("/")]
