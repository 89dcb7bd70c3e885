"""Keeps an idle client with a session directory informed of its cluster's identity.

Only responses carry it, and a client without a session sends nothing. It would never learn that the cluster was
replaced, and so would not report the deaths there.
"""

from typing import Final

from ....core.wire.commands import Validate
from ..cluster import History
from ..protocol import Protocol

CHECK_MS: Final = 5_000
"""Longer than the default interval between pings, so that a client with a session sends nothing more."""


class ClusterChecks:
    def __init__(self, protocol: Protocol) -> None:
        self._protocol = protocol
        self._asked_in: History | None = None
        self._heard_clock_ms = 0  # the lease clock in the latest response, as of the previous check
        self._has_timer = False

    def update(self) -> None:
        """Call this before each batch of requests is sent."""
        protocol = self._protocol
        if not self._has_timer:
            self._set_timer()
        if not protocol.state_version and self._asked_in != protocol.history:
            self._ask()  # the client has just started, its requests have failed, or they have reached a new cluster

    def _set_timer(self) -> None:
        self._has_timer = True
        self._protocol.call_at(self._check, self._protocol.now_ms + CHECK_MS)

    def _check(self) -> None:
        self._set_timer()
        if self._protocol.anchor.clock_ms == self._heard_clock_ms:
            self._ask()
        self._note_clock()

    def _ask(self) -> None:
        protocol = self._protocol
        if not protocol.list_calls():  # otherwise the response to a pending request brings the same news
            self._asked_in = protocol.history
            # Every access key may send this request, and it needs no session.
            call = protocol.call(Validate(1), on_done=self._note_clock)
            call.is_quiet = bool(protocol.state_version)  # until the first response, the endpoints may be wrong

    def _note_clock(self, _result: object = None) -> None:
        self._heard_clock_ms = self._protocol.anchor.clock_ms
