"""Warns before a namespace or a key reaches a quota. Marks can fill one slowly, over days of healthy operation."""

from collections.abc import Iterator

from ....core.diagnostics.capacity import STATE_WARNING_RATIO
from ....core.diagnostics.conditions import WARNING
from ....core.text import format_command
from .model import Finding, ProbedCluster


def check_quotas(cluster: ProbedCluster) -> list[Finding]:
    """Even a full quota is only a warning, because the cluster still serves everyone else."""
    ls = format_command("ls --all --marks", endpoints=",".join(cluster.probe.user_endpoints))
    return [
        Finding(
            WARNING,
            "quotas",
            f"{owner} uses {used} of its {limit} {unit}; {'at the limit, ' * (used < limit)}new ones are refused",
            f"raise {setting}, or use fewer; `{ls}` lists the marks",
        )
        for owner, used, limit, unit, setting in _list_usage(cluster)
        if limit and used > STATE_WARNING_RATIO * limit
    ]


def _list_usage(cluster: ProbedCluster) -> Iterator[tuple[str, int, int, str, str]]:
    quotas, claims = cluster.probe.quotas, "claims and marks"
    for namespace in quotas.namespaces:
        setting = "--claims-max with `lessor namespace alter`"
        yield f"namespace {namespace.name!r}", namespace.claims, namespace.claims_max, claims, setting
    for key in quotas.keys:
        owner = f"key {key.name!r}"
        yield owner, key.claims_used, key.rule.quota.claims, claims, "--claims with `lessor keys allow`"
        yield owner, key.bytes_used, key.bytes_max, "bytes for records", "--bytes with `lessor keys allow`"
