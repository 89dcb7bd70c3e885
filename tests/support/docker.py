"""Checks for Docker, which not every machine that runs the tests has."""

import shutil
import subprocess

import pytest


def require_docker() -> None:
    if not shutil.which("docker") or subprocess.run(["docker", "info"], capture_output=True, check=False).returncode:
        pytest.skip("no Docker engine responds on this machine")
