"""Reports the spreads and jobs that are not doing their work.

A spread without replicas may be retired, and a limit that throttles is doing its work, so those are only mentioned.
"""

from typing import Final

from ....core.diagnostics.conditions import WARNING
from ....core.text import format_command, format_shell_name
from ...sansio.work.reading import Work, get_kind, needs_attention
from ...sansio.work.states import State
from ..formatting import pluralize
from ..work import advise, summarize
from .model import GOOD, WORK, Finding, ProbedCluster
from .names import abbreviate

WARNINGS_MAX: Final = 10
"""One dead scheduler can make hundreds of jobs overdue, which would bury the findings about the cluster."""


def check_work(cluster: ProbedCluster) -> list[Finding]:
    reading, endpoints = cluster.probe.work, ",".join(cluster.probe.user_endpoints)
    ls = format_command("ls --work --all", endpoints=endpoints)
    troubled = [work for work in reading.work if needs_attention(work) and work.state != State.STOPPED]
    findings = []
    for work in troubled[:WARNINGS_MAX]:
        show = format_command("show", work.path, namespace=work.namespace, endpoints=endpoints)
        text = f"the {get_kind(work)} {_format_name(work)} is {work.state}: {summarize(work)}"
        findings.append(Finding(WARNING, WORK, text, f"{advise(work)}; see `{show}`"))
    if more := len(troubled[WARNINGS_MAX:]):
        findings.append(Finding(WARNING, WORK, f"more jobs and spreads need attention: {more}", f"see `{ls}`"))
    if reading.serious_gaps:
        text = f"the reading of spreads, jobs and rate limits is incomplete: {'; '.join(reading.serious_gaps)}"
        findings.append(Finding(WARNING, WORK, text, f"if time ran out, raise --request-timeout, or use `{ls}`"))
    for state, noun, effect in (
        (State.STOPPED, "spread", "without replicas"),
        (State.THROTTLING, "rate limit", "throttling"),
    ):
        if names := [_format_name(work) for work in reading.work if work.state == state]:
            findings.append(
                Finding(GOOD, WORK, f"{pluralize(len(names), noun)} {effect}: {abbreviate(names)}", f"see `{ls}`")
            )
    return findings + [Finding(GOOD, WORK, gap, "`lessor show` reads any one name") for gap in reading.limit_gaps]


def _format_name(work: Work) -> str:
    return f"{format_shell_name(work.path)} in namespace {work.namespace!r}"
