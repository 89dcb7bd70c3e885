"""Finds host names of endpoints that cannot be resolved, to explain a failure. It never takes long."""

import threading
import time
from collections.abc import Iterable
from typing import Final

from ..core.endpoints import parse
from .lookups import addresses_of

LOOK_UP_S: Final = 1.0
"""How long resolving all names may take. A resolver that needs longer is no help to a waiting user."""


def host_of(endpoint: str) -> str:
    """Return the host of an endpoint for a resolver: an address without brackets."""
    return parse(endpoint)[0].strip("[]")


def unresolved(endpoints: Iterable[str], timeout_s: float = LOOK_UP_S) -> list[str]:
    """Return the hosts of these endpoints for which no address was found in time."""
    hosts = list(dict.fromkeys(map(host_of, endpoints)))
    found: set[str] = set()

    def look_up(host: str) -> None:
        if addresses_of(host):
            found.add(host)

    # a lookup cannot be cancelled: use daemon threads, which do not keep the program from ending
    threads = [threading.Thread(target=look_up, args=(host,), name="lessor-names", daemon=True) for host in hosts]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + timeout_s
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return [host for host in hosts if host not in found]


def why_unresolved(endpoints: Iterable[str], timeout_s: float = LOOK_UP_S) -> str:
    """Return a text that names the hosts that cannot be resolved, "" if all can."""
    names = [repr(host) for host in unresolved(endpoints, timeout_s)]
    return f"the host name{'s' * (len(names) > 1)} {', '.join(names)} cannot be resolved" if names else ""
