"""Error messages that state the cause, whether the request may have taken effect, and how to fix the problem."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from ..client.errors import (
    KeyRefused,
    LimitDiffers,
    NamespaceExists,
    NoSuchNamespace,
    NoSuchSemaphore,
    SemaphoreExists,
    Unavailable,
)
from ..client.ops.status import ClusterStatus, query_status
from ..core.diagnostics.conditions import ConditionKind, find_outage
from ..core.diagnostics.diagnosis import RECOVERY_HINT
from ..core.endpoints import DEFAULT_ENDPOINTS
from ..core.extras import explain_install, is_server_extra_missing
from ..platforms.fd_limits import NoDescriptors
from ..transport.local.endpoint import find_directory
from ..transport.resolver import describe_unresolved_hosts
from .output import printable

STATUS_TIMEOUT_S: Final = 1.0

DEV_HINT: Final = "run `lessor serve --dev` to start a node for development"

HINTS: Final[dict[type[Exception], str]] = {
    NoSuchNamespace: "`lessor namespaces` lists them; `lessor namespace create` creates one",
    NoSuchSemaphore: "`lessor semaphores` lists them; `lessor semaphore create` creates one",
    NamespaceExists: "`lessor namespace alter` changes its settings",
    SemaphoreExists: "`lessor semaphore update` changes its data, and `lessor semaphore resize` its limit",
    LimitDiffers: "omit the limit for a semaphore that was created explicitly",
}


class MissingExtra(Exception):
    """A command requires an extra, such as `lessor[server]`, that is not installed."""

    def __init__(self, problem: str, extra: str) -> None:
        super().__init__(f"{problem}; {explain_install(extra)}")


def explain_error(error: Exception, endpoints: Sequence[str] = (), *, read_only: bool = False) -> str:
    """Build the message to print for an error.

    If the request got no response, query `endpoints` to find out why. Set `read_only` if it has no side effects.
    """
    text = str(error)
    if isinstance(error, KeyRefused):
        return text
    indefinite = getattr(error, "indefinite", False)
    outage = diagnose_outage(endpoints) if endpoints and (indefinite or isinstance(error, Unavailable)) else ""
    if isinstance(error, Unavailable):
        text = f"the service is unavailable: {outage or text}"
    elif outage:
        text += f"; {outage}"
    if indefinite and not read_only:
        text += "; the request may have taken effect"
    hint = HINTS.get(type(error))
    return f"{text}; {hint}" if hint else text


def diagnose_outage(endpoints: Sequence[str], *, suggest_recovery: bool = True) -> str:
    """Query the nodes for their status and explain why the service is unavailable. Return "" if it is available.

    `suggest_recovery` passes on the disaster recovery advice that the nodes give once the majority has long been lost.
    """
    try:
        cluster = query_status(endpoints, STATUS_TIMEOUT_S)
    except (NoDescriptors, KeyRefused) as error:
        return str(error)
    if cluster.responses and cluster.leader:
        return ""
    if cluster.responses:
        if fault := describe_leaderless_fault(cluster):
            return fault
        outage = find_outage(cluster.conditions, leader=0)
        advice = f". {RECOVERY_HINT}" if suggest_recovery and outage and RECOVERY_HINT in outage.remedy else ""
        down = [node.endpoint for node in cluster.nodes if node.response is None]
        detail = f", and {', '.join(down)} {'is' if len(down) == 1 else 'are'} not responding" if down else ""
        return f"no leader is known{detail} (is a majority of the nodes running?){advice}"
    if refusal := find_key_refusal(cluster):
        return refusal
    text = f"no response from {', '.join(endpoints)}"
    if directory := find_directory(endpoints):
        text += f"; its node is running, but is paused or hung; see the log in {directory}"
    elif dns_error := describe_unresolved_hosts(endpoints):
        text += f"; {dns_error}"
    elif list(endpoints) == [DEFAULT_ENDPOINTS]:
        text += f" (the default); set --endpoints or LESSOR_ENDPOINTS to the addresses of your nodes, or {DEV_HINT}"
    return text


def describe_leaderless_fault(cluster: ClusterStatus) -> str:
    """Return why a cluster has no leader, or "" if it is only holding an election or lacks a majority."""
    outage = find_outage(cluster.conditions, leader=0)
    is_specific = outage is not None and outage.name not in (ConditionKind.NO_MAJORITY, ConditionKind.NO_LEADER)
    return printable(str(outage)) if is_specific else ""


def find_key_refusal(cluster: ClusterStatus) -> str:
    """Return the error of the first node that refused the client's key or requires one, or "" if none did."""
    return next((node.error for node in cluster.nodes if node.key_refused), "")


@contextmanager
def guard_import(extra: str, *packages: str) -> Iterator[None]:
    """Wrap an import, and raise `MissingExtra` if it fails because one of the extra's packages is missing."""
    try:
        yield
    except ModuleNotFoundError as error:
        if (package := str(error.name).partition(".")[0]) not in packages:
            raise
        raise MissingExtra(f"{package} is not installed", extra) from None


@contextmanager
def guard_server_import(feature: str) -> Iterator[None]:
    """Like `guard_import`, for the server extra. The message names the feature that requires it."""
    try:
        yield
    except ModuleNotFoundError as error:
        if not is_server_extra_missing(error):
            raise
        raise MissingExtra(f"{feature} requires the server extra ({error.name} is not installed)", "server") from None


def require_server(feature: str) -> None:
    """Raise `MissingExtra` up front, instead of letting a child process fail with an import error."""
    with guard_server_import(feature):
        from ..actors import node  # noqa: F401 - the import is the check
