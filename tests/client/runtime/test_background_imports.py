"""No thread of lessor's imports a module. A child that was forked meanwhile would hang when it needs that module."""

import os
import subprocess
import sys

import pytest

from lessor.transport.local.directory import LocalDirectory

from ...support.children import read_program

pytestmark = pytest.mark.slow


def list_imports(endpoints, tmp_path):
    (program := tmp_path / "program.py").write_text(read_program(__file__, "background_imports.py"), encoding="utf-8")
    environment = os.environ | {"LESSOR_SESSION_DIR": str(tmp_path / "sessions"), "LESSOR_IDLE_TIMEOUT": "60"}
    command = [sys.executable, str(program), endpoints]
    return subprocess.check_output(command, env=environment, text=True, timeout=120).splitlines()


def test_a_client_of_a_named_host(namespace_url, tmp_path):
    assert list_imports(namespace_url.replace("127.0.0.1", "localhost"), tmp_path) == []


def test_a_client_of_a_local_directory(tmp_path):
    directory = LocalDirectory(tmp_path.resolve() / "locks")
    try:
        assert list_imports(f"local:{directory.path}", tmp_path) == []
    finally:
        directory.stop(retire=True)


def test_an_embedded_node_with_keys(tmp_path):
    assert list_imports("embedded", tmp_path) == []
