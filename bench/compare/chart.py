"""Plots the comparison as one small bar chart per workload, since their units differ."""

from pathlib import Path

COLUMNS = 4
COLOURS = {"lessor": "#2b6cb0", "etcd": "#718096", "Redis": "#cbd5e0", "PostgreSQL": "#cbd5e0"}


def format_median(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f}" if value >= 10 else f"{value:.3f}"


def draw_chart(path: Path, names: list[str], rows: list[tuple[str, list[float | None]]]) -> None:
    """Write the charts to `path`, whose extension determines the format."""
    import matplotlib as mpl

    mpl.use("agg")
    from matplotlib import pyplot as plt

    grid_rows = -(-len(rows) // COLUMNS)
    figure, grid = plt.subplots(grid_rows, COLUMNS, figsize=(3 * COLUMNS, 2.6 * grid_rows), squeeze=False)
    for axes in grid.flat[len(rows) :]:
        axes.axis("off")
    for axes, (workload, medians) in zip(grid.flat, rows, strict=False):
        measured = [(name, value) for name, value in zip(names, medians, strict=True) if value is not None]
        bars = axes.bar([name for name, _ in measured], [value for _, value in measured])
        for bar, (name, _) in zip(bars, measured, strict=True):
            bar.set_color(COLOURS.get(name, "#90cdf4"))
        axes.bar_label(bars, fmt=format_median, fontsize=9)
        axes.set_title("\n".join(workload.rsplit(", ", 1)), fontsize=9)
        axes.set_yticks([])
        axes.tick_params(labelsize=8)
        axes.margins(y=0.15)
        axes.spines[["top", "right", "left"]].set_visible(False)
    figure.tight_layout()
    figure.savefig(path)
