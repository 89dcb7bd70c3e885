"""Compares counts with the recorded ones."""

from pathlib import Path

FILE = Path(__file__).with_name("counts.txt")
HEADER = "# Written by `make cost ARGS=--update`. A commit that raises a count must say why.\n"
TOLERANCE = 0.02

Counts = dict[str, float]


def read(path: Path = FILE) -> Counts:
    rows = [line.split(maxsplit=1) for line in path.read_text().splitlines() if not line.startswith("#")]
    return {measure: float(count) for count, measure in rows}


def write(counts: Counts, path: Path = FILE) -> None:
    path.write_text(HEADER + "".join(f"{count:7.1f}  {measure}\n" for measure, count in counts.items()))


def compare(counts: Counts, recorded: Counts) -> tuple[list[str], bool]:
    """Return the lines of a report, and whether every count is within its budget."""
    lines, passed = [f"{'now':>7} {'recorded':>9} {'change':>8}"], True
    for measure, count in counts.items():
        before, verdict = recorded.get(measure, 0), ""
        if count > before * (1 + TOLERANCE):
            passed, verdict = False, ": TOO HIGH"
        elif count < before * (1 - TOLERANCE):
            verdict = ": lower; record it to keep the gain"
        lines.append(f"{count:7.1f} {before:9.1f} {count - before:+8.1f}  {measure}{verdict}")
    return lines, passed
