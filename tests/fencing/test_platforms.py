"""The guards on simulated Windows and macOS."""

import os
import subprocess
import sys
from pathlib import Path

from ..support.project import MACOS

SIMULATE_WINDOWS = """
import asyncio, os, signal, sqlite3, sys, zmq  # they pick native code by the real platform
for name in ("fcntl", "grp", "pty", "pwd", "resource", "termios"):
    sys.modules[name] = None
del os.fork, os.register_at_fork, os.fchmod, os.O_CLOEXEC, os.O_DIRECTORY, signal.SIGCHLD, signal.pthread_sigmask
sys.platform = "win32"
from lessor.fencing import *
"""


def run_program(program: str, directory: Path, **variables: str) -> list[str]:
    command = [sys.executable, "-c", program]
    result = subprocess.run(command, cwd=directory, env=os.environ | variables, capture_output=True, check=False)
    assert result.returncode == 0, result.stderr.decode()
    return result.stdout.decode().splitlines()


def test_the_sql_guard_works_on_windows(tmp_path: Path) -> None:
    program = """
guard, connection = SqlGuard.sqlite(), sqlite3.connect("reports.db")
guard.create_table(connection)
for token in (7, 6):
    try:
        with guard.transaction(connection, "report", token):
            print("admitted", token)
    except StaleToken as error:
        print("refused", error.token)
"""
    assert run_program(SIMULATE_WINDOWS + program, tmp_path) == ["admitted 7", "refused 6"]


def test_the_http_guards_work_on_windows(tmp_path: Path) -> None:
    program = """
def wsgi(environ, start_response):
    start_response("200 OK", [])
    return []

async def asgi(scope, receive, send):
    await send({"type": "http.response.start", "status": 200, "headers": []})

async def send(message):
    if "status" in message:
        print(message["status"])

blocking, asynchronous = FencingMiddleware(wsgi, TokenGate()), AsyncFencingMiddleware(asgi, TokenGate())
for token in (7, 6):
    header = f'{token}; namespace="default"; name="report"'
    environ = {"REQUEST_METHOD": "PUT", "PATH_INFO": "/", "HTTP_X_LESSOR_TOKEN": header}
    list(blocking(environ, lambda status, *_: print(status[:3])))
    scope = {"type": "http", "method": "PUT", "path": "/", "headers": [(b"x-lessor-token", header.encode())]}
    asyncio.run(asynchronous(scope, None, send))
"""
    assert run_program(SIMULATE_WINDOWS + program, tmp_path) == ["200", "200", "412", "412"]


def test_the_file_guard_says_that_it_needs_posix_on_windows(tmp_path: Path) -> None:
    program = """
import lessor
for use in (lambda: FileGate("tokens"), lambda: FileGuard("report"), lambda: guarded_write("report", b"", 7)):
    try:
        use()
    except lessor.LessorError as error:
        print(error)
"""
    message = "the file guard needs POSIX file locks; on Windows, use SqlGuard with SQLite"
    assert run_program(SIMULATE_WINDOWS + program, tmp_path) == [message] * 3
    assert list(tmp_path.iterdir()) == []


def test_the_file_guard_syncs_fully_on_macos(tmp_path: Path) -> None:
    program = "from lessor.fencing import guarded_write; guarded_write('report', b'42', 7)"
    run_program(program, tmp_path, PYTHONPATH=str(MACOS), SYNC_LOG="syncs")
    syncs = [line.split(maxsplit=1) for line in (tmp_path / "syncs").read_text().splitlines()]
    assert {kind for kind, _ in syncs} == {"F_FULLFSYNC"}
    assert {Path(path).suffix for _, path in syncs} == {"", ".fence", ".new", ".draft"}
    assert (tmp_path / "report").read_bytes() == b"42"
