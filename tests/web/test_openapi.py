"""Fuzzes the API with schemathesis, and checks the responses against the OpenAPI specification."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from lessor.web.api.openapi import build_spec
from lessor.web.api.requests import AcquireParams
from lessor.web.errors import ERROR_KINDS

from ..docs import manual
from .conftest import run_app


def walk(node: Any) -> Iterator[dict[str, Any]]:
    if isinstance(node, dict):
        yield node
    for child in node.values() if isinstance(node, dict) else node if isinstance(node, list) else ():
        yield from walk(child)


def test_the_spec_has_what_client_generators_need() -> None:
    nodes = list(walk(build_spec()))
    ids = [node["operationId"] for node in nodes if "responses" in node]
    assert len(set(ids)) == len(ids) == 23
    for node in nodes:
        assert not isinstance(node.get("type"), list)
        assert node.get("format") == {"integer": "int64", "number": "double"}.get(node.get("type", ""))
        assert "enum" not in node or node["type"] == "string"
        assert not {"oneOf", "properties"} <= set(node)  # a generator would drop the properties


def test_every_error_code_is_documented() -> None:
    described = build_spec()["components"]["schemas"]["Error"]["properties"]["code"]["description"]
    assert [kind.code for kind in ERROR_KINDS.values() if f"`{kind.code}` ({kind.status})" not in described] == []
    rows = re.findall(r"^\| `(\w+)` \| (\d+) \|", manual.page_with("| Code | Status |").text, re.MULTILINE)
    assert set(rows) == {(kind.code, str(kind.status)) for kind in ERROR_KINDS.values()}
    assert len({kind.code for kind in ERROR_KINDS.values()}) == len(ERROR_KINDS)


@pytest.mark.deep
def test_the_api_conforms_to_its_spec(service: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    acquire = AcquireParams.acquire  # generated requests would block each other for up to a minute each
    monkeypatch.setattr(AcquireParams, "acquire", lambda params, client, _, *extra: acquire(params, client, 0, *extra))
    options = {
        "--seed": "1",
        "--max-examples": "15",
        "--phases": "fuzzing",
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
    assert re.search(r"Tested: (21|22)\b", result.stdout)  # it may skip /api/openapi.json
