"""Finds the addresses of host names without ever waiting for long.

A resolver waits about five seconds for an answer that was lost. So each lookup has a thread of its own, and another one
may begin before it has ended. All connections to a host share what was found.
"""

import ipaddress
import os
import threading
import time
from collections.abc import Iterable
from functools import partial
from socket import AF_INET6, SOCK_STREAM
from time import monotonic
from typing import Final

from ..core.endpoints import parse
from . import native

getaddrinfo = native.original("socket", "getaddrinfo")  # gevent's would start a thread pool for each lookup

EVERY_S: Final = 0.5
"""How often a name is looked up while its host is not reached, or the name cannot be resolved. A container may have
another address after a restart."""

AT_ONCE_MAX: Final = 10
"""So many lookups of one name may be under way: as many as begin while the first one waits for a lost answer."""

FIRST_S: Final = 0.02
"""How long a new connection waits for the first answer, which most resolvers have at once."""


def addresses_of(host: str) -> list[str]:
    """Return the addresses of a host, none if it has none. This may take many seconds."""
    try:
        found = getaddrinfo(host, None, type=SOCK_STREAM)
    except (OSError, UnicodeError):
        return []
    return list(
        dict.fromkeys(f"[{address[0]}]" if family == AF_INET6 else str(address[0]) for family, *_, address in found)
    )


class Host:
    """What is known of one host name."""

    def __init__(self, name: str) -> None:
        """Start without a lookup."""
        self._name = name
        self._lock = native.allocate_lock()
        self._unanswered = native.allocate_lock()  # held until the first lookup has ended
        self._unanswered.acquire()
        self._answered = False
        self.found: list[str] = []
        """The latest addresses."""
        self.found_by = 0
        """The number of the lookup that found them."""
        self.begun = 0
        """How many lookups have begun."""
        self._under_way = 0
        self._begun_at = -EVERY_S

    def look_up(self) -> None:
        """Look the name up, unless the last lookup has just begun."""
        with self._lock:
            if monotonic() - self._begun_at < EVERY_S or self._under_way >= AT_ONCE_MAX:
                return
            self._begun_at = monotonic()
            try:
                native.start_thread(partial(self._look_up, self.begun + 1), "lessor-names")
            except RuntimeError:
                return  # the system allows no more threads now
            self.begun += 1
            self._under_way += 1

    def addresses(self) -> list[str]:
        """Return the latest addresses. Look the name up again if that was long ago."""
        self.look_up()
        return self.found

    def first_addresses(self) -> list[str]:
        """Return the latest addresses; wait a moment for the first answer."""
        found = self.addresses()
        if not found and self._unanswered.acquire(timeout=max(0.0, self._begun_at + FIRST_S - monotonic())):
            self._unanswered.release()
        return self.found

    def _look_up(self, number: int) -> None:
        found = addresses_of(self._name)
        with self._lock:
            self._under_way -= 1
            if found and number > self.found_by:
                self.found, self.found_by = found, number
            if not self._answered:
                self._answered = True
                self._unanswered.release()


_hosts: dict[str, Host] = {}


def host(name: str) -> Host:
    """Return what all connections to this host share."""
    return _hosts.setdefault(name, Host(name))


def reset_after_fork() -> None:
    """Forget all hosts: the threads of their lookups exist only in the parent."""
    _hosts.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=reset_after_fork)


# Tries the addresses of an endpoint one after another until one answers.
#
# A node may listen on one address of its host name only, and get another one when it starts again. ZeroMQ gets only
# addresses: it would look a name up in the thread that serves its connections, and a lost answer would hold them all
# up.
#
# ZeroMQ also connects again by itself, to the same address. By then it may belong to another container, such as another
# node or this one. So after each new connection the name is looked up once more, and then regularly, since a resolver
# may give old answers for a while.


TIMEOUT_S: Final = 0.2
"""How long an address may take to answer before the next one is tried. Doubled after each round, for distant hosts."""

TIMEOUT_S_MAX: Final = 3.0
"""Longest time for one address, and how long an address that once answered may be unreachable before others are
tried."""

DOUBT_S: Final = 10.0
"""How often a name is looked up while there is a connection."""

DOUBT_MOVED_S: Final = 60.0
"""The same after such a lookup has led to another address: names of load balancers have others at each lookup."""


