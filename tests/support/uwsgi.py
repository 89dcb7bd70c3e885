"""Finds a uWSGI that runs the same version of Python as the tests."""

import shutil
import sys
from pathlib import Path

import pytest


def find_uwsgi() -> str:
    """Return the program from this environment or else from Debian's package, or skip the test."""
    from_pip = shutil.which("uwsgi", path=Path(sys.executable).parent)
    program = from_pip or shutil.which(f"uwsgi_python{sys.version_info.major}{sys.version_info.minor}")
    if program is None:
        pytest.skip("uWSGI is not installed for this version of Python; `pip install uwsgi` or `pyuwsgi` provides it")
    return program
