"""The application that the cookbook's recipes call. It logs its work, and dies or raises when a file tells it to.

The harness in tests/cookbook/ copies this file into each recipe's folder as the package `shop`.
"""

import json
import os
import signal
import threading
import time
import uuid
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

WORK_S = 0.2

current = threading.local()
"""Has the ID of the call that this thread is serving. A child process finds it in the environment."""


class WorkFailed(Exception):
    pass


def note(what, **fields):
    """Append one line to the log, in a single write."""
    call = getattr(current, "call", os.environ.get("SHOP_CALL"))
    entry = {"what": what, "at": time.monotonic(), "worker": int(os.environ["SHOP_WORKER"]), "call": call}
    with Path("notes").open("a") as notes:
        notes.write(json.dumps(entry | fields) + "\n")


@contextmanager
def logged(key=None):
    run = uuid.uuid4().hex
    note("began", run=run, key=key)
    with suppress(FileNotFoundError):
        Path("die").unlink()  # only one worker succeeds
        note("killed", key=key)
        os.killpg(int(os.environ["SHOP_GROUP"]), signal.SIGKILL)
        os.kill(os.getpid(), signal.SIGKILL)
    done = False
    try:
        yield run
        if Path("raise").exists():
            note("raised", key=key)
            raise WorkFailed
        done = True
    finally:
        note("ended", run=run, done=done)


def work(key=None):
    with logged(key) as run:
        time.sleep(WORK_S)
    return run


import_orders = create_database = handle_event = render = call_api = reindex = work


def export_orders(store):
    """Fail the first attempt of each call, so that Celery retries it."""
    work(store)
    if getattr(current, "retried", None) != current.call:
        current.retried = current.call
        raise ConnectionError


def import_file(path):
    work(int(path.stem))


def train(device):
    work(device)


async def follow_orders():
    import asyncio

    while True:
        with logged():
            await asyncio.sleep(WORK_S)


def load(key):
    with suppress(FileNotFoundError):
        return Path(f"value-{key}").read_text()
    return None


def store(key, value):
    partial = Path(uuid.uuid4().hex)
    partial.write_text(value)
    partial.replace(f"value-{key}")
    return value


cache = SimpleNamespace(get=load, set=store)
find_order = load


def place_order(cart_id):
    return store(cart_id, work(cart_id))


def load_token(account):
    value = load(account)
    return SimpleNamespace(account=account, value=value, expires_soon=value is None)


def refresh_token(token):
    return SimpleNamespace(account=token.account, value=work(token.account), expires_soon=False)


def save_token(account, token):
    store(account, token.value)


def download(url, path):
    path.write_text("half a file")
    path.write_text(work(int(url)))
