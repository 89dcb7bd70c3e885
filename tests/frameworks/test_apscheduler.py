"""Runs the documented APScheduler recipe."""

import signal
from collections.abc import Callable

import pytest

from .recipe import SOON_S, Recipe, check_turns

pytestmark = pytest.mark.deep


def test_another_host_runs_the_job_when_one_stops_and_when_one_is_killed(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("scheduled.py")
    last = check_turns(site, "python scheduled.py", stopped=0, queued=False)
    last.send_signal(signal.SIGTERM)
    assert last.wait(SOON_S) == 0
