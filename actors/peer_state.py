"""Peer state shared by a node's roles, as carried in the headers of incoming and outgoing packets."""

import threading
from collections.abc import Callable

from ..core.diagnostics.duplicates import BootWatch
from ..core.members.bootstrap import Bootstrapper
from ..core.members.peer_policy import PeerPolicy
from ..core.paxos.rollback import UNKNOWN_POSITION, Peer, PeerJournals, PeerPositions
from ..core.wire.messages import JournalPosition
from ..transport.headers import Header, encode_header


class PeerState(PeerJournals):
    """Thread-safe and shared by a node's roles, since each of them needs to see the headers that the others receive."""

    def __init__(self, policy: PeerPolicy) -> None:
        self.policy = policy
        """Kept up to date by the learner."""
        self.bootstrapper = Bootstrapper(policy)
        self.get_journal_position: Callable[[], JournalPosition] = lambda: UNKNOWN_POSITION
        """Returns this node's durable journal position, which is unknown until it can vote. Set by the acceptor."""
        self.recently_seen: tuple[int, ...] = ()
        """The peers that the proposer has seen in the last few seconds."""
        self.boots = BootWatch()
        """Checked by the proposer, once a second."""
        self.unreachable: tuple[tuple[int, tuple[int, ...]], ...] = ()
        """(node, roles) pairs for the peer ports that the acceptor cannot connect to."""
        self.last_mismatch = (0, 0)
        """The last peer to report a different data directory for this node, and the time of that report."""
        self._lock = threading.RLock()
        super().__init__()

    def encode_outgoing(self, addresses: tuple[str, ...] = ()) -> bytes:
        """Return the header frame for an outgoing packet."""
        policy, position = self.policy, self.get_journal_position()
        return encode_header(
            Header(policy.cluster, position, policy.settings.joined, policy.membership.epoch, addresses)
        )

    def observe(self, peer: Peer, position: JournalPosition) -> bool:
        with self._lock:
            return super().observe(peer, position)

    def forget(self, peer: Peer) -> None:
        with self._lock:
            super().forget(peer)

    def record_boot(self, peer: Peer, boot_id: int) -> tuple[JournalPosition, ...]:
        with self._lock:
            return super().record_boot(peer, boot_id)

    def positions(self, peer: Peer) -> tuple[JournalPosition, ...]:
        with self._lock:
            return super().positions(peer)

    def all_positions(self) -> PeerPositions:
        with self._lock:
            return super().all_positions()
