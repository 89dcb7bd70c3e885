"""Detects peers that are unreachable, unresponsive or configured for a different cluster, and formats warnings."""

from collections.abc import Iterable
from dataclasses import dataclass, field

SILENCE_MS = 5_000
"""Warn about a peer that has been silent for this long. Nodes send a hello every second."""

REPEAT_MS = 30_000
"""The delay before a warning is repeated. It doubles each time, up to `REPEAT_MS_MAX`."""

REPEAT_MS_MAX = 600_000

MISMATCH_GRACE_MS = 2_000
"""How long a peer must go without sending a valid packet before its rejected packets are reported. This tolerates a
lost hello and keeps forged packets from flooding the log."""

STALL_MS = 3_000
"""If two checks are further apart than this, the node was stalled and cannot tell whether its peers were silent."""

ONE_WAY_CHECKS = 2
"""Suspect a wrong address only after this many consecutive checks with traffic in just one direction. A peer that is
going down or coming back can look that way for a single check."""


@dataclass(slots=True)
class _PeerStatus:
    endpoint: str
    last_seen_ms: int = 0
    is_present: bool = False  # actually seen, as opposed to presumed alive after startup or a stall
    last_connected_ms: int = 0
    one_way_checks: int = 0
    reported_problems: set[str] = field(default_factory=set)
    next_report_ms: int = 0
    repeat_ms: int = REPEAT_MS


class PeerHealth:
    """Turns observations about a node's peers into log lines. It performs no I/O and reads no clock."""

    def __init__(self, node: int, endpoints: dict[int, str]) -> None:
        self.endpoints = endpoints
        self._own_endpoint = endpoints.get(node, "")
        self._member_list = ", ".join(map(str, sorted(endpoints)))
        self._peers = {peer: _PeerStatus(endpoint) for peer, endpoint in endpoints.items() if peer != node}
        self._checked_at_ms: int | None = None
        # Observations since the last check:
        self._seen: set[int] = set()
        self._superseded: set[int] = set()
        self._unknown_incarnations: set[int] = set()
        self._foreign: dict[int, bool] = {}  # peer -> whether its configuration matches ours

    def on_packet(self, peer: int, *, current: bool = True) -> None:
        """Record a valid packet. `current` is False if it comes from an earlier, superseded boot of the peer."""
        (self._seen if current else self._superseded).add(peer)

    def on_foreign_packet(self, peer: int, *, same_config: bool = False) -> bool:
        """Record a packet from a different cluster. Return False if its node ID is not one of our peers.

        `same_config` means that the other cluster has the same name and members, but a different cluster ID.
        """
        if peer in self._peers:
            self._foreign[peer] = same_config
        return peer in self._peers

    def on_unknown_incarnation(self, peer: int) -> None:
        """Record a packet with a peer's node ID but an unknown incarnation. The caller logs it."""
        self._unknown_incarnations.add(peer)

    def get_recently_seen(self) -> tuple[int, ...]:
        """Return the peers that were seen in the `SILENCE_MS` leading up to the last check."""
        return tuple(node for node, peer in self._peers.items() if peer.is_present)

    def check(self, now_ms: int, connected_peers: Iterable[int]) -> list[str]:
        """Evaluate the observations since the last check, and return the lines to log."""
        was_stalled = self._checked_at_ms is None or now_ms - self._checked_at_ms > STALL_MS
        self._checked_at_ms = now_ms
        connected = set(connected_peers)
        lines = []
        for node, peer in self._peers.items():
            is_seen, is_connected = node in self._seen, node in connected
            if is_seen or was_stalled:
                peer.last_seen_ms = now_ms
            peer.is_present = is_seen or (peer.is_present and now_ms - peer.last_seen_ms < SILENCE_MS)
            if is_connected or was_stalled:
                peer.last_connected_ms = now_ms
            peer.one_way_checks = peer.one_way_checks + 1 if is_seen != is_connected else 0
            problem, line = self._diagnose(node, peer, now_ms)
            if problem == "silent" and node in self._unknown_incarnations:
                continue
            if problem in ("wrong_address", "silent") and peer.one_way_checks < ONE_WAY_CHECKS:
                continue
            if not problem:
                if peer.reported_problems and is_seen:
                    lines.append(f"node {node} is responding again")
                    peer.reported_problems, peer.repeat_ms = set(), REPEAT_MS
            elif problem not in peer.reported_problems or now_ms >= peer.next_report_ms:
                peer.reported_problems.add(problem)
                peer.next_report_ms = now_ms + peer.repeat_ms
                peer.repeat_ms = min(2 * peer.repeat_ms, REPEAT_MS_MAX)
                lines.append(line)
        self._seen.clear()
        self._superseded.clear()
        self._unknown_incarnations.clear()
        self._foreign.clear()
        return lines

    def _diagnose(self, node: int, peer: _PeerStatus, now_ms: int) -> tuple[str, str]:
        """Return a peer's problem and a log line describing it, or two empty strings if the peer is healthy."""
        silent_ms, disconnected_ms = now_ms - peer.last_seen_ms, now_ms - peer.last_connected_ms
        if self._foreign.get(node) and silent_ms >= MISMATCH_GRACE_MS:
            return "cluster_id_mismatch", (
                f"node {node} at {peer.endpoint} belongs to another cluster, created separately from this one, and "
                "is ignored; one of the two has the wrong data directory (--data) or the wrong address in --cluster, "
                "or their directories come from separate runs of `lessor restore`"
            )
        if node in self._foreign and silent_ms >= MISMATCH_GRACE_MS:
            return "config_mismatch", (
                f"node {node} is configured for another cluster and is ignored; check that it has the same "
                f"--cluster-name as this node, and the same node IDs in --cluster ({self._member_list})"
            )
        if node in self._superseded and silent_ms >= MISMATCH_GRACE_MS:
            return "superseded", (
                f"node {node} is ignored because another process has run from a copy of its data directory; run "
                "`lessor doctor` for the remedy"
            )
        if disconnected_ms >= SILENCE_MS:
            summary = f"node {node} has been unreachable at {peer.endpoint} for {disconnected_ms // 1000} s"
            if silent_ms < SILENCE_MS:
                return (
                    "wrong_address",
                    f"{summary}, but we still receive its packets; check its address in this node's --cluster",
                )
            return "unreachable", f"{summary}; is it running and listening on that address?"
        if silent_ms >= SILENCE_MS:
            return "silent", (
                f"node {node} at {peer.endpoint} has been silent for {silent_ms // 1000} s, although that address "
                f"accepts connections; check that its --cluster lists this node at {self._own_endpoint}"
            )
        return "", ""
