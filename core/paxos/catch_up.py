"""Fetches a learner's missing slots from its peers, either as votes or as a snapshot.

Peers serve only what they have applied, so any of them can be the source. The choice of source and the timeouts here
affect progress, never safety.
"""

from dataclasses import dataclass, field
from typing import Final

from .. import limits
from ..ballot import NO_BALLOT, Ballot
from ..effects import Effects
from ..errors import Malformed
from ..pacing import RetryTimer
from ..wire.messages import HOLD_LOG, CatchUpFrom, Fetch, FetchSnapshot, Membership, SnapshotChunk
from ..wire.routing import to_acceptor, to_learner

SOURCE_TIMEOUT_MS: Final = 5 * limits.FETCH_RETRY_MS
"""A peer that has sent part of a snapshot is asked for the rest, even if it is no longer the leader. Once its next
chunk is this late, the other peers are asked in turn as well, and the first to respond becomes the source."""

SNAPSHOT_SOURCE_ATTEMPTS: Final = 3
"""How often the source of a snapshot is asked for the slots that follow, before a peer that might demand another
snapshot. The first request may time out before it is even sent, because the snapshot is saved first."""


@dataclass
class SnapshotDownload:
    source: int
    slot: int = 0  # 0 until the first chunk arrives
    total: int = 0
    data: bytearray = field(default_factory=bytearray)
    other_sources: dict[int, None] = field(default_factory=dict)  # other peers asked; the first to respond takes over


