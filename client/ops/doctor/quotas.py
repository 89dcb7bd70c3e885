"""Warns before a namespace or a key reaches a quota. Marks can fill one slowly, over days of healthy operation."""

from collections.abc import Iterator
from typing import NamedTuple

from ....core.diagnostics.capacity import STATE_WARNING_RATIO
from ....core.diagnostics.conditions import WARNING
from ....core.text import format_command
from ...operations import Namespace
from .model import GOOD, Finding, ProbedCluster


class _Usage(NamedTuple):
    owner: str
    used: int
    limit: int
    unit: str
    setting: str
    marks: str  # how much of it they take, if they take any and the cluster says so
    namespace: str = ""


def is_crowded(namespace: Namespace) -> bool:
    return _is_nearly_full(namespace.claims, namespace.claims_max)


def check_quotas(cluster: ProbedCluster) -> list[Finding]:
    """Even a full quota is only a warning, because the cluster still serves everyone else."""
    endpoints = ",".join(cluster.probe.user_endpoints)
    findings = [_describe(each, endpoints) for each in _list_usage(cluster) if _is_nearly_full(each.used, each.limit)]
    if cluster.probe.quotas.are_keys_hidden:
        findings.append(Finding(GOOD, "quotas", "the quotas of keys were not checked; that needs an operator's key"))
    return findings


def _is_nearly_full(used: int, limit: int) -> bool:
    return limit > 0 and used > STATE_WARNING_RATIO * limit


def _describe(usage: _Usage, endpoints: str) -> Finding:
    ls = format_command(
        "ls --marks" if usage.namespace else "ls --all --marks", namespace=usage.namespace, endpoints=endpoints
    )
    cause, effect = f"{usage.owner} uses {usage.used} of its {usage.limit} {usage.unit}", "new ones are refused"
    remedy = f"raise {usage.setting}, or use fewer; `{ls}` lists the marks"
    if usage.marks:
        cause += f" ({usage.marks})"
        effect += ", except that locks and jobs may exceed it by up to a fifth"
        clear = format_command(
            "break NAME --marks --below --reason TEXT", namespace=usage.namespace or "NAMESPACE", endpoints=endpoints
        )
        remedy += f", and `{clear}` clears them"
    return Finding(WARNING, "quotas", f"{cause}; {'at the limit, ' * (usage.used < usage.limit)}{effect}", remedy)


def _list_usage(cluster: ProbedCluster) -> Iterator[_Usage]:
    quotas, claims = cluster.probe.quotas, "claims and marks"
    for namespace in quotas.namespaces:
        name, setting = namespace.name, "--claims-max with `lessor namespace alter NAMESPACE`"
        totals = quotas.marks.get(name)
        marks = "" if totals is None else _format_counts(totals.units + totals.waiting, totals.count - totals.units)
        yield _Usage(f"namespace {name!r}", namespace.claims, namespace.claims_max, claims, setting, marks, name)
    for key in quotas.keys:
        owner, marks = f"key {key.name!r}", _format_counts(key.permits, key.other_marks)
        yield _Usage(
            owner, key.claims_used, key.rule.quota.claims, claims, "--claims with `lessor keys allow KEY`", marks
        )
        marks = marks and f"{key.mark_bytes} for {marks}"
        yield _Usage(
            owner, key.bytes_used, key.bytes_max, "bytes for records", "--bytes with `lessor keys allow KEY`", marks
        )


def _format_counts(permits: int, other_marks: int) -> str:
    counts = {"permits of rate limits": permits, "marks of `once` and jobs": other_marks}
    return " and ".join(f"{count} {kind}" for kind, count in counts.items() if count)
