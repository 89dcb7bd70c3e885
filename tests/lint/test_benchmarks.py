"""bench/README.md lists every benchmark, and the manual cites no other."""

import re

from ..support.project import ROOT

BENCH = ROOT / "bench"


def list_benchmarks() -> set[str]:
    scripts = {path.stem for path in BENCH.glob("*.py") if b'__name__ == "__main__"' in path.read_bytes()}
    return scripts | {path.parent.name for path in BENCH.glob("*/__main__.py")}


def test_every_benchmark_that_the_manual_cites_exists() -> None:
    manual = "\n".join(path.read_text(encoding="utf-8") for path in (ROOT / "docs").rglob("*.md"))
    cited = re.findall(r"python\s+-m\s+bench\.(\w+)", manual.replace("make bench", "python -m bench.compare"))
    assert cited
    assert set(cited) <= list_benchmarks()


def test_the_readme_lists_every_benchmark() -> None:
    listed = re.findall(r"^\| `(\w+)`", (BENCH / "README.md").read_text(encoding="utf-8"), re.MULTILINE)
    assert set(listed) == list_benchmarks()


def test_every_other_module_is_imported() -> None:
    sources = "\n".join(path.read_text(encoding="utf-8") for path in BENCH.rglob("*.py"))
    imported = re.findall(r"from (?:bench)?\.+(\w+) import", sources)
    assert {path.stem for path in BENCH.glob("*.py")} - list_benchmarks() <= set(imported)
