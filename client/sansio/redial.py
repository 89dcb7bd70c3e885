"""Decides when to dial an address again. It may be a load balancer's, where each connection can reach another node.

A connection is replaced only after its node has said that it is not the leader. A silent node may be a slow leader, so
its connection stays open, and the client opens a *spare* one beside it. A spare is named `ADDRESS#N`, and the rest of
the client treats it as one more endpoint.
"""

from collections.abc import Callable, Sequence
from typing import Final

from ...core.wire.requests import Redirect
from .timers import Timers

QUICK_REDIALS_MAX: Final = 24
"""How often to redial at once for one leader. A random choice among five nodes finds it in 99.5% of such searches."""

REDIAL_INTERVAL_MS: Final = 500
"""The pace after that, and while no leader is known. Most elections end sooner, and so cause no handshakes."""

NODE_LIST_MIN: Final = 3
"""This many addresses are probably one for each node, so trying the next one is quicker than redialing."""

SPARES_MAX: Final = 3
"""Bounds the extra connections that each client opens to a leader that is merely slow."""


def to_address(endpoint: str) -> str:
    """Return the address to dial for an endpoint, which may be a spare."""
    return endpoint.partition("#")[0]


class Redialer:
    """Tracks the connections to the configured addresses that may lead to several nodes."""

    def __init__(self, timers: Timers, addresses: Sequence[str]) -> None:
        self.is_enabled = False
        self.spares: list[str] = []
        self._timers = timers
        self._addresses = frozenset(addresses)
        self._is_direct = False  # the latest known leader's own address is configured
        self._redirecting_since_ms: dict[str, int] = {}
        self._to_close: dict[str, None] = {}
        self._leader = self._redials = 0

    def record_redirect(self, endpoint: str, redirect: Redirect) -> None:
        if redirect.endpoint:
            self._is_direct = redirect.endpoint in self._addresses
            if redirect.leader != self._leader:
                self._leader, self._redials = redirect.leader, 0
        if not self._may_be_shared(endpoint):
            return
        waited_ms = self._timers.now_ms - self._redirecting_since_ms.setdefault(endpoint, self._timers.now_ms)
        is_quick = redirect.endpoint and self._redials < QUICK_REDIALS_MAX and len(self._addresses) < NODE_LIST_MIN
        if is_quick or waited_ms >= REDIAL_INTERVAL_MS:
            self._redials += bool(redirect.endpoint)
            self._to_close[endpoint] = None
            del self._redirecting_since_ms[endpoint]

    def record_leader(self, endpoint: str) -> None:
        self._redials = 0
        self._redirecting_since_ms.clear()
        self._to_close.pop(endpoint, None)  # its node was elected just after it redirected

    def add_spare(self, endpoint: str) -> None:
        """Offer another connection to the address of a silent endpoint."""
        if self._may_be_shared(endpoint) and len(self.spares) < SPARES_MAX:
            names = (f"{to_address(endpoint)}#{number}" for number in range(SPARES_MAX))
            self.spares.append(next(name for name in names if name not in self.spares))

    def pop_unwanted(self, is_needed: Callable[[str], bool]) -> list[str]:
        """Return the connections to close: those that reached the wrong node, and the spares that are not needed."""
        if not self._to_close and not self.spares:
            return []
        idle = [spare for spare in self.spares if not is_needed(spare)]
        self.spares = [spare for spare in self.spares if spare not in idle]
        unwanted, self._to_close = [*self._to_close, *idle], {}
        return unwanted

    def _may_be_shared(self, endpoint: str) -> bool:
        return self.is_enabled and not self._is_direct and to_address(endpoint) in self._addresses
