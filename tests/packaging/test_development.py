"""The development environment: its pins, its dependency groups, and the script that installs it."""

import os
import re
import subprocess
from itertools import chain

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from ..support.project import PYPROJECT, ROOT

PROJECT, GROUPS = PYPROJECT["project"], PYPROJECT["dependency-groups"]
EXTRAS = PROJECT["optional-dependencies"]
PYTHONS = re.findall(r"Python :: (3\.\d+)", " ".join(PROJECT["classifiers"]))
PINS = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]


def parse(*lists):
    return [requirement for requirement in map(Requirement, chain(*lists)) if requirement.name != "lessor"]


def test_the_pins_have_no_url_path_or_option():
    assert [line for line in PINS if not re.fullmatch(r"\w[\w.-]*==[\w.]+( ; [^/@]+)?", line)] == []


@pytest.mark.parametrize("python", PYTHONS)
def test_every_requirement_has_a_pin_that_it_allows(python):
    pins = [pin for pin in parse(PINS) if not pin.marker or pin.marker.evaluate({"python_full_version": f"{python}.0"})]
    versions = {pin.name: str(pin.specifier).removeprefix("==") for pin in pins}
    builders = PYPROJECT["build-system"]["requires"]
    for requirement in parse(PROJECT["dependencies"], builders, *EXTRAS.values(), *GROUPS.values()):
        version = versions.get(canonicalize_name(requirement.name))
        advice = f"run `make constraints ARGS='-P {requirement.name}'`"
        assert version, f"{requirement} has no pin; {advice}"
        assert version in requirement.specifier, f"{requirement} is pinned to {version}; {advice}"


def test_the_groups_divide_the_dev_extra():
    grouped = parse(*[group for name, group in GROUPS.items() if name != "build"])
    assert sorted((it.name, it.extras) for it in grouped) == sorted((it.name, it.extras) for it in parse(EXTRAS["dev"]))


@pytest.mark.parametrize(
    ("uv", "pip", "installers", "status"),
    [(0, 0, ["uv"], 0), (1, 0, ["uv", "python"], 0), (None, 0, ["python"], 0), (1, 1, ["uv", "python"], 1)],
    ids=["uv works", "uv fails", "uv has no wheel", "both fail"],
)
def test_pip_installs_the_pinned_versions_if_uv_cannot(tmp_path, uv, pip, installers, status):
    (folder := tmp_path / "bin").mkdir()
    (folder / "pip3").touch()
    for name, code in {"uv": uv, "python": pip}.items():
        if code is not None:
            script = f'case "$*" in *--constraint=pins*package) echo {name}; exit {code};; *" uv "*) exit 1;; esac'
            (folder / name).write_text(f"#!/bin/sh\n{script}\n")
            (folder / name).chmod(0o755)
    command = ["sh", ROOT / "tools" / "install.sh", tmp_path, "package"]
    done = subprocess.run(
        command, env=os.environ | {"CONSTRAINTS": "pins"}, capture_output=True, text=True, check=False
    )
    assert done.stdout.split() == installers
    assert done.returncode == status


def test_everything_is_installed_again_until_an_interrupted_install_has_finished(tmp_path):
    (folder := tmp_path / "bin").mkdir()
    uv, python = tmp_path / "uv", tmp_path / "python"
    uv.write_text('#!/bin/sh\necho "$*"; [ -z "$INTERRUPT" ] || kill -9 $PPID\n')
    python.write_text(f"#!/bin/sh\ncp '{uv}' '{folder}'\n")  # as pip would
    for program in (uv, python):
        program.chmod(0o755)

    def reinstalls(package, interrupt=""):
        environment = os.environ | {"CONSTRAINTS": "pins", "PYTHON": str(python), "INTERRUPT": interrupt}
        command = ["sh", ROOT / "tools" / "install.sh", tmp_path, package]
        return b"--reinstall" in subprocess.run(command, env=environment, capture_output=True, check=False).stdout

    assert not reinstalls("one", interrupt="1")
    assert [reinstalls(package) for package in ("other", "one", "one")] == [True, True, False]
