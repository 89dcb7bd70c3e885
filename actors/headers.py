"""The headers of packets between nodes, shared by all roles of a node: its own, and what those of its peers said."""

import threading
from collections.abc import Callable, Iterable

from ..core.journal_marks import UNKNOWN_MARK, PeerJournals
from ..core.wire.messages import JournalMark
from ..transport.headers import Header, encode_header


class Headers(PeerJournals):
    """One for each node. Each role reads headers of peers, and all need what the others have read."""

    def __init__(self, *, joined: bool = False) -> None:
        """Start without knowledge: the learner knows the cluster's identity, the acceptor the journal."""
        self.joined = joined
        """Whether this node was started to join a running cluster, whose identity it may not know yet."""
        self.cluster: Callable[[], int] = lambda: 0
        """Returns the cluster's random identity, 0 until this node knows it."""
        self.journal: Callable[[], JournalMark] = lambda: UNKNOWN_MARK
        """Returns the position of this node's journal on disk, unknown until the node votes."""
        self.heard_lately: tuple[int, ...] = ()
        """The peers that the proposer heard in the last seconds."""
        self.unreached: tuple[tuple[int, tuple[int, ...]], ...] = ()
        """The roles of peers to which the acceptor has no connection, by their nodes."""
        self._joining = 0  # the identity of the cluster that this node joins, before its learner knows it
        self._encoded = (Header(), encode_header(Header()))
        self._lock = threading.RLock()
        super().__init__()

    def own(self) -> bytes:
        """Return the header for a packet that is sent now."""
        header = Header(self.cluster(), self.journal(), self.joined)
        known, frame = self._encoded
        if header != known:
            frame = encode_header(header)
            self._encoded = (header, frame)
        return frame

    def join(self, cluster: int) -> bool:
        """Return whether a node that joins listens to this cluster: only to the first one that it hears."""
        with self._lock:
            self._joining = self._joining or cluster
            return self._joining == cluster

    @property
    def called(self) -> bool:
        """Whether a node of its cluster has called a node that joins."""
        return bool(self._joining or self.cluster())

    def restore(self, heard: Iterable[tuple[int, JournalMark]]) -> None:
        """Remember what was stored in a former life."""
        with self._lock:
            super().restore(heard)

    def hear(self, node: int, mark: JournalMark) -> bool:
        """Remember the position of the journal of `node`. Return False if this is from a life that has ended."""
        with self._lock:
            return super().hear(node, mark)

    def answer(self, node: int, life: int) -> tuple[JournalMark, ...]:
        """Return what is remembered for `node`, which has begun a new life."""
        with self._lock:
            return super().answer(node, life)

    def of(self, node: int) -> tuple[JournalMark, ...]:
        """Return the positions of the journal of `node` in its last lives."""
        with self._lock:
            return super().of(node)

    def all(self) -> tuple[tuple[int, JournalMark], ...]:
        """Return everything that was heard, to be stored in the journal."""
        with self._lock:
            return super().all()
