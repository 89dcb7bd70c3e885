"""What a node logs about its peers: which are unreachable, silent, or configured for another cluster."""

from collections.abc import Iterable
from dataclasses import dataclass, field

SILENCE_MS = 5_000
"""A node sends a hello every second. A peer that is silent for this long is logged."""

REPEAT_MS = 30_000
"""The warning is repeated after this time, and then each time after twice as long,"""

REPEAT_MS_MAX = 600_000
"""but at least this often."""

FOREIGN_MS = 2_000
"""A peer is logged as foreign only after this long without a valid packet: a hello may be lost, and forged packets must
not fill the log."""

STALL_MS = 3_000
"""A node that checks its peers less often than this was stalled itself, and cannot know whether they were silent."""

ONE_WAY_CHECKS = 2
"""A wrong address is suspected only if a peer is heard but not reached, or the reverse, at so many checks in a row. A
peer that dies or returns may look so at one check."""


@dataclass(slots=True)
class _Peer:
    endpoint: str
    heard_at_ms: int = 0
    present: bool = False  # whether it was really heard, not only assumed to be there after a start or a stall
    reached_at_ms: int = 0
    one_way_checks: int = 0
    reported: set[str] = field(default_factory=set)
    report_at_ms: int = 0
    repeat_ms: int = REPEAT_MS


class Peers:
    """The peers of one node. It is told what was heard, and returns what is worth logging. It has no clock."""

    def __init__(self, node: int, endpoints: dict[int, str]) -> None:
        """Start as if all peers had just been heard."""
        self.endpoints = endpoints
        self._own = endpoints.get(node, "")
        self._members = ", ".join(map(str, sorted(endpoints)))
        self._peers = {peer: _Peer(endpoint) for peer, endpoint in endpoints.items() if peer != node}
        self._heard: set[int] = set()
        self._outlived: set[int] = set()
        self._strangers: set[int] = set()
        self._foreign: dict[int, bool] = {}
        self._checked_at_ms: int | None = None

    def heard(self, peer: int, *, current: bool = True) -> None:
        """Note that a valid packet of a peer arrived; `current`: not from a life of that node that is over."""
        (self._heard if current else self._outlived).add(peer)

    def foreign(self, peer: int, *, alike: bool = False) -> bool:
        """Note a packet in the name of a peer from another cluster. Return False if it is not a peer.

        `alike`: that cluster has the same name and members, but another identity.
        """
        if peer in self._peers:
            self._foreign[peer] = alike
        return peer in self._peers

    def stranger(self, peer: int) -> None:
        """Note a packet in the name of a peer from another data directory, which is logged elsewhere."""
        self._strangers.add(peer)

    def heard_lately(self) -> tuple[int, ...]:
        """Return the peers that were heard in the last seconds before the last check."""
        return tuple(number for number, peer in self._peers.items() if peer.present)

    def check(self, now_ms: int, reached: Iterable[int]) -> list[str]:
        """Return the lines to log. `reached` are the connected peers."""
        stalled = self._checked_at_ms is None or now_ms - self._checked_at_ms > STALL_MS
        self._checked_at_ms = now_ms
        connected = set(reached)
        lines = []
        for number, peer in self._peers.items():
            if number in self._heard or stalled:
                peer.heard_at_ms = now_ms
            peer.present = number in self._heard or (peer.present and now_ms - peer.heard_at_ms < SILENCE_MS)
            if number in connected or stalled:
                peer.reached_at_ms = now_ms
            peer.one_way_checks = peer.one_way_checks + 1 if (number in self._heard) != (number in connected) else 0
            what, line = self._problem(number, peer, now_ms)
            if what == "silent" and number in self._strangers:
                continue
            if what in ("elsewhere", "silent") and peer.one_way_checks < ONE_WAY_CHECKS:
                continue
            if not what:
                if peer.reported and number in self._heard:
                    lines.append(f"node {number} is heard again")
                    peer.reported, peer.repeat_ms = set(), REPEAT_MS
            elif what not in peer.reported or now_ms >= peer.report_at_ms:
                peer.reported.add(what)
                peer.report_at_ms = now_ms + peer.repeat_ms
                peer.repeat_ms = min(2 * peer.repeat_ms, REPEAT_MS_MAX)
                lines.append(line)
        self._heard.clear()
        self._outlived.clear()
        self._strangers.clear()
        self._foreign.clear()
        return lines

    def _problem(self, number: int, peer: _Peer, now_ms: int) -> tuple[str, str]:
        """Return a keyword and a line for what is wrong with a peer, "" if nothing is."""
        silent_ms, unreached_ms = now_ms - peer.heard_at_ms, now_ms - peer.reached_at_ms
        if self._foreign.get(number) and silent_ms >= FOREIGN_MS:
            return "alike", (
                f"node {number} at {peer.endpoint} belongs to another cluster, created separately from this one, and "
                "is ignored: one of the two has the wrong data directory (--data), or the wrong address in --cluster"
            )
        if number in self._foreign and silent_ms >= FOREIGN_MS:
            return "foreign", (
                f"node {number} describes another cluster and is ignored: its --cluster-name, or the numbers "
                f"in its --cluster (here {self._members}), differ from those here"
            )
        if number in self._outlived and silent_ms >= FOREIGN_MS:
            return "outlived", (
                f"node {number} is ignored, since another process has run from a copy of its data directory: end that "
                "one for good, and restart the node"
            )
        if unreached_ms >= SILENCE_MS:
            away = f"node {number} could not be reached at {peer.endpoint} for {unreached_ms // 1000} s"
            if silent_ms < SILENCE_MS:
                return "elsewhere", f"{away}, though it is heard: is its place in this node's --cluster right?"
            return "away", f"{away}: is it running, and is that where it listens?"
        if silent_ms >= SILENCE_MS:
            return "silent", (
                f"node {number} at {peer.endpoint} was not heard for {silent_ms // 1000} s, though something answers "
                f"there: does its --cluster say that this node is at {self._own}?"
            )
        return "", ""
