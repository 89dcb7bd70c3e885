"""Imports earlier releases from the checkout's history, beside the current one."""

import importlib.util
import os
import subprocess
import sys
import tarfile
from io import BytesIO

import pytest

from .patience import python_path
from .project import ROOT

LAST_RELEASE = "0.15.0"
"""The release whose clients and nodes must work with today's."""

COMMITS = {
    "0.4.0": "0521598",
    "0.5.0": "a914d18",
    "0.6.0": "3df402e1",
    "0.9.0": "a4c1fd2c",
    "0.14.0": "49b068bf",
    "0.15.0": "7adaef22",
}


def extract_release(release, directory):
    """Extract a release into `directory`, and return the folder that contains its package `lessor`."""
    exported = subprocess.run(["git", "archive", COMMITS[release]], cwd=ROOT, capture_output=True, check=False)
    if exported.returncode:
        pytest.skip(f"this checkout does not contain release {release}")
    with tarfile.open(fileobj=BytesIO(exported.stdout)) as archive:
        archive.extractall(directory)
    return directory / "src"


def install_release(release, directory):
    """Extract a release into `directory`, and return the environment variables with which a child imports it."""
    return {"PYTHONPATH": python_path(extract_release(release, directory))}


def run_python(environment, *arguments):
    """Run Python with these additional environment variables, and return the finished process."""
    command = [sys.executable, *map(str, arguments)]
    return subprocess.run(
        command, env=os.environ | environment, capture_output=True, text=True, timeout=120, check=False
    )


def import_release(release, directory):
    """Return the name of a package with the code of a release, which is extracted into `directory` on first use."""
    name = f"lessor_{COMMITS[release]}"
    if name not in sys.modules:
        source = extract_release(release, directory)
        spec = importlib.util.spec_from_file_location(name, source / "lessor" / "__init__.py")
        sys.modules[name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules[name])
        if release == "0.15.0":  # if another test has set up Django, it would import our checks by their absolute name
            importlib.import_module(f"{name}.client.shared.frameworks")._load_django = lambda: None
    return name
