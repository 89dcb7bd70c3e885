"""Renders a chaos run as an SVG timeline of faults, grant rate and the leases that each client held."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from html import escape
from typing import Final

from .checkers.verdict import format_path, index_by_token
from .config import is_probe
from .history import UNITS, WRITE, Acquire, ClaimedResource, Fault, HeldInterval, Record, select
from .runner import RunResult

WIDTH_MAX: Final = 6000
PIXELS_PER_S_MAX: Final = 40.0
LANE_HEIGHT: Final = 16
HISTOGRAM_HEIGHT: Final = 60
CHAR_WIDTH: Final = 7
"""Pixels per character of a label, slightly above the average for common fonts."""
PALETTE: Final = ("#4477aa", "#ee6677", "#228833", "#ccbb44", "#66ccee", "#aa3377", "#bbbbbb", "#994f00")
"""A colour-blind-safe palette. Colours are reused if there are more clients than colours."""


def assign_colours(history: list[Record]) -> dict[str, str]:
    """Map each client to a colour, in order of client number."""
    clients = sorted({acquire.client for acquire in select(history, Acquire)}, key=lambda name: (len(name), name))
    return {client: PALETTE[index % len(PALETTE)] for index, client in enumerate(clients)}


class Timeline:
    """A stack of labelled lanes. `str()` returns the SVG, and `labels` holds the y position and text of each label."""

    def __init__(self, result: RunResult) -> None:
        self._started_at = result.started_at
        duration = max(1.0, result.finished_at - result.started_at)
        self._pixels_per_s = min(PIXELS_PER_S_MAX, WIDTH_MAX / duration)
        self.width = int(duration * self._pixels_per_s) + 1
        self.height = 0
        self.labels: list[tuple[int, str]] = []
        self._elements: list[str] = []
        self._draw_axis(duration)
        self._draw_faults(select(result.history, Fault))
        self._draw_grants(acquire.returned for acquire in select(result.history, Acquire) if acquire.token)
        self._draw_leases(result.history)
        for verdict in result.verdicts:
            for violation in verdict.violations:
                if violation.at:
                    x = self._to_x(violation.at)
                    title = f"<title>{escape(violation.message)}</title>"
                    self._elements.append(f'<path class="violation" d="M{x} 0V{self.height}">{title}</path>')

    def __str__(self) -> str:
        size = f'width="{self.width}" height="{self.height}" viewBox="0 0 {self.width} {self.height}"'
        return f'<svg role="img" aria-label="timeline" {size}>{"".join(self._elements)}</svg>'

    def _to_x(self, timestamp: float) -> int:
        return max(0, min(self.width, round((timestamp - self._started_at) * self._pixels_per_s)))

    def _add_lane(self, label: str, height: int = LANE_HEIGHT) -> int:
        """Append a lane and return the y position of its centre."""
        self.labels.append((self.height + height // 2, label))
        self.height += height + 4
        return self.height - height // 2 - 4

    def _draw_axis(self, duration: float) -> None:
        y = self._add_lane("seconds")
        step = next((step for step in (1, 2, 5, 10, 30, 60) if step * self._pixels_per_s >= 40), 300)
        for second in range(0, int(duration) + 1, step):
            self._elements.append(f'<text x="{int(second * self._pixels_per_s)}" y="{y + 4}">{second}</text>')

    def _draw_faults(self, faults: list[Fault]) -> None:
        lane_ends: dict[int, int] = {}  # the right edge of the last bar or label in each lane, by y position
        for fault in sorted(faults, key=lambda fault: fault.began):
            x = self._to_x(fault.began)
            width = max(2, self._to_x(fault.ended) - x)
            label = f"{fault.what}: {fault.node}"
            free_lanes = [y for y, end in lane_ends.items() if end <= x]
            y = free_lanes[0] if free_lanes else self._add_lane("" if lane_ends else "faults")
            lane_ends[y] = x + max(width, CHAR_WIDTH * len(label))
            self.width = max(self.width, lane_ends[y])
            text = escape(label)
            interval = f"{fault.began - self._started_at:.1f} to {fault.ended - self._started_at:.1f} s"
            title = f"<title>{text}, {interval}</title>"
            self._elements.append(f'<rect class="fault" x="{x}" y="{y - 8}" width="{width}" height="16">{title}</rect>')
            self._elements.append(f'<text class="fault" x="{x + 3}" y="{y + 4}">{text}</text>')

    def _draw_grants(self, timestamps: Iterable[float]) -> None:
        y = self._add_lane("grants", HISTOGRAM_HEIGHT) + HISTOGRAM_HEIGHT // 2
        counts = Counter(self._to_x(timestamp) // 2 for timestamp in timestamps)
        peak = max(counts.values(), default=1)
        bars = "".join(
            f"M{2 * bucket + 1} {y}v-{count * HISTOGRAM_HEIGHT // peak}"
            for bucket, count in sorted(counts.items())
            if bucket
        )
        self._elements.append(f'<path class="grants" d="{bars}"/>')

    def _draw_leases(self, history: list[Record]) -> None:
        colours = assign_colours(history)
        acquires = index_by_token(select(history, Acquire))
        lanes: dict[str, list[HeldInterval]] = defaultdict(list)
        for span in sorted(select(history, HeldInterval), key=lambda span: span.since):
            acquire = acquires.get(span.token)
            for resource in acquire.wanted if acquire else ():
                for label in _pick_lanes(resource, lanes, span):
                    lanes[label].append(span)
        for label in sorted(lanes):
            y = self._add_lane(label)
            segments: dict[str, list[str]] = defaultdict(list)
            right_edge = -1
            for span in lanes[label]:
                x, end = self._to_x(span.since), self._to_x(span.until)
                if max(x + 1, end) > right_edge:  # draw at most one span per pixel
                    right_edge = max(x + 1, end)
                    segments[span.client].append(f"M{x} {y}H{right_edge}")
            for client, parts in segments.items():
                self._elements.append(f'<path class="held" stroke="{colours[client]}" d="{"".join(parts)}"/>')


def _pick_lanes(resource: ClaimedResource, lanes: dict[str, list[HeldInterval]], span: HeldInterval) -> Iterator[str]:
    """Yield the labels of the lanes for a held resource: one for a write lock, or one per semaphore unit."""
    if is_probe(resource.path):
        return
    name = format_path(resource.path)
    if resource.mode == WRITE:
        yield name
    elif resource.mode == UNITS:
        labels = [f"{name}, unit {unit}" for unit in range(1, resource.limit + 1)]
        free = [label for label in labels if not lanes[label] or lanes[label][-1].until <= span.since]
        yield from free[: resource.count]