def _parts(endpoint: str) -> tuple[str, str]:
    """Return the host and the port of a valid endpoint.

    `endpoints.parse` would refuse the highest ports, which are no base ports.
    """
    name, _, port = endpoint.removeprefix("tcp://").rpartition(":")
    return name.strip("[]"), port


def literal(endpoint: str) -> bool:
    """Return whether the host of an endpoint is an address, not a name."""
    try:
        ipaddress.ip_address(_parts(endpoint)[0])
    except ValueError:
        return False
    return True


def plain(endpoint: str) -> str:
    """Return an endpoint with an address in its shortest form: ZeroMQ reports them so, but IPv4 as IPv6.

    >>> plain("tcp://[::ffff:10.0.0.1]:7411"), plain("tcp://[fd00:0::1]:7411")
    ('tcp://10.0.0.1:7411', 'tcp://[fd00::1]:7411')
    """
    host, port = _parts(endpoint)
    address = ipaddress.ip_address(host)
    address = getattr(address, "ipv4_mapped", None) or address
    return f"tcp://[{address}]:{port}" if address.version == 6 else f"tcp://{address}:{port}"


def look_up(endpoint: str) -> list[str]:
    """Return an endpoint for each address of the host, none if it has none. This may take many seconds."""
    name, port = _parts(endpoint)
    return [f"tcp://{address}:{port}" for address in addresses_of(name)]


class Addresses:
    """The address to try for one connection. The thread that owns the connection reports whether it is up."""

    def __init__(self, endpoint: str) -> None:
        """Look up the name."""
        self.endpoint = endpoint
        self.all_tried = False
        name, self._port = _parts(endpoint)
        self._host = host(name)
        self._known = self._host.first_addresses()
        self._remaining = self._places()
        self._unreached_since: float | None = None
        self._timeout_s = TIMEOUT_S
        self._doubt_at = 0.0  # when to look the name up though there is a connection
        self._doubted_since: int | None = None  # how many lookups had begun by then
        self._moved = False  # to another address, and not connected there yet
        self.address = self._remaining.pop(0) if self._remaining else ""
        """Where to connect; "" while no address is known."""

    def connected(self) -> None:
        """Note that there is a new connection."""
        if not self._moved:
            self._doubt_at = monotonic()
        self._moved = False
        self._doubted_since = None

    def reached(self) -> str | None:
        """Note that the connection is up. Return another address if the host has moved from this one."""
        self._unreached_since = None
        self._timeout_s = TIMEOUT_S_MAX
        self._remaining = []
        now = monotonic()
        if now < self._doubt_at:
            return None
        if self._doubted_since is None:
            self._doubted_since = self._host.begun
        if self._host.found_by <= self._doubted_since:
            self._host.look_up()  # it is under way, or the name cannot be resolved now
            return None
        self._doubted_since = None
        self._doubt_at = now + DOUBT_S
        self._known = self._host.found
        if self.address in self._places():
            return None
        self._moved = True
        self._doubt_at = now + DOUBT_MOVED_S
        return self._move(now)

    def unreached(self) -> str | None:
        """Note that the connection is not up. Return the next address if it is time to try it."""
        now = monotonic()
        if self._unreached_since is None:
            self._unreached_since = now
        known = self._host.addresses()
        if set(known) != set(self._known):
            self._known = known
            self._remaining = self._others()
            if self.address not in self._places():
                return self._move(now)
        if not known or now - self._unreached_since < self._timeout_s:
            return None
        if not self._remaining:
            self.all_tried = True
            self._timeout_s = min(2 * self._timeout_s, TIMEOUT_S_MAX)
            self._remaining = [*self._others(), self.address]
        return self._go_on(now)

    def _move(self, now: float) -> str | None:
        """Try the addresses that are known now, from the first one on."""
        self._timeout_s = TIMEOUT_S
        self._remaining = self._places()
        return self._go_on(now)

    def _places(self) -> list[str]:
        return [f"tcp://{address}:{self._port}" for address in self._known]

    def _others(self) -> list[str]:
        return [place for place in self._places() if place != self.address]

    def _go_on(self, now: float) -> str | None:
        self._unreached_since = now
        before, self.address = self.address, self._remaining.pop(0)
        return self.address if self.address != before else None


# Finds host names of endpoints that cannot be resolved, to explain a failure. It never takes long.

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
