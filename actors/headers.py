"""The peer state that a node's roles share: what incoming packet headers have reported, and what outgoing ones say."""

import threading
from collections.abc import Callable

from ..core.paxos.admission import Admission
from ..core.paxos.founding import Founding
from ..core.paxos.rollback import UNKNOWN_MARK, Heard, Peer, PeerJournals
from ..core.wire.messages import JournalMark
from ..transport.headers import Header, encode_header


class Headers(PeerJournals):
    """One per node, and thread-safe. Every role receives headers from peers, and needs what the others received."""

    def __init__(self, admission: Admission) -> None:
        self.admission = admission
        """Kept up to date by the learner."""
        self.founding = Founding(admission)
        self.journal: Callable[[], JournalMark] = lambda: UNKNOWN_MARK
        """Returns this node's durable journal position, which is unknown until it votes. Set by the acceptor."""
        self.heard_lately: tuple[int, ...] = ()
        """The peers that the proposer has seen in the last few seconds."""
        self.unreached: tuple[tuple[int, tuple[int, ...]], ...] = ()
        """(node, roles) pairs for the peer ports that the acceptor cannot connect to."""
        self.disowned = (0, 0)
        """The last peer to report a different data directory for this node, and the time of that report."""
        self._lock = threading.RLock()
        super().__init__()

    def own(self) -> bytes:
        """Return the header frame for an outgoing packet."""
        return encode_header(Header(self.admission.cluster, self.journal(), self.admission.facts.joined))

    def hear(self, peer: Peer, position: JournalMark) -> bool:
        with self._lock:
            return super().hear(peer, position)

    def forget(self, peer: Peer) -> None:
        with self._lock:
            super().forget(peer)

    def answer(self, peer: Peer, boot_id: int) -> tuple[JournalMark, ...]:
        with self._lock:
            return super().answer(peer, boot_id)

    def of(self, peer: Peer) -> tuple[JournalMark, ...]:
        with self._lock:
            return super().of(peer)

    def all(self) -> Heard:
        with self._lock:
            return super().all()
