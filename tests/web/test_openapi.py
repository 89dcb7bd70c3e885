"""Requests that schemathesis derives from the OpenAPI description, valid and invalid, get the described responses."""

import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from lessor.web.api.requests import Acquire

from .conftest import serving


@pytest.mark.deep
def test_the_api_conforms_to_its_description(service: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    send = Acquire.send  # generated requests would wait for each other's leases, up to a minute each
    monkeypatch.setattr(Acquire, "send", lambda request, client: send(replace(request, timeout=0), client))
    options = {
        "--seed": "1",
        "--max-examples": "15",
        "--phases": "fuzzing",
        "--request-timeout": "60",
        "--suppress-health-check": "all",
        "--exclude-path": "/api/events",  # its response has no end
        # A schema cannot say all that is refused: unprintable names, `name` together with `path`, a reused key.
        "--exclude-checks": "positive_data_acceptance",
    }
    with serving(service) as web:
        command = [Path(sys.executable).with_name("schemathesis"), "run", f"http://{web.address}/api/openapi.json"]
        command += [f"{name}={value}" for name, value in options.items()]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"Tested: (9|10)\b", done.stdout)  # it may skip the description itself
