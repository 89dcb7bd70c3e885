"""The message of an error: the cause, whether the request may have taken effect (P9), and what to do."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from ..client.errors import (
    KeyRefused,
    LimitDiffers,
    NamespaceExists,
    NoSuchNamespace,
    NoSuchSemaphore,
    NotCovered,
    SemaphoreExists,
    Unavailable,
)
from ..client.status import ask_status
from ..core.diagnostics.conditions import Kind, why_unavailable
from ..core.diagnostics.diagnosis import WAY_OUT
from ..transport.fd_limits import NoDescriptors
from ..transport.resolver import why_unresolved
from .options import DEFAULT_ENDPOINTS
from .output import printable

STATUS_TIMEOUT_S: Final = 1.0

REMEDIES: Final[dict[type[Exception], str]] = {
    NoSuchNamespace: "`lessor namespaces` lists them, `lessor namespace create` creates one",
    NoSuchSemaphore: "`lessor semaphores` lists them, `lessor semaphore create` creates one",
    NamespaceExists: "`lessor namespace alter` changes its settings",
    SemaphoreExists: "`lessor semaphore update` changes its data, and `lessor semaphore resize` its limit",
    LimitDiffers: "omit the limit if the semaphore was created",
    NotCovered: "to write a register you need a write lease on its name, or on a path above it",
}
"""What to do, by the kind of the error."""


def explain(error: Exception, endpoints: Sequence[str] = (), *, changes: bool = True) -> str:
    """Return the message of an error.

    Args:
        error: the error.
        endpoints: the endpoints of the request. If it had no answer, their status shows why.
        changes: whether the request could change anything.
    """
    text = str(error)
    if isinstance(error, KeyRefused):
        return text
    indefinite = getattr(error, "indefinite", False)
    missing = what_is_missing(endpoints) if endpoints and (indefinite or isinstance(error, Unavailable)) else ""
    if isinstance(error, Unavailable):
        text = f"the service is unavailable: {missing or text}"
    elif missing:
        text += f"; {missing}"
    if indefinite and changes:
        text += "; the request may have taken effect"
    remedy = REMEDIES.get(type(error))
    return f"{text}; {remedy}" if remedy else text


def what_is_missing(endpoints: Sequence[str]) -> str:
    """Ask the nodes for their status, and return why the service cannot answer; "" if it can."""
    try:
        cluster = ask_status(endpoints, STATUS_TIMEOUT_S)
    except NoDescriptors as error:
        return str(error)
    if cluster.answers and cluster.leader:
        return ""
    if cluster.answers:
        outage = why_unavailable(cluster.conditions, leader=0)
        if outage is not None and outage.name not in (Kind.NO_MAJORITY, Kind.NO_LEADER):
            return printable(str(outage))
        way_out = f". {WAY_OUT}" if outage is not None and outage.name == Kind.NO_MAJORITY else ""
        silent = [node.endpoint for node in cluster.nodes if node.answer is None]
        who = f", and {', '.join(silent)} {'does' if len(silent) == 1 else 'do'} not answer" if silent else ""
        return f"no leader is known{who} (is a majority of the nodes running?){way_out}"
    refusals = [node.error for node in cluster.nodes if node.refused]
    if refusals:
        return refusals[0]
    text = f"no node answers at {', '.join(endpoints)}"
    if why := why_unresolved(endpoints):
        text += f"; {why}"
    elif list(endpoints) == [DEFAULT_ENDPOINTS]:
        text += ", the default; set --endpoints or LESSOR_ENDPOINTS to the addresses of your nodes"
    return text


# A clear error for commands that need the server packages, which the base install does not include.

PACKAGES: Final = frozenset({"pykka", "prometheus_client", "sqlite_utils"})


class ServerMissing(Exception):
    """A command needs the server, which is not installed."""


@contextmanager
def needs_server(what: str) -> Iterator[None]:
    """Wrap an import of the server, and raise a clear error if it is not installed.

    Raises:
        ServerMissing: a package of the extra `lessor[server]` is missing.
    """
    try:
        yield
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] not in PACKAGES:
            raise
        raise ServerMissing(
            f'{what} needs the server, and {error.name} is not installed; run: pip install "lessor[server]"'
        ) from None


def require_server(what: str) -> None:
    """Check that the server is installed, before another process fails because it is not.

    Raises:
        ServerMissing: a package of the extra `lessor[server]` is missing.
    """
    with needs_server(what):
        from ..actors import node  # noqa: F401 - the import is the check
