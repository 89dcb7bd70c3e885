"""Finds the addresses of host names without ever waiting for long.

A resolver waits about five seconds for an answer that was lost. So each lookup has a thread of its own, and another one
may begin before it has ended. All connections to a host share what was found.
"""

import os
from functools import partial
from socket import AF_INET6, SOCK_STREAM
from time import monotonic
from typing import Final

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
