"""Local directories: the first lock, contending processes and a killed node."""

import os
import re
import shutil
import signal
import sys
import threading
from pathlib import Path

import pytest

import lessor
from lessor.platforms.file_locks import is_locked, try_lock

from ..docs import manual
from ..support.waiting import until
from .programs import LESSOR, PYTHON, WAIT_S, read_until, run

COUNT = """
import os, pathlib, sys, lessor
lessor.configure("local:" + os.path.abspath("locks"), session_timeout=1800)
sys.stdin.readline()
for _ in range(40):
    with lessor.lock("counter", ttl=3600) as lease:  # so that no stall can end it
        tokens = pathlib.Path("tokens").read_text()
        lessor.default_client().ping()  # lets the other processes run
        pathlib.Path("tokens").write_text(f"{tokens} {lease.token}")
"""

HOLD = f"""
import os, sys, lessor
lessor.configure("local:" + os.path.abspath("locks"), request_timeout={WAIT_S}, session_timeout=1800)
with lessor.lock("job", ttl=3600) as lease:
    print("holding", os.getpid(), lease.token)
    sys.stdin.read()
"""
"""Nothing expires during a test, so only the holder's death can free the lock."""


def test_the_first_example_of_the_readme_runs_as_pasted(directory, monkeypatch):
    monkeypatch.setenv("LESSOR_ENDPOINTS", f"local:{Path.cwd() / 'locks'}")
    blocks = [block.text for block in manual.PAGES["README.md"].examples if block.language == "python"]
    done = run(sys.executable, "-i", text="\n".join([*blocks, ""]))
    assert re.search(r"fencing token: \d+002\b", done.stdout), done.stderr
    assert "start a five-second step by" in done.stdout
    assert "Traceback" not in done.stderr
    assert directory.is_serving(), "the node outlives its starter, and keeps none of its pipes"


def test_contending_processes_start_one_node_and_lose_no_update(directory, start):
    Path("tokens").touch()
    processes = [start(*PYTHON, COUNT) for _ in range(3)]
    for process in processes:
        process.stdin.write("\n")
        process.stdin.flush()
    for process in processes:
        _, errors = process.communicate(timeout=WAIT_S)
        assert process.returncode == 0, errors
    tokens = [int(token) for token in Path("tokens").read_text().split()]
    assert len(tokens) == 120
    assert tokens == sorted(set(tokens))
    assert directory.log_file.read_text().count("listens at") == 1


def test_a_killed_holder_frees_its_lock(directory, start):
    # In a virtual environment, the process that was started is only a launcher, so the holder reports its own ID.
    pid, token = map(int, read_until(start(*PYTHON, HOLD).stdout, "holding").split()[1:])
    with lessor.connect(f"local:{directory.path}") as client:
        assert client.try_acquire("job") is None
        os.kill(pid, signal.SIGTERM)  # TerminateProcess
        assert client.acquire("job", timeout=WAIT_S).token > token


def test_a_killed_node_is_restarted_with_its_lease(directory):
    with lessor.connect(f"local:{directory.path}") as client:
        lease = client.acquire("job", ttl=300)
        pid = directory.read_record().pid
        os.kill(pid, signal.SIGTERM)  # TerminateProcess
        lease.renew()
        assert directory.read_record().pid != pid
        assert lease.held
        with lessor.connect(f"local:{directory.path}") as other:
            assert other.try_acquire("job") is None
            lease.release()
            assert other.acquire("job").token > lease.token
    assert directory.log_file.read_text().count("listens at") == 2, "the second node appends to the log"


def test_a_stopped_directory_can_be_backed_up_restored_and_deleted(directory):
    with lessor.connect(f"local:{directory.path}") as client:
        client.acquire("job", ttl=300, detached=True)
    backup = (LESSOR, "backup", "locks.lessor", "--from-data", directory.data)
    assert f"in use by process {directory.read_record().pid};" in run(*backup, status=1).stderr
    assert "stopped the node" in run(LESSOR, "local", "stop", "locks").stdout
    assert not directory.record_file.exists()
    run(*backup)
    run(LESSOR, "restore", "locks.lessor", "--cluster", "1=h1:7411", "--into", "new", "--longest-lease", "0")
    assert Path("new/node1/node.db").exists()
    shutil.rmtree(directory.path)


def test_a_node_that_cannot_start_says_why(directory):
    directory.data.mkdir(parents=True)
    (directory.data / "node.db").write_bytes(b"not a database" * 100)
    with lessor.connect(f"local:{directory.path}") as client:  # noqa: SIM117
        with pytest.raises(lessor.KeyRefused, match=r"cannot start the local node: .*node\.db is corrupt"):
            client.acquire("job")


def test_a_node_whose_directory_is_being_deleted_grants_nothing_more_and_has_no_successor(directory):
    with lessor.connect(f"local:{directory.path}") as client:
        client.acquire("held", ttl=300, detached=True)
        shutil.rmtree(directory.path, ignore_errors=True)  # the files that are open remain
        until(lambda: not directory.is_running(), "the node to exit")
        with pytest.raises(lessor.Unavailable, match="deleted or replaced"):
            client.acquire("job")

    def finish_deleting():
        shutil.rmtree(directory.path, ignore_errors=True)
        return not directory.path.exists()

    until(finish_deleting, "the directory to be gone")
    with lessor.connect(f"local:{directory.path}") as client:  # noqa: SIM117
        with pytest.raises(lessor.Unavailable, match="its leases may still be held"):
            client.acquire("held")


def test_probes_of_a_file_lock_see_its_holder_but_not_each_other(tmp_path):
    path = tmp_path / "lock"
    path.write_text("content")
    with path.open("rb") as file:
        assert try_lock(file.fileno(), shared=True)
        assert not is_locked(path)
    with path.open("r+b") as file, path.open("r+b") as other:
        assert try_lock(file.fileno())
        assert is_locked(path)
        assert not try_lock(other.fileno())
        assert path.read_text() == "content"
    assert not is_locked(path)


def test_a_file_is_replaced_and_removed_once_its_reader_has_closed_it(directory, monkeypatch):
    monkeypatch.setattr("lessor.platforms.files.OPEN_ELSEWHERE_TIMEOUT_S", WAIT_S)
    directory.prepare()
    directory.write(directory.stop_file, "")
    for change in (lambda path: directory.write(path, "new"), directory.remove):
        with directory.stop_file.open() as reader:
            threading.Timer(0.1, reader.close).start()
            change(directory.stop_file)
            assert reader.closed
    assert not directory.stop_file.exists()
