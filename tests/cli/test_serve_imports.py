"""`lessor serve` does not pay for the optional imports of sqlite-utils."""

import socket
import subprocess
import sys

import pytest

from lessor.core.endpoints import parse


@pytest.mark.slow
def test_serve_imports_neither_pandas_nor_numpy(tmp_path, endpoint):
    for package in ("numpy", "pandas"):
        (tmp_path / f"{package}.py").write_text("raise SystemExit(f'{__name__} was imported')")
    command = [sys.executable, "-m", "lessor", "serve", "--data", "data", "--port", str(parse(endpoint)[1])]
    with socket.create_server(parse(endpoint)):  # makes the node exit after its imports
        result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "cannot listen on" in result.stderr
