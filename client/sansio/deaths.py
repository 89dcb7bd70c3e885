"""The requests of a client with a session directory: it binds its sessions to its file, and reports dead clients.

The files are not handled here. Their owner calls `start` once it has made a first scan for the current `cluster`.
"""

from collections.abc import Callable, Sequence
from typing import Final

from ...core import limits
from ...core.wire import versions
from ...core.wire.commands import BindSession, ReportDeaths
from ...core.wire.results import DeathsReported, Done
from ...core.wire.verifiers import derive_verifier
from .calls import ResultOrError
from .protocol import Protocol

FIRST_SCAN_MS_MAX: Final = 2_000
"""How long the first claim waits for the first scan and its report. A hung file system must not stop all locks."""

BIND_RETRY_MS: Final = 1_000

OnReported = Callable[[list[bytes]], None]
"""Receives the secrets for which nothing is left to end. The others have to be reported again, or by another key."""


class DeathReporter:
    def __init__(self, protocol: Protocol) -> None:
        self._protocol = protocol
        self._verifier = 0
        self._started_for = self._ready_for = 0  # clusters
        protocol.on_session_opened = self._on_session_opened

    @property
    def cluster(self) -> int:
        """The cluster's identity, or 0 until it is known to accept reports."""
        protocol = self._protocol
        return protocol.history.cluster if protocol.state_version >= versions.DEATH_REPORTS else 0

    def start(self, secret: bytes | None, dead: Sequence[bytes], *, on_done: OnReported) -> None:
        """Use the secret of this client's locked file, if it has one. New claims proceed once `dead` are reported."""

        def done(reported: list[bytes]) -> None:
            if cluster == self.cluster:
                self._ready_for = cluster
                self._protocol.hold_new_work(0)
            on_done(reported)

        self._started_for = cluster = self.cluster
        self._verifier = 0 if secret is None else derive_verifier(secret)
        self._bind()
        self.report(dead, on_done=done)

    def report(self, dead: Sequence[bytes], *, on_done: OnReported) -> None:
        """Report the secrets of unlocked files. This outlasts an outage."""
        self._send(tuple(dead), [], on_done)

    def _send(self, left: tuple[bytes, ...], reported: list[bytes], on_done: OnReported) -> None:
        def done(result: ResultOrError) -> None:
            if not isinstance(result, DeathsReported):
                on_done(reported)
            elif result.is_complete:
                accepted = [secret for index, secret in enumerate(secrets) if index not in result.refused]
                self._send(left[len(secrets) :], reported + accepted, on_done)
            else:
                self._send(left, reported, on_done)

        if secrets := left[: limits.DEATHS_PER_REPORT_MAX]:
            self._protocol.call(ReportDeaths(secrets), on_done=done)
        else:
            on_done(reported)

    def _on_session_opened(self) -> None:
        if self.cluster not in (0, self._ready_for):
            self._protocol.hold_new_work(self._protocol.now_ms + FIRST_SCAN_MS_MAX)
        self._bind()

    def _bind(self) -> None:
        protocol = self._protocol
        if self._verifier and self._started_for == self.cluster and protocol.session and protocol.ends_with_process:
            protocol.call(BindSession(self._verifier), on_done=self._on_bound)

    def _on_bound(self, result: ResultOrError) -> None:
        if not isinstance(result, Done) and not self._protocol.closed:
            self._protocol.call_at(self._bind, self._protocol.now_ms + BIND_RETRY_MS)
