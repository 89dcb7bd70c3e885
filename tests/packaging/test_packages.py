"""Checks that pyproject.toml lists every package, since a missing one would silently not be installed."""

from ..support.project import PACKAGES, PYPROJECT, ROOT, SETUPTOOLS
from .lowest import lowest


def test_every_package_is_listed_with_its_folder() -> None:
    found = {
        ".".join(("lessor", *folder.relative_to(ROOT).parts))
        for package in PACKAGES
        for folder in (file.parent for file in (ROOT / package).rglob("*.py"))
    }
    assert SETUPTOOLS["packages"] == sorted({"lessor", "lessor.recipes", *found})
    folders = {f"lessor.{package}": package for package in PACKAGES}
    assert SETUPTOOLS["package-dir"] == {"lessor": "src/lessor"} | folders


def test_the_container_image_includes_every_package() -> None:
    ignored = (ROOT / ".dockerignore").read_text().splitlines()
    assert {f"!{package}" for package in PACKAGES} <= set(ignored)


def test_every_dependency_has_a_lowest_version() -> None:
    """`make lowest` runs the tests with these versions."""
    needed = [*PYPROJECT["project"]["dependencies"], *PYPROJECT["project"]["optional-dependencies"]["server"]]
    assert [item.split("==")[0] for item in lowest()] == [item.split(">=")[0] for item in needed]
    assert all(item.split("==")[1][0].isdigit() for item in lowest())
