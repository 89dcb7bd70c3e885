"""Fuzzes the API with schemathesis, and checks the responses against the OpenAPI specification."""

import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from lessor.web.api.requests import AcquireParams

from .conftest import run_app


@pytest.mark.deep
def test_the_api_conforms_to_its_spec(service: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    acquire = AcquireParams.acquire  # generated requests would block each other for up to a minute each
    monkeypatch.setattr(AcquireParams, "acquire", lambda params, client: acquire(replace(params, timeout=0), client))
    options = {
        "--seed": "1",
        "--max-examples": "15",
        "--phases": "fuzzing",
        "--request-timeout": "60",
        "--suppress-health-check": "all",
        "--exclude-path": "/api/events",  # the response never ends
        # The schema cannot express every rejection: unprintable names, `name` together with `path`, a reused key.
        "--exclude-checks": "positive_data_acceptance",
    }
    with run_app(service) as web:
        command = [Path(sys.executable).with_name("schemathesis"), "run", f"http://{web.address}/api/openapi.json"]
        command += [f"{name}={value}" for name, value in options.items()]
        result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert re.search(r"Tested: (17|18)\b", result.stdout)  # it may skip /api/openapi.json
