"""The harness makes every way of reaching the service patient, unless a test opts out."""

import json
import os
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

import lessor
from lessor.client.runtime.interpreter import build_environment

from ..support import patience
from ..support.startup import adjustments

PROGRAM = Path(__file__).with_name("programs") / "timing.py"


def run_python(*arguments, **options):
    return subprocess.check_output([sys.executable, *arguments], text=True, **options)


@pytest.mark.parametrize(
    "where",
    ["test", "child", pytest.param("child of lessor", marks=pytest.mark.slow)],
)
@pytest.mark.parametrize(
    ("timeout", "delays", "warns"),
    [
        (60, [60, 60], False),
        pytest.param(10, [60, 60], False, marks=pytest.mark.default_timeouts),
        pytest.param(60, [1, 3], True, marks=pytest.mark.progress_messages),
    ],
)
def test_every_default_is_raised_unless_the_test_opts_out(where, timeout, delays, warns, monkeypatch):
    monkeypatch.setattr("lessor.client.shared.settings.location._configured", None)
    if where == "test":
        found = runpy.run_path(PROGRAM)["measure"]()
    else:
        found = json.loads(run_python(PROGRAM, env=None if where == "child" else build_environment()))
    assert found["timeouts"] == dict.fromkeys(("connect", "aio.connect", "configure", "command"), timeout)
    assert found["progress"] == delays
    assert found["warns"] == warns


def test_an_explicit_timeout_is_kept_even_if_it_equals_the_default():
    with lessor.connect("127.0.0.1", request_timeout=10.0) as client:
        assert client._connection.request_timeout_ms == 10_000


def test_a_child_runs_its_own_sitecustomize_and_does_not_import_lessor(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print('customized')")
    environment = os.environ | {"PYTHONPATH": patience.python_path(tmp_path)}
    assert run_python("-c", "import sys; print('lessor' in sys.modules)", env=environment) == "customized\nFalse\n"


@pytest.mark.deep
def test_the_option_stalls_fixtures_and_bodies_unless_the_test_opts_out():
    tests = PROGRAM.with_name("stalled.py")
    options = ["-p", "no:cacheprovider", "--noconftest", "--stall", "12"]
    environment = {name: value for name, value in os.environ.items() if name != adjustments.VARIABLE}
    assert "2 passed" in run_python("-m", "pytest", *options, tests, env=environment)
