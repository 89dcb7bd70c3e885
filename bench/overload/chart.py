"""Plots useful throughput against offered load."""

from pathlib import Path

from matplotlib.figure import Figure

from ..compare.chart import COLOURS
from .measure import Result


def draw_chart(path: Path, curves: dict[str, list[Result]], cores: float) -> None:
    """Write the chart to `path`, whose extension determines the format."""
    figure = Figure(figsize=(7, 3.5), layout="tight")
    axes = figure.subplots()
    for name, results in curves.items():
        points = sorted((result.offered, result.useful) for result in results)
        axes.plot(*zip(*points, strict=True), marker="o", color=COLOURS[name], label=name)
    axes.set(xlabel="Offered pairs per second", ylabel="Useful pairs per second", xlim=0, ylim=0)
    axes.set_title(f"Three nodes with {cores:.0%} of a core each", fontsize=10)
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False)
    path.parent.mkdir(parents=True, exist_ok=True)
    figure.savefig(path)
