"""The application that the guide to `spread` imports as `shop`. It notes what it does, for `Recipe.notes`."""

import multiprocessing
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).parent


def note(what, detail):
    with (HERE / "notes").open("a") as notes:
        notes.write(f"{what} {detail} {os.getpid()}\n")


def list_feeds():
    return ["news"]


def deleted_feeds():
    return Path("deleted").read_text().split()


def read_feed(name, after):
    return [{"id": number} for number in map(int, Path("entries").read_text().split()) if number > after][:2]


def save(entries):
    for entry in entries:
        note("saved", entry["id"])


def poll(name):
    note("polled", name)


def make_chore(kind):
    def run(shard):
        note("began", f"{kind}:{shard.name}")
        shard.sleep()

    return run


send_mail, send_invoices, update_index = map(make_chore, ["send_mail", "send_invoices", "update_index"])


def follow(shard):
    """Need both things that Python ends before lessor's exit handler runs: a child, and an executor."""
    child = multiprocessing.get_context("spawn").Process(target=signal.pause)
    child.start()
    note("began", child.pid)
    shard.sleep()
    child.terminate()
    child.join()
    with ThreadPoolExecutor(2) as pool:
        note("uploaded", "".join(pool.map(str.upper, "abc")))


def serve():
    note("serving", "-")
    while not (HERE / "let-go").exists():
        threading.Event().wait(0.02)


def app(environ, start_response):
    start_response("204 No Content", [])
    return []


def record_feed():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    note("began", sys.argv[1])
    signal.sigwait([signal.SIGTERM])
    note("terminated", sys.argv[1])
    if "STUBBORN" in os.environ:
        threading.Event().wait()
