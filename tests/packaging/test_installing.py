"""Installs lessor from a wheel, an sdist, a zip archive, a git URL and in editable mode."""

import hashlib
import os
import shutil
import stat
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ..support.project import PACKAGES, PYPROJECT, ROOT, is_generated

pytestmark = [pytest.mark.deep, pytest.mark.timeout(900)]

PROJECT = PYPROJECT["project"]
NEEDED = (
    *PROJECT["dependencies"],
    *PROJECT["optional-dependencies"]["server"],
    *PROJECT["optional-dependencies"]["web"],
)
ONE_LEASE = """
import lessor.testing
with lessor.testing.Cluster(1, processes=True) as cluster, lessor.connect(cluster.endpoints) as client:
    print(client.acquire("x", ttl=60).token)
"""


def run(*argv: str | Path, **settings: str | Path) -> str:
    """Run a command outside the checkout, without variables that could help it to find lessor."""
    plain = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "GIT_"))}
    result = subprocess.run(argv, capture_output=True, text=True, check=False, env=plain, **({"cwd": "/"} | settings))  # type: ignore[call-overload]
    assert result.returncode == 0, f"{argv}\n{result.stdout}\n{result.stderr}"
    return str(result.stdout)


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of an environment with the dependencies and build tools of lessor."""
    directory = tmp_path_factory.mktemp("environment")
    run(sys.executable, "-m", "venv", directory)
    python = directory / "bin" / "python"
    run(
        python,
        "-m",
        "pip",
        "install",
        "-q",
        "--no-compile",
        "-c",
        ROOT / "constraints.txt",
        "setuptools>=77",
        "wheel",
        *NEEDED,
    )
    return python


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the project, as in a fresh clone."""

    def excluded(_: str, names: list[str]) -> set[str]:
        return {name for name in names if is_generated(name) or name == ".git"}

    return Path(shutil.copytree(ROOT, tmp_path_factory.mktemp("clone") / "lessor", symlinks=True, ignore=excluded))


