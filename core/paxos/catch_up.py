"""Fetches a learner's missing slots from its peers, either as votes or as a snapshot.

Peers serve only what they have applied, so any of them can be the source. The choice of source and the timeouts here
affect only how fast a node catches up.
"""

from dataclasses import dataclass, field
from typing import Final

from .. import limits
from ..ballot import NO_BALLOT, Ballot
from ..effects import Address, Effects, Role
from ..errors import Malformed
from ..wire.messages import CatchUpFrom, Fetch, FetchSnapshot, Membership, SnapshotChunk

SOURCE_TIMEOUT_MS: Final = 5 * limits.FETCH_RETRY_MS
"""A peer that has sent part of a snapshot is asked for the rest, even if it is no longer the leader. Once it has been
unresponsive for this long, the other peers are asked in turn as well, and the first to respond becomes the source."""


@dataclass
class SnapshotDownload:
    source: int
    received_at_ms: int
    requested_at_ms: int = 0
    slot: int = 0  # 0 until the first chunk arrives
    data: bytearray = field(default_factory=bytearray)
    other_sources: dict[int, None] = field(default_factory=dict)  # other peers asked; the first to respond takes over


class CatchUp:
    """Detects that a learner is behind and requests the missing slots."""

    def __init__(self, node: int) -> None:
        self._node = node
        self.hint: CatchUpFrom | None = None  # a peer that the proposer or the gateway has found to be ahead
        self.progressed = False  # whether votes or a snapshot have arrived since the last request
        self._now_ms = 0
        self._gap_since_ms: int | None = None
        self._requested = False
        self._timeout_count = 0  # selects the source, so that each timeout moves on to the next peer
        self._prefers_leader = False  # whether to ask the leader because the hinted peer is unresponsive
        self._download: SnapshotDownload | None = None

    def follow_new_leader(self) -> None:
        """Prefer the new leader as the source: it has every chosen slot."""
        self.hint = None
        self._requested, self._timeout_count = False, 0

    @property
    def wake_at_ms(self) -> int | None:
        since_ms = self._gap_since_ms if self._download is None else self._download.requested_at_ms
        return None if since_ms is None else since_ms + limits.FETCH_RETRY_MS

    def tick(
        self, now_ms: int, applied_upto: int, watermark: tuple[Ballot, int], membership: Membership, effects: Effects
    ) -> None:
        """Send or repeat a request if the learner is behind."""
        self._now_ms = now_ms
        (_, leader), chosen_upto = watermark
        source, hint = leader, self.hint
        use_leader = self._prefers_leader and applied_upto < chosen_upto and leader != self._node
        if hint is not None and 0 < hint.epoch <= membership.epoch:
            hint = self.hint = None  # from now on, the leaders of this epoch announce what is chosen
        if hint is not None and applied_upto < hint.chosen_upto and not use_leader:
            # The hint is newer than the watermark, whose leader may be dead or may be this node before it restarted.
            source, chosen_upto = hint.node, hint.chosen_upto
        if applied_upto >= chosen_upto or source == self._node:
            self._gap_since_ms = self._download = None
            self.progressed = self._prefers_leader = self._requested = False
            self._timeout_count = 0
        elif self._download is None:
            self._request_votes((source, leader, *membership.nodes), applied_upto, effects)
        elif now_ms - self._download.requested_at_ms >= limits.FETCH_RETRY_MS:
            self._retry_download(self._download, (source, leader, *membership.nodes), applied_upto, effects)

    def _request_votes(self, sources: tuple[int, ...], applied_upto: int, effects: Effects) -> None:
        if self._gap_since_ms is None and not self.progressed:
            self._gap_since_ms = self._now_ms  # wait first: the local acceptor may still be journalling the vote
        elif self.progressed or self._now_ms - (self._gap_since_ms or 0) >= limits.FETCH_RETRY_MS:
            if self._requested and not self.progressed:
                self._timeout_count += 1
            self._requested, self.progressed = True, False
            self._gap_since_ms = self._now_ms
            effects.send(Address(self._next_source(sources), Role.ACCEPTOR), Fetch(self._node, applied_upto + 1))

    def _next_source(self, sources: tuple[int, ...], *, exclude: int = 0) -> int:
        """Return the peer to ask, or 0 if there is none. `sources` are in order of preference.

        The preferred source may be a leader that has just died. This node should catch up from another peer before
        becoming leader, or it would have to propose every missing slot again.
        """
        peers = [node for node in dict.fromkeys(sources) if node not in (self._node, NO_BALLOT.node, exclude)]
        return peers[self._timeout_count % len(peers)] if peers else 0

    # --- snapshots ---------------------------------------------------------------------------------------------------

    def start_download(self, source: int, applied_upto: int, effects: Effects) -> None:
        """Request a snapshot from a peer that has truncated the missing slots, unless a download is in progress."""
        if self._download is None:
            self._download = SnapshotDownload(source, self._now_ms)
            self._request_chunk(self._download, applied_upto, effects)

    def receive_chunk(self, chunk: SnapshotChunk, applied_upto: int, effects: Effects) -> bytearray | None:
        """Store a chunk and request the next one. Return the snapshot once it is complete.

        Raises `Malformed` if the snapshot is too large.
        """
        download = self._download
        if download is not None and chunk.node in download.other_sources and not chunk.offset:
            download = self._download = SnapshotDownload(chunk.node, self._now_ms)
        if download is None or chunk.node != download.source:
            return None
        download.other_sources = {}
        if chunk.total > limits.SNAPSHOT_BYTES_MAX:
            self._download = None
            raise Malformed(f"size of {chunk.total} bytes exceeds the limit of {limits.SNAPSHOT_BYTES_MAX}")
        if chunk.slot <= applied_upto or not chunk.data:
            self._download = None
            return None
        data = download.data if chunk.slot == download.slot else bytearray()  # chunks of two snapshots must not mix
        if chunk.offset != len(data):
            return None
        data += chunk.data
        download.slot, download.data, download.received_at_ms = chunk.slot, data, self._now_ms
        if len(data) < chunk.total:
            self._request_chunk(download, applied_upto, effects)
            return None
        self._download = None
        return data

    def _retry_download(
        self, download: SnapshotDownload, sources: tuple[int, ...], applied_upto: int, effects: Effects
    ) -> None:
        unresponsive = self._now_ms - download.received_at_ms >= SOURCE_TIMEOUT_MS
        if unresponsive:
            self._prefers_leader = not self._prefers_leader
        if download.source != sources[0] and not download.slot:
            # The previous source may still be encoding its snapshot.
            download = SnapshotDownload(sources[0], self._now_ms, other_sources={download.source: None})
            self._download = download
        elif unresponsive and (other := self._next_source(sources, exclude=download.source)):
            self._timeout_count += 1
            download.other_sources[other] = None
            effects.send(Address(other, Role.LEARNER), FetchSnapshot(self._node, 0, applied_upto))
        self._request_chunk(download, applied_upto, effects)

    def _request_chunk(self, download: SnapshotDownload, applied_upto: int, effects: Effects) -> None:
        download.requested_at_ms = self._now_ms
        offset = len(download.data) if download.slot else applied_upto
        effects.send(Address(download.source, Role.LEARNER), FetchSnapshot(self._node, download.slot, offset))
