"""Under gevent and eventlet, waits yield, locks belong to greenlets, and renewal stays on a real thread (P3, P8)."""

import _thread
import os
import subprocess
import sys
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.transport.local.directory import LocalDirectory

from ...support.tiers import mostly_deep

PROGRAM = Path(__file__).parent / "programs" / "greenlets.py"

SCENARIOS = [
    "reentrant_lock_excludes_other_greenlets",
    "cached_lock_excludes_other_greenlets",
    "waiting_for_a_lock_yields",
    "killed_greenlet_leaves_the_queue",
    "waiting_for_a_loss_yields",
    "callbacks_run_where_threads_do",
    "watches_yield",
    "barrier_opens",
    "change_of_leader_is_noticed_without_yielding",
    "lease_is_renewed_while_no_greenlet_yields",
    "keeper_renews",
    "client_works_in_a_forked_child",
]


def run(*arguments: str, endpoints: str) -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-W", "ignore", *arguments]  # eventlet warns that it is deprecated
    environment = os.environ | {"LESSOR_ENDPOINTS": endpoints}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=200, check=False)


@pytest.mark.slow
@pytest.mark.parametrize("library", mostly_deep(["gevent", "eventlet"]))
def test_the_hub_is_detected(library: str) -> None:
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    done = run(str(PROGRAM.with_name("hub_detection.py")), library, endpoints="")
    assert done.returncode == 0, done.stderr


@pytest.mark.deep
@pytest.mark.parametrize("when", ["before", pytest.param("after", marks=pytest.mark.deep)])
@pytest.mark.parametrize("library", ["eventlet", pytest.param("gevent", marks=pytest.mark.deep)])
def test_native_threads_create_no_hub(node: Embedded, tmp_path: Path, library: str, when: str) -> None:
    """A daemon thread that is inside a hub when the interpreter exits can crash the process."""
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    directory, endpoints = LocalDirectory(tmp_path / "locks"), node.endpoints.replace("127.0.0.1", "localhost")
    try:
        done = run(str(PROGRAM.with_name("hub_threads.py")), library, when, str(directory.path), endpoints=endpoints)
    finally:
        if directory.is_running():
            directory.stop(retire=True)
    assert (done.stdout, done.returncode) == ("", 0), done.stdout + done.stderr


@pytest.mark.deep
@pytest.mark.parametrize(
    "mode", ["gevent", "gevent-without-threads", "gevent-after-import", "gevent-unpatched", "eventlet-without-threads"]
)
def test_greenlets_share_a_client(node: Embedded, mode: str) -> None:
    done = run(str(PROGRAM), mode, *SCENARIOS, endpoints=node.endpoints.replace("127.0.0.1", "localhost"))
    assert (done.stderr, done.stdout.split(), done.returncode) == ("", SCENARIOS, 0)


@pytest.mark.deep
def test_threads_patched_by_eventlet_are_refused_with_a_remedy(node: Embedded) -> None:
    done = run(
        "-c", "import eventlet; eventlet.monkey_patch(); import lessor; lessor.connect()", endpoints=node.endpoints
    )
    assert "LessorError: eventlet has monkey-patched threading" in done.stderr
    assert "Use eventlet.monkey_patch(thread=False)" in done.stderr


def test_green_threads_of_an_unknown_library_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "eventlet", raising=False)  # another test may have imported it
    monkeypatch.setattr("_thread.start_new_thread", lambda *_: 1 / 0)
    monkeypatch.setattr("threading.Thread.start", lambda thread: thread.run())  # on the caller's own thread
    monkeypatch.setattr("threading.Thread.join", lambda _: None)
    with pytest.raises(lessor.LessorError, match="a library has monkey-patched threading"):
        lessor.connect("tcp://127.0.0.1:7411")
    with pytest.raises(lessor.BadRequest, match="monkey-patched"):
        lessor.embedded()


def test_wrapped_native_threads_are_accepted(node: Embedded, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("_thread.start_new_thread", partial(_thread.start_new_thread))
    with lessor.connect(node.endpoints) as client, client.lock("wrapped") as lease:
        assert lease.held
