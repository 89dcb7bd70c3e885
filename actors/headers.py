"""What all roles of a node share about its peers: who they are, what they have said, and what this node tells them."""

import threading
from collections.abc import Callable

from ..core.paxos.admission import Admission
from ..core.paxos.founding import Founding
from ..core.paxos.rollback import UNKNOWN_MARK, Heard, Peer, PeerJournals
from ..core.wire.messages import JournalMark
from ..transport.headers import Header, encode_header


class Headers(PeerJournals):
    """One for each node. Each role reads headers of peers, and all need what the others have read."""

    def __init__(self, admission: Admission) -> None:
        """Start without knowledge: the learner keeps `admission` up to date, and the acceptor knows the journal."""
        self.admission = admission
        self.founding = Founding(admission)
        self.journal: Callable[[], JournalMark] = lambda: UNKNOWN_MARK
        """Returns the position of this node's journal on disk, unknown until the node votes."""
        self.heard_lately: tuple[int, ...] = ()
        """The peers that the proposer heard in the last seconds."""
        self.unreached: tuple[tuple[int, tuple[int, ...]], ...] = ()
        """The roles of peers to which the acceptor has no connection, by their nodes."""
        self.disowned = (0, 0)
        """The last peer that had another directory on record for this node, and when it said so."""
        self._lock = threading.RLock()
        super().__init__()

    def own(self) -> bytes:
        """Return the header for a packet that is sent now."""
        return encode_header(Header(self.admission.cluster, self.journal(), self.admission.facts.joined))

    def hear(self, peer: Peer, mark: JournalMark) -> bool:
        with self._lock:
            return super().hear(peer, mark)

    def forget(self, peer: Peer) -> None:
        with self._lock:
            super().forget(peer)

    def answer(self, peer: Peer, life: int) -> tuple[JournalMark, ...]:
        with self._lock:
            return super().answer(peer, life)

    def of(self, peer: Peer) -> tuple[JournalMark, ...]:
        with self._lock:
            return super().of(peer)

    def all(self) -> Heard:
        with self._lock:
            return super().all()
