"""A pytest plugin that keeps a stalled machine from failing tests, and can simulate such a stall.

It raises the default request timeout and hides progress messages, for clients and commands, also in child processes.
The marks `default_timeouts` and `progress_messages` opt out. `startup/adjustments.py` has the changes themselves.
"""

import os
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

import pytest

from .startup.adjustments import ADJUSTMENTS, PATIENCE_S, STALL_VARIABLE, VARIABLE

STARTUP = Path(__file__).with_name("startup")
OPT_OUTS = {"timeouts": "default_timeouts", "progress": "progress_messages"}

_active: dict[str, pytest.MonkeyPatch] = {}


def python_path(*folders) -> str:
    """Return a PYTHONPATH with these folders, under which a child process is as patient as its test."""
    return os.pathsep.join(map(str, [STARTUP, *folders]))


def _enable(name):
    _active[name] = patch = pytest.MonkeyPatch()
    for module, change in ADJUSTMENTS[name].items():
        change(import_module(module), patch.setattr)
    os.environ[VARIABLE] = " ".join(_active)


def _disable(name):
    _active.pop(name).undo()
    os.environ[VARIABLE] = " ".join(_active)


@contextmanager
def _adjusting(names):
    for name in names:
        _enable(name)
    try:
        yield
    finally:
        for name in _active.keys() & names:  # after an interrupt, a test may still be opted out
            _disable(name)


def pytest_addoption(parser):
    parser.addoption(
        "--stall",
        type=float,
        default=0,
        metavar="SECONDS",
        help="delay the first commit of a log entry in each test's fixtures, in its body, and in each node process",
    )


def pytest_configure(config):
    if not 0 <= config.option.stall < PATIENCE_S:
        raise pytest.UsageError(f"--stall must be at least 0 and less than {PATIENCE_S}, the tests' request timeout")


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session):
    with pytest.MonkeyPatch.context() as patch, _adjusting(OPT_OUTS):
        patch.setenv("PYTHONPATH", str(STARTUP), prepend=os.pathsep)
        patch.syspath_prepend(STARTUP)  # lessor derives the PYTHONPATH of its own subprocesses from this
        patch.setenv(STALL_VARIABLE, str(session.config.option.stall))
        return (yield)


@pytest.fixture(autouse=True)
def _opt_out(request):
    """Fixtures with a wider scope are set up before this one, so they stay patient for the other tests."""
    names = [name for name, mark in OPT_OUTS.items() if request.node.get_closest_marker(mark)]
    for name in names:
        _disable(name)
    yield
    for name in names:
        _enable(name)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item):
    with _stalling(item):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    with _stalling(item):
        return (yield)


def _stalling(item):
    """A test with production's timeouts cannot be expected to outlast a stall."""
    return _adjusting(["stall"] if item.config.option.stall and not item.get_closest_marker("default_timeouts") else [])
