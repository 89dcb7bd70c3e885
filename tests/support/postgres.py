"""Runs a PostgreSQL server on a Unix socket in a temporary directory, if PostgreSQL is installed."""

import os
import pwd
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from .waiting import until

USER = "lessor"
DATABASE = "postgres"
POOLER = shutil.which("pgbouncer") or shutil.which("pgbouncer", path="/usr/sbin")

# The server exits and its directory is removed when stdin closes, even if the test process is killed.
SERVE = """
"$0" -D "$1/data" -k "$1" -c listen_addresses= </dev/null 2>"$1/log" &
cat >/dev/null
kill -INT $!
wait $!
rm -rf "$1"
"""


def programs() -> Path | None:
    """Return the folder of `initdb` and `postgres`, or None."""
    found = shutil.which("initdb")
    folders = [Path(found).resolve().parent] if found else sorted(Path("/usr/lib/postgresql").glob("*/bin"))
    return next((folder for folder in reversed(folders) if (folder / "postgres").exists()), None)


@contextmanager
def server(folder: Path, primary: str = "") -> Iterator[str]:
    """Run a server and yield the directory of its socket, which is the `host` to connect to.

    If `primary` is given, the server runs as an asynchronous standby of that host.
    """
    home = Path(tempfile.mkdtemp(prefix="lessor-pg-"))
    owner = _give_away(home)
    make = ["initdb", "-A", "trust", "-E", "UTF8", "--no-locale"]
    if primary:
        make = ["pg_basebackup", "-h", primary, "--write-recovery-conf", "--checkpoint=fast"]
    program, *settings = [*make, "-D", str(home / "data"), "-U", USER, "--no-sync"]
    try:
        subprocess.run([folder / program, *settings], cwd=home, check=True, capture_output=True, **owner)
        command = ["sh", "-c", SERVE, str(folder / "postgres"), str(home)]
        ready = [str(folder / "pg_isready"), "-q", "-h", str(home), "-U", USER, "-d", DATABASE]
        with subprocess.Popen(command, cwd="/", stdin=subprocess.PIPE, **owner):
            until(lambda: subprocess.run(ready, check=False).returncode == 0, "the server is ready")
            yield str(home)
    finally:
        shutil.rmtree(home, ignore_errors=True)


@contextmanager
def pooler(host: str, mode: str) -> Iterator[str]:
    """Run PgBouncer with two server sessions in front of `host`, and yield the directory of its socket."""
    assert POOLER is not None
    with tempfile.TemporaryDirectory(prefix="lessor-pool-") as name:
        home = Path(name)
        (home / "pool.ini").write_text(
            f"[databases]\n{DATABASE} = host={host} user={USER}\n[pgbouncer]\nunix_socket_dir = {home}\n"
            f"listen_port = 5432\nauth_type = any\npool_mode = {mode}\ndefault_pool_size = 2\n"
        )
        with subprocess.Popen([POOLER, "--quiet", home / "pool.ini"], cwd="/", **_give_away(home)) as process:
            try:
                until(lambda: _is_listening(home / ".s.PGSQL.5432"), "the pooler is listening")
                yield name
            finally:
                process.kill()


def _is_listening(path: Path) -> bool:
    """The socket's file appears before the server listens on it."""
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0


def _give_away(home: Path) -> dict[str, Any]:
    """Return the arguments that run a program as the owner of `home`. The servers refuse to run as root."""
    if os.geteuid() != 0:
        return {}
    entry = pwd.getpwnam("nobody")
    os.chown(home, entry.pw_uid, entry.pw_gid)
    return {"user": entry.pw_uid, "group": entry.pw_gid, "extra_groups": []}