@pytest.fixture(scope="module")
def dist(checkout: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory that `make dist` fills."""
    copy = Path(shutil.copytree(checkout, tmp_path_factory.mktemp("release") / "lessor", symlinks=True))
    run("make", "dist", f"PYTHON={sys.executable}", cwd=copy)
    return copy / "dist"


def zipped(checkout: Path, destination: Path) -> Path:
    """Zip a checkout as `git archive` and GitHub do, storing each symlink as a special entry holding its target."""
    destination /= "lessor-main.zip"
    with zipfile.ZipFile(destination, "w") as file:
        for path in sorted(checkout.rglob("*")):
            entry = zipfile.ZipInfo(f"lessor-main/{path.relative_to(checkout)}")
            if path.is_symlink():
                entry.external_attr = (stat.S_IFLNK | 0o777) << 16
                file.writestr(entry, str(path.readlink()))
            elif path.is_file():
                entry.external_attr = (stat.S_IFREG | 0o644) << 16
                file.writestr(entry, path.read_bytes())
    return destination


def without_links(checkout: Path, destination: Path) -> Path:
    """Unpack the archive like a tool without symlink support, which writes small text files instead."""
    with zipfile.ZipFile(zipped(checkout, destination)) as file:
        file.extractall(destination)
    assert not (destination / "lessor-main" / "src" / "lessor" / "core").is_symlink()
    return destination / "lessor-main"


def from_zip(checkout: Path, destination: Path) -> tuple[str | Path, ...]:
    return (zipped(checkout, destination),)


def from_folder_without_links(checkout: Path, destination: Path) -> tuple[str | Path, ...]:
    return (without_links(checkout, destination),)


def commit_all(checkout: Path, destination: Path) -> str:
    """Return the URL of a new git repository that holds the checkout."""
    shutil.copytree(checkout, destination / "repository", symlinks=True)
    who = ("-c", "user.name=tester", "-c", "user.email=tester@localhost")
    for argv in (("init", "-q"), ("add", "-A"), (*who, "commit", "-q", "-m", "All of it")):
        run("git", *argv, cwd=destination / "repository")
    return f"git+file://{destination}/repository"


def in_place(checkout: Path, destination: Path) -> tuple[str | Path, ...]:
    return "-e", Path(shutil.copytree(checkout, destination / "lessor", symlinks=True))


def in_place_without_links(checkout: Path, destination: Path) -> tuple[str | Path, ...]:
    return "-e", without_links(checkout, destination)


INSTALLERS = (from_zip, from_folder_without_links, in_place, in_place_without_links)


@pytest.fixture
def uninstalled(python: Path) -> Iterator[None]:
    yield
    run(python, "-m", "pip", "uninstall", "-q", "-y", "lessor")


def check_files(python: Path, checkout: Path) -> None:
    (site,) = python.parents[1].glob("lib/python*/site-packages")
    installed = {str(path.relative_to(site / "lessor")) for path in (site / "lessor").rglob("*.py")}
    files = [path for package in PACKAGES for path in (checkout / package).rglob("*.py")]
    sources = {str(path.relative_to(checkout)) for path in files}
    facades = {"__init__.py", "__main__.py", "aio.py", "recipes/__init__.py", "recipes/aio.py", "store.py"}
    assert installed == sources | facades
    assert (site / "lessor" / "py.typed").exists()


def test_a_release_has_a_wheel_a_source_archive_and_their_checksums(dist: Path) -> None:
    files = [f"lessor-{PROJECT['version']}{suffix}" for suffix in ("-py3-none-any.whl", ".tar.gz")]
    assert sorted(path.name for path in dist.iterdir()) == ["SHA256SUMS", *files]
    expected = [f"{hashlib.sha256((dist / file).read_bytes()).hexdigest()}  {file}" for file in files]
    assert (dist / "SHA256SUMS").read_text().splitlines() == expected
    with tarfile.open(dist / files[1]) as archive:  # the production guide copies these files
        assert f"lessor-{PROJECT['version']}/deploy/systemd/lessor.service" in archive.getnames()


@pytest.mark.usefixtures("uninstalled")
@pytest.mark.parametrize("source", ["whl", "tar.gz", "git"])
def test_a_release_runs_a_lock_a_cluster_and_the_dashboard(
    source: str, python: Path, checkout: Path, dist: Path, tmp_path: Path
) -> None:
    what = commit_all(checkout, tmp_path) if source == "git" else next(dist.glob(f"*.{source}"))
    run(python, "-m", "pip", "install", "-q", "--no-deps", "--no-build-isolation", what)
    check_files(python, checkout)
    assert run(python, "-I", Path(__file__).with_name("use_installation.py")) == f"{PROJECT['version']}\n"


@pytest.mark.usefixtures("uninstalled")
@pytest.mark.parametrize("way", INSTALLERS)
def test_a_node_serves_after_every_other_kind_of_installation(
    way: Callable[[Path, Path], tuple[str | Path, ...]], python: Path, checkout: Path, tmp_path: Path
) -> None:
    what = way(checkout, tmp_path)
    run(python, "-m", "pip", "install", "-q", "--no-deps", "--no-build-isolation", "--no-compile", *what)
    if "-e" not in what:
        check_files(python, checkout)
    assert "lessor" in run(python.with_name("lessor"), "--version")
    assert run(python, "-c", ONE_LEASE) == "1\n"


def as_zip(wheel: Path, _: Path) -> Path:
    """Use the wheel directly: it is a zip file, so Python can import from it."""
    return wheel


def as_bytecode(wheel: Path, destination: Path) -> Path:
    """Keep only bytecode, as slim container images do."""
    with zipfile.ZipFile(wheel) as file:
        file.extractall(destination)
    run(sys.executable, "-m", "compileall", "-q", "-b", destination)
    for source in destination.rglob("*.py"):
        source.unlink()
    return destination


@pytest.mark.parametrize("kept", [as_zip, as_bytecode])
def test_a_node_serves_from_a_zip_file_or_bytecode_on_the_path(
    kept: Callable[[Path, Path], Path], python: Path, dist: Path, tmp_path: Path
) -> None:
    (wheel,) = dist.glob("*.whl")
    program = f"import sys; sys.path.insert(0, sys.argv[1]){ONE_LEASE}"
    destination = kept(wheel, tmp_path / "kept")
    assert run(python, "-c", program, destination) == "1\n"


def test_make_run_works_in_an_unpacked_zip_file_without_links(checkout: Path, tmp_path: Path) -> None:
    destination = without_links(checkout, tmp_path)
    output = run("make", "run", f"PYTHON={sys.executable}", "ARGS=--json", cwd=destination)
    assert '"overlaps": 0' in output
    assert (destination / "src" / "lessor" / "core").is_symlink()