class CatchUp:
    """Detects that a learner is behind and requests the missing slots, one page or chunk at a time.

    Responses have no timestamps, so times are taken at the tick that follows them.
    """

    def __init__(self, node: int) -> None:
        self._node = node
        self.hint: CatchUpFrom | None = None  # a peer that the proposer or the gateway has found to be ahead
        self.download: SnapshotDownload | None = None
        self.wake_at_ms: int | None = None  # when the next request is due; None unless the learner is behind
        self._timer = RetryTimer(limits.FETCH_RETRY_MS)
        self._grace = RetryTimer(limits.FETCH_RETRY_MS)  # how long a slot may take to arrive without being fetched
        self._applied_upto = 0  # as of the last tick
        self._received_bytes: int | None = None  # since the last tick; None if no response has arrived
        self._part_bytes = 0  # the size of the last response
        self._responded_at_ms = 0
        self._chunk_interval_ms = 0  # between the last two chunks of a download, including any retries
        self._requested_at_ms = 0
        self._attempts = 0  # requests since the last response
        self._timeout_count = 0  # selects the source, so that each timeout moves on to the next peer
        self._snapshot_source = 0  # the peer that sent the last snapshot; only it retains the slots that follow
        self._remind_at_ms: int | None = None  # None until the first tick after that snapshot
        self._prefers_leader = False  # whether to ask the leader because the hinted peer is unresponsive

    def follow_new_leader(self) -> None:
        """Prefer the new leader as the source: it has every chosen slot, and the previous source may be dead."""
        self.hint = None
        self._timeout_count = self._snapshot_source = 0
        if self.download is None:
            self._attempts = 0
            self._timer.reset_backoff()

    def record_response(self, size: int) -> None:
        """Record that `size` bytes of what was requested have arrived."""
        self._received_bytes = (self._received_bytes or 0) + size

    def pause(self) -> None:
        """Expect no ticks for a while. That time must not be mistaken for a round trip."""
        self.wake_at_ms, self._attempts = None, 0

    def tick(
        self, now_ms: int, applied_upto: int, watermark: tuple[Ballot, int], membership: Membership, effects: Effects
    ) -> None:
        """Send or repeat a request if the learner is behind."""
        has_response = self._received_bytes is not None
        if has_response:
            self._measure(now_ms)
        elif applied_upto != self._applied_upto and self.wake_at_ms is not None and self.download is None:
            if self._attempts:  # the slot was only slow, and will now arrive twice
                self._grace.back_off()
            self.wake_at_ms, self._attempts = None, 0
        self._applied_upto = applied_upto
        (_, leader), chosen_upto = watermark
        source, hint = leader, self.hint
        use_leader = self._prefers_leader and applied_upto < chosen_upto and leader != self._node
        if hint is not None and 0 < hint.epoch <= membership.epoch:
            hint = self.hint = None  # from now on, the leaders of this epoch announce what is chosen
        if hint is not None and applied_upto < hint.chosen_upto and not use_leader:
            # The hint is newer than the watermark, whose leader may be dead or may be this node before it restarted.
            source, chosen_upto = hint.node, hint.chosen_upto
        if applied_upto >= chosen_upto or source == self._node:
            self.wake_at_ms = self.download = None
            self._prefers_leader = False
            self._timeout_count = self._attempts = self._part_bytes = 0
            if membership.is_voter:  # any other node is sent no entries, so it is about to fall behind again
                self._snapshot_source = 0
            return
        self.remind_source(now_ms, effects)
        if has_response:
            self._requested_at_ms, self._attempts = now_ms, 1
            self.wake_at_ms = now_ms + self._timer.timeout_ms(self._part_bytes)
            if self.download is None:  # the next chunk of a snapshot has been requested already
                self._request_votes(self._peers(source, leader, *membership.nodes), effects)
        elif self.wake_at_ms is None:
            # Wait first: the vote may be in transit, or the local acceptor may still be journalling it.
            self.wake_at_ms = now_ms + (self._grace.timeout_ms() if hint is None else limits.FETCH_RETRY_MS)
            self._timer.reset_backoff()
        elif now_ms >= self.wake_at_ms:
            peers = self._peers(source, leader, *membership.nodes)
            if self.download is None:
                self._retry_votes(now_ms, peers, effects)
            else:
                self._retry_download(now_ms, self.download, peers, effects)
            self._requested_at_ms, self._attempts = now_ms, self._attempts + 1
            self.wake_at_ms = now_ms + self._timer.timeout_ms(self._part_bytes)

    def _measure(self, now_ms: int) -> None:
        follows_chunk = self.download is not None and self._part_bytes > 0
        self._chunk_interval_ms = now_ms - self._responded_at_ms if follows_chunk else 0
        self._part_bytes, self._received_bytes = self._received_bytes or 0, None
        self._responded_at_ms = now_ms
        self._grace.reset_backoff()
        if self._attempts == 1:
            self._timer.record(now_ms - self._requested_at_ms, self._part_bytes)

    def _peers(self, *sources: int) -> list[int]:
        """Return the peers to ask. `sources` are in order of preference, after the source of the last snapshot.

        The preferred source may be a leader that has just died. This node should catch up from another peer before
        becoming leader, or it would have to propose every missing slot again.
        """
        sources = (self._snapshot_source, *sources)
        return [node for node in dict.fromkeys(sources) if node not in (self._node, NO_BALLOT.node)]

    def _request_votes(self, peers: list[int], effects: Effects) -> None:
        if peers:
            source = peers[self._timeout_count % len(peers)]
            effects.send(to_acceptor(source), Fetch(self._node, self._applied_upto + 1))

    def _retry_votes(self, now_ms: int, peers: list[int], effects: Effects) -> None:
        # A peer that has sent a full page may now be sending the largest slot. Another one would send it again.
        is_full_page = self._part_bytes >= limits.PART_BYTES_MIN
        is_sending = is_full_page and now_ms - self._responded_at_ms < self._timer.transfer_ms(limits.BATCH_BYTES_MAX)
        is_asking_source = self._snapshot_source and not self._timeout_count
        if is_sending or (is_asking_source and self._attempts < SNAPSHOT_SOURCE_ATTEMPTS):
            self._timer.back_off()
        elif self._attempts:
            self._timeout_count += 1
            if self._attempts % max(1, len(peers)) == 0:  # every peer has had its turn
                self._timer.back_off()
        self._request_votes(peers, effects)

    # --- snapshots ---------------------------------------------------------------------------------------------------

    def start_download(self, source: int, applied_upto: int, effects: Effects) -> None:
        """Request a snapshot from a peer that has truncated the missing slots, unless a download is in progress."""
        if self.download is None:
            self.download, self._snapshot_source = SnapshotDownload(source), 0
            self.record_response(0)
            self._request_chunk(self.download, applied_upto, effects)

    def receive_chunk(self, chunk: SnapshotChunk, applied_upto: int, effects: Effects) -> bytearray | None:
        """Store a chunk and request the next one. Return the snapshot once it is complete.

        Raises `Malformed` if the snapshot is too large.
        """
        download = self.download
        if download is not None and chunk.node in download.other_sources and not chunk.offset:
            download = self.download = SnapshotDownload(chunk.node)
        if download is None or chunk.node != download.source:
            return None
        download.other_sources = {}
        if chunk.total > limits.SNAPSHOT_BYTES_MAX:
            self.download = None
            raise Malformed(f"size of {chunk.total} bytes exceeds the limit of {limits.SNAPSHOT_BYTES_MAX}")
        # Chunks of two snapshots must not mix. A node and its replacement may both respond under one ID, so the
        # download restarts only if the rest of its snapshot is overdue.
        is_same = (chunk.slot, chunk.total) == (download.slot, download.total)
        if download.slot and not is_same and (self._attempts <= 1 or self._received_bytes is not None):
            return None
        if chunk.slot <= applied_upto or not chunk.data:
            self.download = None
            return None
        data = download.data if is_same else bytearray()
        if chunk.offset != len(data):
            return None
        data += chunk.data
        download.slot, download.total, download.data = chunk.slot, chunk.total, data
        self.record_response(len(chunk.data))
        if len(data) < chunk.total:
            self._request_chunk(download, applied_upto, effects)
            return None
        self.download, self._snapshot_source, self._timeout_count = None, chunk.node, 0
        self._remind_at_ms = None
        return data

    def remind_source(self, now_ms: int, effects: Effects) -> None:
        """Ask the source of the last snapshot, now and then, to retain the slots that follow it.

        Otherwise a node that is slow to install or to catch up would need one snapshot after another.
        """
        if self._snapshot_source and (self._remind_at_ms is None or now_ms >= self._remind_at_ms):
            if self._remind_at_ms is not None:
                effects.send(to_acceptor(self._snapshot_source), Fetch(self._node, HOLD_LOG))
            self._remind_at_ms = now_ms + limits.JOURNAL_HOLD_REMINDER_MS

    def _retry_download(self, now_ms: int, download: SnapshotDownload, peers: list[int], effects: Effects) -> None:
        self._timer.back_off()
        # Another source would start over. The timer alone underestimates a link on which every request is repeated.
        usual_ms = 2 * min(self._chunk_interval_ms, limits.RETRY_MS_MAX)
        late_ms = now_ms - self._responded_at_ms - max(self._timer.transfer_ms(self._part_bytes), usual_ms)
        if late_ms >= SOURCE_TIMEOUT_MS:
            self._prefers_leader = not self._prefers_leader
        others = [peer for peer in peers if peer != download.source]
        if others and others[0] == peers[0] and not download.slot:
            # The previous sources may still be encoding their snapshots.
            previous = dict.fromkeys(peer for peer in (*download.other_sources, download.source) if peer != peers[0])
            download = self.download = SnapshotDownload(peers[0], other_sources=previous)
        elif others and late_ms >= SOURCE_TIMEOUT_MS:
            other = others[self._timeout_count % len(others)]
            self._timeout_count += 1
            download.other_sources[other] = None
            effects.send(to_learner(other), FetchSnapshot(self._node, 0, self._applied_upto))
        self._request_chunk(download, self._applied_upto, effects)

    def _request_chunk(self, download: SnapshotDownload, applied_upto: int, effects: Effects) -> None:
        offset = len(download.data) if download.slot else applied_upto
        effects.send(to_learner(download.source), FetchSnapshot(self._node, download.slot, offset))
