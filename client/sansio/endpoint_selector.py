"""Chooses the endpoint to try next, from redirects and from what has recently failed."""

from collections.abc import Callable

from ...core.wire.requests import Redirect
from .causes import Failures
from .cluster import LeaderLocator
from .redial import Redialer, to_address
from .timers import Timers

CONNECT_TIMEOUT_MS = 250
"""How long sends to the target may fail before the client moves on, even if no error is reported: the DNS lookup or the
connection attempt may hang. An unconnected address that is known only from a redirect is skipped immediately, since
clients outside the nodes' network can never reach it."""

FAILURE_COOLDOWN_MS = 2_000
"""How long a node is avoided after a disconnect or a timeout, unless it responds again. The other nodes may still
redirect to it because they have not noticed the failure yet."""


class EndpointSelector:
    """The known endpoints, and the one that is presumed to reach the leader."""

    def __init__(self, endpoints: list[str], timers: Timers, *, is_foreign: Callable[[str], bool]) -> None:
        """Target the first endpoint; redirects may add more."""
        self.configured = tuple(endpoints)
        self.endpoints = list(endpoints)
        self.target = self.endpoints[0]
        self.locator = LeaderLocator(endpoints)
        self.redialer = Redialer(timers, endpoints)
        self.failures = Failures(timers)
        self._timers = timers
        self._is_foreign = is_foreign
        self._responded: set[str] = set()  # endpoints that have responded at least once
        self._timed_out_at_ms: dict[str, int] = {}  # when each endpoint timed out; cleared once it responds
        self._send_failing_since_ms: int | None = None
        self._broken_at_ms: dict[str, int] = {}
        self._redirects = 0  # redirects followed since the last response
        self._advertised = ""  # the leader's address from a redirect, unless it is a configured endpoint
        self._leader_lost_at_ms: int | None = None  # when the current search for the leader started
        self._epoch = 0  # the latest membership epoch seen in a redirect

    def switch(self, endpoint: str) -> None:
        self.target, self._send_failing_since_ms = endpoint, None

    def skip_target(self, *, prefer_known: bool = False) -> str:
        """Record that the target does not reach the leader, and return the endpoint to try instead."""
        self.locator.exclude(self.target)  # if it failed long ago, its cooldown has already ended
        return self.next_endpoint(prefer_known=prefer_known)

    def is_suspect(self, endpoint: str) -> bool:
        """Return whether an endpoint has sent nothing since it timed out."""
        return endpoint in self._timed_out_at_ms

    def record_packet(self, endpoint: str) -> bool:
        """Record that an endpoint is responding. Return whether it was suspect."""
        self._broken_at_ms.pop(endpoint, None)
        if endpoint in self.failures.since_ms:
            self.failures.forget(endpoint)
        self._responded.add(endpoint)
        if endpoint == self.target:
            self._send_failing_since_ms = None
        return self._timed_out_at_ms.pop(endpoint, None) is not None

    def record_response(self) -> None:
        self._redirects, self._advertised, self._leader_lost_at_ms = 0, "", None
        if self.failures.since_ms:
            self.failures.forget(*self.failures.since_ms)

    def record_timeout(self) -> None:
        self._timed_out_at_ms[self.target] = self._timers.now_ms
        self.failures.record(self.target)

    def add_spare(self) -> None:
        """After a timeout, offer another connection to the target's address, unless there is another node to ask."""
        others = [*filter(self.locator.is_configured, self.endpoints), *self.redialer.spares]
        is_connected = self._send_failing_since_ms is None  # otherwise, the socket redials by itself
        if is_connected and all(self.is_suspect(other) or self.is_broken(other) for other in others):
            self.redialer.add_spare(self.target)

    def record_close(self, endpoint: str) -> None:
        """Forget the failures of a connection that the client has closed. The next one may reach another node."""
        self._timed_out_at_ms.pop(endpoint, None)
        self._broken_at_ms.pop(endpoint, None)

    def record_connect(self, endpoint: str) -> bool:
        """Record a new connection. Return whether requests should go to it now."""
        self._broken_at_ms.pop(endpoint, None)
        self.failures.forget(endpoint)
        return endpoint in (self.target, self._advertised)

    def record_disconnect(self, endpoint: str, refusal: str, cause: str) -> None:
        """Record a broken or failed connection.

        Repeated failures do not extend the cooldown: the node may come back, or its host may have another address,
        which is tried only when the client sends.
        """
        self._broken_at_ms.setdefault(endpoint, self._timers.now_ms)
        self.failures.record(endpoint, cause, refusal)

    def drop_advertised_target(self) -> bool:
        """After a failed send, give up the target if it is known only from a redirect. Return whether it was."""
        if self.target == self._advertised:
            self._broken_at_ms[self.target] = self._timers.now_ms
        return self.target == self._advertised

    def record_send_failure(self) -> bool:
        """Record that the target is not connected. Return whether that has lasted too long."""
        if self._send_failing_since_ms is None:
            self._send_failing_since_ms = self._timers.now_ms
        return self._timers.now_ms - self._send_failing_since_ms >= CONNECT_TIMEOUT_MS

    def locate_leader(self, redirect: Redirect) -> str:
        """Return where to look for the leader that the target has named, or "" if it knows none."""
        self.redialer.record_redirect(self.target, redirect)
        if not redirect.endpoint:
            self._redirects = 0  # the next leader is worth following at once
            return ""
        address = self.locator.locate(
            redirect.leader,
            redirect.endpoint,
            to_address(self.target),
            is_broken=self.is_broken,
            is_unresponsive=self._is_unresponsive,
        )
        self._advertised = "" if self.locator.is_configured(address) else address
        if address not in self.endpoints and not self.is_broken(address):
            self.endpoints.append(address)
        return address

    def count_redirect(self) -> bool:
        """Return whether to follow a redirect at once. Two nodes that redirect to each other must not cause a loop."""
        self._redirects += 1
        return self._redirects <= len(self.endpoints)

    def learn_members(self, redirect: Redirect) -> None:
        """Replace the discovered endpoints with a newer list, keeping any that are configured or in use."""
        if redirect.epoch <= self._epoch:
            return
        self._epoch, members = redirect.epoch, redirect.members
        in_use = (self.target, self._advertised)
        known = [endpoint for endpoint in self.endpoints if self.locator.is_configured(endpoint) or endpoint in in_use]
        self.endpoints[:] = [*known, *[endpoint for endpoint in members if endpoint not in known]]

    def is_broken(self, endpoint: str) -> bool:
        return self._is_recent(self._broken_at_ms.get(endpoint)) or self._is_foreign(endpoint)

    def next_endpoint(self, *, prefer_known: bool = False) -> str:
        """Return the next endpoint in rotation, preferring those that have not recently failed or timed out.

        With `prefer_known`, and whenever the leader has only just been lost, discovered addresses that have never
        responded come last, since clients outside the nodes' network cannot reach them.
        """
        if self._leader_lost_at_ms is None:
            self._leader_lost_at_ms = self._timers.now_ms
        prefer_known |= self._is_recent(self._leader_lost_at_ms)
        endpoints = [*self.endpoints, *self.redialer.spares]
        start = endpoints.index(self.target) + 1 if self.target in endpoints else 0  # it may be a former member
        rotation = [*endpoints[start:], *endpoints[:start]]

        def rank(other: str) -> tuple[bool, bool, bool]:
            known = self.locator.is_configured(to_address(other)) or other in self._responded
            return self.is_broken(other), self._is_unresponsive(other), prefer_known and not known

        return min(rotation, key=rank)

    def _is_unresponsive(self, endpoint: str) -> bool:
        return self._is_recent(self._timed_out_at_ms.get(endpoint))

    def _is_recent(self, at_ms: int | None) -> bool:
        return at_ms is not None and self._timers.now_ms - at_ms <= FAILURE_COOLDOWN_MS
