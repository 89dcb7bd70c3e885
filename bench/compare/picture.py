"""Draws the comparison: one small diagram for each workload, since their units differ."""

from pathlib import Path

COLUMNS = 4
COLOURS = {"lessor": "#2b6cb0", "etcd": "#718096", "Redis": "#cbd5e0", "PostgreSQL": "#cbd5e0"}


def draw(path: Path, names: list[str], rows: list[tuple[str, list[float | None]]]) -> None:
    """Write the picture; the end of the file's name decides its format."""
    import matplotlib as mpl

    mpl.use("agg")
    from matplotlib import pyplot as plt

    lines = -(-len(rows) // COLUMNS)
    figure, diagrams = plt.subplots(lines, COLUMNS, figsize=(3 * COLUMNS, 2.6 * lines), squeeze=False)
    for diagram in diagrams.flat[len(rows) :]:
        diagram.axis("off")
    for diagram, (workload, medians) in zip(diagrams.flat, rows, strict=False):
        known = [(name, value) for name, value in zip(names, medians, strict=True) if value is not None]
        bars = diagram.bar([name for name, _ in known], [value for _, value in known])
        for bar, (name, _) in zip(bars, known, strict=True):
            bar.set_color(COLOURS[name])
        diagram.bar_label(bars, fmt="{:,.4g}")
        diagram.set_title("\n".join(workload.rsplit(", ", 1)), fontsize=9)
        diagram.set_yticks([])
        diagram.tick_params(labelsize=8)
        diagram.margins(y=0.15)
        diagram.spines[["top", "right", "left"]].set_visible(False)
    figure.tight_layout()
    figure.savefig(path)
