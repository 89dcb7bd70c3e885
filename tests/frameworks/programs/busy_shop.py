"""The package `shop` of test_busy_sites.py. Its work kills the worker if a file `die` exists."""

import os
import signal
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import lessor


def work(*_, **__):
    with suppress(FileNotFoundError):
        Path("die").unlink()
        signal.raise_signal(signal.SIGKILL)


def report_ready():
    """Connect, as a worker that has served earlier requests has done."""
    lessor.default_client().ping(60)
    with Path("workers").open("a") as workers:
        print(os.getpid(), file=workers)


def render(_):
    work()
    return "html"


def load_token(_):
    return SimpleNamespace(expires_soon=True)


def refresh_token(_):
    work()
    return SimpleNamespace(value="token")


def ignore(*_):
    pass


call_api = place_order = work
find_order = save_token = ignore
cache = SimpleNamespace(get=ignore, set=ignore)
payments = SimpleNamespace(charge=work)
