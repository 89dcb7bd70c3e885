"""Runs the documented FastAPI recipe."""

import signal
from collections.abc import Callable

import pytest

from .recipe import SOON_S, Recipe, check_turns


@pytest.mark.slow
def test_another_process_leads_when_one_stops_and_when_one_is_killed(recipe: Callable[[str], Recipe]) -> None:
    site = recipe("app.py")
    site.commands.append("uvicorn app:app")
    last = check_turns(site, "uvicorn app:app", stopped=-signal.SIGTERM)
    last.send_signal(signal.SIGTERM)
    assert last.wait(SOON_S) == -signal.SIGTERM
