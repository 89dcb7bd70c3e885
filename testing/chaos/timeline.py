"""The timeline of a run as SVG: the leases of each client, the faults, and the number of grants."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from html import escape
from typing import Final

from .checkers.verdict import by_token, shown
from .history import UNITS, WRITE, Acquire, Believed, Claimed, Fault, Record, of_kind
from .runner import Outcome

WIDTH_MAX: Final = 6000
PER_S_MAX: Final = 40.0
LANE: Final = 16
BARS: Final = 60
LETTER: Final = 7
"""Pixels for each letter of a label: a little more than common fonts need on average."""
COLOURS: Final = ("#4477aa", "#ee6677", "#228833", "#ccbb44", "#66ccee", "#aa3377", "#bbbbbb", "#994f00")
"""Colours that colour-blind people can distinguish. After the last one they are repeated."""


def colour(clients: list[str], client: str) -> str:
    """Return the colour of a client."""
    return COLOURS[clients.index(client) % len(COLOURS)]


def clients_of(history: list[Record]) -> list[str]:
    """Return the names of all clients, in order."""
    return sorted({each.client for each in of_kind(history, Acquire)}, key=lambda name: (len(name), name))


class Timeline:
    """Draws lanes below each other, with a label for each."""

    def __init__(self, outcome: Outcome) -> None:
        """Draw the timeline."""
        self._began = outcome.began
        seconds = max(1.0, outcome.ended - outcome.began)
        self._per_s = min(PER_S_MAX, WIDTH_MAX / seconds)
        self.width = int(seconds * self._per_s) + 1
        self.labels: list[tuple[int, str]] = []
        self._parts: list[str] = []
        self._y = 0
        history = outcome.history
        self._draw_seconds(seconds)
        self._draw_faults(of_kind(history, Fault))
        self._draw_grants(each.returned for each in of_kind(history, Acquire) if each.token)
        self._draw_leases(history)
        for verdict in outcome.verdicts:
            for violation in verdict.violations:
                if violation.at:
                    x = self._x(violation.at)
                    title = f"<title>{escape(violation.what)}</title>"
                    self._parts.append(f'<path class="violation" d="M{x} 0V{self._y}">{title}</path>')

    def __str__(self) -> str:
        """Return the SVG."""
        size = f'width="{self.width}" height="{self._y}" viewBox="0 0 {self.width} {self._y}"'
        return f'<svg role="img" aria-label="timeline" {size}>{"".join(self._parts)}</svg>'

    @property
    def height(self) -> int:
        """The height of all lanes."""
        return self._y

    def _x(self, at: float) -> int:
        return max(0, min(self.width, round((at - self._began) * self._per_s)))

    def _lane(self, label: str, height: int = LANE) -> int:
        """Start a lane, and return its vertical middle."""
        self.labels.append((self._y + height // 2, label))
        self._y += height + 4
        return self._y - height // 2 - 4

    def _draw_seconds(self, seconds: float) -> None:
        y = self._lane("seconds")
        step = next(step for step in (1, 2, 5, 10, 30, 60, 300) if step * self._per_s >= 40 or step == 300)
        for second in range(0, int(seconds) + 1, step):
            self._parts.append(f'<text x="{int(second * self._per_s)}" y="{y + 4}">{second}</text>')

    def _draw_faults(self, faults: list[Fault]) -> None:
        used_up_to: dict[int, int] = {}  # for each lane, where its last bar or label ends
        for fault in sorted(faults, key=lambda each: each.began):
            x = self._x(fault.began)
            width = max(2, self._x(fault.ended) - x)
            label = f"{fault.what}: {fault.node}"
            free = [y for y, end in used_up_to.items() if end <= x]
            y = free[0] if free else self._lane("" if used_up_to else "faults")
            used_up_to[y] = x + max(width, LETTER * len(label))
            self.width = max(self.width, used_up_to[y])
            text = escape(label)
            title = f"<title>{text}, {fault.began - self._began:.1f} to {fault.ended - self._began:.1f} s</title>"
            self._parts.append(f'<rect class="fault" x="{x}" y="{y - 8}" width="{width}" height="16">{title}</rect>')
            self._parts.append(f'<text class="fault" x="{x + 3}" y="{y + 4}">{text}</text>')

    def _draw_grants(self, times: Iterable[float]) -> None:
        y = self._lane("grants", BARS) + BARS // 2
        counts = Counter(self._x(at) // 2 for at in times)
        most = max(counts.values(), default=1)
        bars = "".join(
            f"M{2 * place + 1} {y}v-{count * BARS // most}" for place, count in sorted(counts.items()) if place
        )
        self._parts.append(f'<path class="grants" d="{bars}"/>')

    def _draw_leases(self, history: list[Record]) -> None:
        clients = clients_of(history)
        acquires = by_token(of_kind(history, Acquire))
        lanes: dict[str, list[Believed]] = defaultdict(list)
        for span in sorted(of_kind(history, Believed), key=lambda each: each.since):
            acquire = acquires.get(span.token)
            for wanted in acquire.wanted if acquire else ():
                for label in _labels(wanted, lanes, span):
                    lanes[label].append(span)
        for label in sorted(lanes):
            y = self._lane(label)
            lines: dict[str, list[str]] = defaultdict(list)
            last = -1
            for span in lanes[label]:
                x, end = self._x(span.since), self._x(span.until)
                if max(x + 1, end) > last:  # spans shorter than a pixel are drawn once
                    last = max(x + 1, end)
                    lines[span.client].append(f"M{x} {y}H{last}")
            for client, parts in lines.items():
                line = f'<path class="held" stroke="{colour(clients, client)}" d="{"".join(parts)}"/>'
                self._parts.append(line)


def _labels(wanted: Claimed, lanes: dict[str, list[Believed]], span: Believed) -> Iterator[str]:
    """Return the lanes of a claim: one for each path, and one for each unit of a semaphore."""
    if wanted.path[0].endswith("-probe"):
        return
    name = shown(wanted.path)
    if wanted.mode == WRITE:
        yield name
    elif wanted.mode == UNITS:
        every = [f"{name}, unit {unit}" for unit in range(1, wanted.limit + 1)]
        free = [label for label in every if not lanes[label] or lanes[label][-1].until <= span.since]
        yield from free[: wanted.count]
