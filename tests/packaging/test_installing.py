"""Installs lessor from a wheel, an sdist, a zip archive, a git URL and in editable mode."""

import os
import shutil
import stat
import subprocess
import sys
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ..support.project import PACKAGES, ROOT, is_generated
from .test_packages import PYPROJECT

pytestmark = [pytest.mark.system, pytest.mark.deep, pytest.mark.timeout(900)]

NEEDED = (*PYPROJECT["project"]["dependencies"], *PYPROJECT["project"]["optional-dependencies"]["server"])
ONE_LEASE = """
import lessor.testing
with lessor.testing.Cluster(1, processes=True) as cluster, lessor.connect(cluster.endpoints) as client:
    print(client.acquire("x", ttl=60).token)
"""


def run(*words: str | Path, **settings: str | Path) -> str:
    """Run a command outside the checkout, without variables that could help it to find lessor."""
    plain = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "LESSOR_", "GIT_"))}
    result = subprocess.run(words, capture_output=True, text=True, check=False, env=plain, **({"cwd": "/"} | settings))  # type: ignore[call-overload]
    assert result.returncode == 0, f"{words}\n{result.stdout}\n{result.stderr}"
    return str(result.stdout)


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of an environment with the dependencies and build tools of lessor."""
    home = tmp_path_factory.mktemp("environment")
    run(sys.executable, "-m", "venv", home)
    python = home / "bin" / "python"
    run(python, "-m", "pip", "install", "-q", "setuptools>=77", "wheel", *NEEDED)
    return python


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the project, as in a fresh clone."""

    def excluded(_: str, names: list[str]) -> set[str]:
        return {name for name in names if is_generated(name) or name == ".git"}

    return Path(shutil.copytree(ROOT, tmp_path_factory.mktemp("clone") / "lessor", symlinks=True, ignore=excluded))


def zipped(checkout: Path, place: Path) -> Path:
    """Zip a checkout as `git archive` and GitHub do, storing each symlink as a special entry holding its target."""
    place /= "lessor-main.zip"
    with zipfile.ZipFile(place, "w") as file:
        for path in sorted(checkout.rglob("*")):
            entry = zipfile.ZipInfo(f"lessor-main/{path.relative_to(checkout)}")
            if path.is_symlink():
                entry.external_attr = (stat.S_IFLNK | 0o777) << 16
                file.writestr(entry, str(path.readlink()))
            elif path.is_file():
                entry.external_attr = (stat.S_IFREG | 0o644) << 16
                file.writestr(entry, path.read_bytes())
    return place


def without_links(checkout: Path, place: Path) -> Path:
    """Unpack the archive like a tool without symlink support, which writes small text files instead."""
    with zipfile.ZipFile(zipped(checkout, place)) as file:
        file.extractall(place)
    assert not (place / "lessor-main" / "src" / "lessor" / "core").is_symlink()
    return place / "lessor-main"


def from_wheel(python: Path, checkout: Path, place: Path) -> tuple[str | Path, ...]:
    run(python, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation", "-w", place, checkout)
    return tuple(place.glob("*.whl"))


def from_sdist(python: Path, checkout: Path, place: Path) -> tuple[str | Path, ...]:
    build = "import sys; from setuptools.build_meta import build_sdist; build_sdist(sys.argv[1])"
    run(python, "-c", build, place, cwd=checkout)
    return tuple(place.glob("*.tar.gz"))


def from_zip(_: Path, checkout: Path, place: Path) -> tuple[str | Path, ...]:
    return (zipped(checkout, place),)


def from_folder_without_links(_: Path, checkout: Path, place: Path) -> tuple[str | Path, ...]:
    return (without_links(checkout, place),)


def from_git(_: Path, checkout: Path, place: Path) -> tuple[str | Path, ...]:
    shutil.copytree(checkout, place / "repository", symlinks=True)
    who = ("-c", "user.name=tester", "-c", "user.email=tester@localhost")
    for words in (("init", "-q"), ("add", "-A"), (*who, "commit", "-q", "-m", "All of it")):
        run("git", *words, cwd=place / "repository")
    return (f"git+file://{place}/repository",)


def in_place(_: Path, checkout: Path, place: Path) -> tuple[str | Path, ...]:
    return "-e", Path(shutil.copytree(checkout, place / "lessor", symlinks=True))


def in_place_without_links(_: Path, checkout: Path, place: Path) -> tuple[str | Path, ...]:
    return "-e", without_links(checkout, place)


INSTALLERS = (from_wheel, from_sdist, from_zip, from_folder_without_links, from_git, in_place, in_place_without_links)


@pytest.fixture
def uninstalled(python: Path) -> Iterator[None]:
    yield
    run(python, "-m", "pip", "uninstall", "-q", "-y", "lessor")


@pytest.mark.usefixtures("uninstalled")
@pytest.mark.parametrize("way", INSTALLERS)
def test_a_node_serves_after_every_kind_of_installation(
    way: Callable[[Path, Path, Path], tuple[str | Path, ...]], python: Path, checkout: Path, tmp_path: Path
) -> None:
    what = way(python, checkout, tmp_path)
    run(python, "-m", "pip", "install", "-q", "--no-deps", "--no-build-isolation", *what)
    if "-e" not in what:
        (site,) = python.parents[1].glob("lib/python*/site-packages")
        installed = {str(path.relative_to(site / "lessor")) for path in (site / "lessor").rglob("*.py")}
        files = [path for package in PACKAGES for path in (checkout / package).rglob("*.py")]
        sources = {str(path.relative_to(checkout)) for path in files}
        assert installed - {"__init__.py", "__main__.py", "aio.py", "recipes.py", "store.py"} == sources
        assert (site / "lessor" / "py.typed").exists()
    assert "lessor" in run(python.with_name("lessor"), "--version")
    assert run(python, "-c", ONE_LEASE) == "1\n"


def as_zip(wheel: Path, _: Path) -> Path:
    """Use the wheel directly: it is a zip file, so Python can import from it."""
    return wheel


def as_bytecode(wheel: Path, place: Path) -> Path:
    """Keep only bytecode, as slim container images do."""
    with zipfile.ZipFile(wheel) as file:
        file.extractall(place)
    run(sys.executable, "-m", "compileall", "-q", "-b", place)
    for source in place.rglob("*.py"):
        source.unlink()
    return place


@pytest.mark.parametrize("kept", [as_zip, as_bytecode])
def test_a_node_serves_from_a_zip_file_or_bytecode_on_the_path(
    kept: Callable[[Path, Path], Path], python: Path, checkout: Path, tmp_path: Path
) -> None:
    (wheel,) = from_wheel(python, checkout, tmp_path)
    program = f"import sys; sys.path.insert(0, sys.argv[1]){ONE_LEASE}"
    place = kept(Path(wheel), tmp_path / "kept")
    assert run(python, "-c", program, place) == "1\n"


def test_make_run_works_in_an_unpacked_zip_file_without_links(checkout: Path, tmp_path: Path) -> None:
    place = without_links(checkout, tmp_path)
    output = run("make", "run", f"PYTHON={sys.executable}", "ARGS=--json", cwd=place)
    assert '"overlaps": 0' in output
    assert (place / "src" / "lessor" / "core").is_symlink()
