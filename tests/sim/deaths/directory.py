"""A model of a session directory, whose clients run the production `DeathReporter`, and further faults for them.

Unlike real clients, all of them scan, and none withdraws its file for a session ticket. So reports race with each other
and with takeovers.
"""

from dataclasses import dataclass
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from lessor.client.sansio.extensions.deaths import FIRST_SCAN_MS_MAX, DeathReporter
from lessor.core import limits

from ..clock import MS

if TYPE_CHECKING:
    from ..client import SimClient
    from ..world import World

SCANS_MS: Final = (20, 150, 1500)
"""Pauses between scans. With the longest, a dead client's session often times out first."""

FAULT_EVERY_MS: Final = 250
ABSENCE_MS_MAX: Final = 3_000


@dataclass(frozen=True, slots=True)
class SessionFile:
    client: "SimClient"
    process: str
    cluster: int

    def is_locked(self) -> bool:
        return self.process not in self.client.world.died_us


class Directory:
    def __init__(self, world: "World") -> None:
        self.world = world
        self.rng = Random(f"session directory {world.seed}")
        self.scan_ms = self.rng.choice(SCANS_MS)
        self.files: dict[bytes, SessionFile] = {}  # by secret
        self.process_of: dict[bytes, str] = {}  # by secret, even after its file has been deleted
        self._clients: list[SimClient] = []

    def begin(self) -> None:
        """Give the setting to the first clients. The others are on different hosts."""
        self._clients = self.world.clients[: self.world.options.session_dir]
        for client in self._clients:
            client.presence = Presence(client)
        if self._clients:
            self.world.mark("a session directory")
            if self.world.options.fault_every_ms:
                self._schedule_fault()

    def create_file(self, client: "SimClient", cluster: int) -> bytes:
        secret = self.rng.randbytes(limits.SESSION_KEY_BYTES)
        self.files[secret] = SessionFile(client, client.process, cluster)
        self.process_of[secret] = client.process
        return secret

    def find_dead(self, cluster: int) -> list[bytes]:
        return [secret for secret, file in self.files.items() if file.cluster == cluster and not file.is_locked()]

    def _schedule_fault(self) -> None:
        self.world.call_at(self.world.now_us + self.rng.randrange(2 * FAULT_EVERY_MS * MS), self._inject)

    def _inject(self) -> None:
        world, rng = self.world, self.rng
        if not world.faults_enabled:
            return
        self._schedule_fault()
        client, roll = rng.choice(self._clients), rng.random()
        for_us = rng.randrange(min(3 * world.options.session_timeout_ms, ABSENCE_MS_MAX) * MS)
        has_file = any(file.process == client.process for file in self.files.values())
        is_away = world.now_us < max(client.paused_until_us, client.offline_until_us)
        if not has_file or ((is_away or not client.protocol.leases) and rng.random() < 0.8):
            return  # prefer holders, and let most of them return
        if roll < 0.3:
            world.count_fault("a client with a session file stalled")
            client.pause(for_us)
        elif roll < 0.6:
            world.count_fault("a client with a session file cut off")
            client.drop_connections(for_us)
        else:
            world.count_fault("a client with a session file died")
            if client.protocol.leases and not world.leaders():
                world.mark("a holder's death during an outage")
            client.die()
            world.call_at(world.now_us + for_us, world.faults.revive, client.number)


class Presence:
    """Stands in for `SharedPresence` and its scanner in one process."""

    def __init__(self, client: "SimClient") -> None:
        self._client, self._world, self._directory = client, client.world, client.world.directory
        self._process = client.process
        self._reporter = DeathReporter(client.protocol)
        self._cluster = 0
        self._secret = b""

    def update(self) -> None:
        """Start over in each cluster. A few first scans take longer than the first claim waits."""
        if self._reporter.cluster not in (0, self._cluster):
            self._directory.files.pop(self._secret, None)
            self._cluster, self._secret = self._reporter.cluster, b""
            self._scan_later(self._cluster, FIRST_SCAN_MS_MAX if self._directory.rng.random() < 0.03 else 2)

    def _scan_later(self, cluster: int, about_ms: int) -> None:
        after_us = int(about_ms * MS * self._directory.rng.uniform(0.5, 1.5))
        self._world.call_at(self._world.now_us + after_us, self._scan, cluster)

    def _scan(self, cluster: int) -> None:
        client, world, directory = self._client, self._world, self._directory
        if self._process in world.died_us or client.protocol.closed or cluster != self._cluster:
            return
        dead = directory.find_dead(cluster)
        if world.now_us < client.paused_until_us or cluster != self._reporter.cluster or (self._secret and not dead):
            self._scan_later(cluster, directory.scan_ms)
            return
        client.protocol.now_ms = client.now_ms
        on_done = partial(self._on_reported, cluster, world.now_us)
        if self._secret:
            self._reporter.report(dead, on_done=on_done)
        else:
            self._secret = directory.create_file(client, cluster)
            self._reporter.start(self._secret, dead, on_done=on_done)
        client.wake()

    def _on_reported(self, cluster: int, start_us: int, secrets: list[bytes]) -> None:
        world, directory = self._world, self._directory
        for secret in secrets:
            world.mark("a death reported")
            directory.files.pop(secret, None)
            if start_us > world.replacement.since_us:  # or else the former cluster may have answered
                for checker in world.hooks.death_reported:
                    checker.death_reported(directory.process_of[secret])
        self._scan_later(cluster, directory.scan_ms)
