"""No thread of lessor's imports a module. A child that was forked meanwhile would hang when it needs that module."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from lessor.transport.local.directory import LocalDirectory

from ...support.tiers import mostly_deep

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("programs") / "background_imports.py"

APIS, MODES = ("blocking", "asyncio"), ("normal", "all")
SETUPS = mostly_deep([(api, mode) for api in APIS for mode in MODES], [("blocking", "all"), ("asyncio", "normal")])
SCENES = ("plain", "outage", "unusable_directory", "feed", "keeper", "recipes", "failed_callback", "spread")


@pytest.fixture
def list_imports(tmp_path):
    def play(endpoints, api, mode, *scenes):
        environment = os.environ | {"LESSOR_SESSION_DIR": str(tmp_path / "sessions"), "LESSOR_IDLE_TIMEOUT": "60"}
        command = [sys.executable, "-X", f"lazy_imports={mode}", PROGRAM, endpoints, api, *scenes]
        return subprocess.check_output(command, env=environment, text=True, timeout=120).splitlines()

    return play


@pytest.mark.parametrize(("api", "mode"), mostly_deep(SETUPS))
def test_a_client_of_a_named_host(list_imports, namespace_url, api, mode):
    assert list_imports(namespace_url.replace("127.0.0.1", "localhost"), api, mode, *SCENES) == []


@pytest.mark.deep
@pytest.mark.parametrize("scene", SCENES)
@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("mode", MODES)
def test_no_feature_relies_on_the_imports_of_another(list_imports, namespace_url, api, mode, scene):
    assert list_imports(namespace_url, api, mode, scene) == []


@pytest.mark.parametrize(("api", "mode"), SETUPS)
def test_a_client_whose_engine_fails(list_imports, namespace_url, api, mode):
    assert list_imports(namespace_url, api, mode, "failed_engine") == []


@pytest.mark.parametrize(("api", "mode"), mostly_deep(SETUPS))
def test_a_client_of_a_local_directory(list_imports, tmp_path, api, mode):
    directory = LocalDirectory(tmp_path.resolve() / "locks")
    try:
        assert list_imports(f"local:{directory.path}", api, mode, *SCENES) == []
    finally:
        directory.stop(retire=True)


@pytest.mark.parametrize(("api", "mode"), mostly_deep(SETUPS))
def test_an_embedded_node_with_keys(list_imports, api, mode):
    assert list_imports("embedded", api, mode, "monitoring", *SCENES, "failed_node") == []
