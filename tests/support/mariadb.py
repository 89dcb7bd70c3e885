"""Runs a MariaDB or MySQL server on a Unix socket in a temporary directory, if it is installed."""

import getpass
import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path

from .waiting import until

USER = "root"

# The server exits and its directory is removed when stdin closes, even if the test process is killed.
SERVE = """
home=$1; shift
"$0" "$@" --socket="$home/socket" --skip-networking </dev/null 2>"$home/log" &
cat >/dev/null
kill -KILL $!
wait $! 2>/dev/null
rm -rf "$home"
"""


def program():
    """Return the path of `mariadbd`, or None."""
    return shutil.which("mariadbd") or shutil.which("mariadbd", path="/usr/sbin")


def mysql_program():
    """Return the path of MySQL's `mysqld`, or None. MariaDB installs a link by that name."""
    found = filter(None, [shutil.which("mysqld", path=folder) for folder in (*os.get_exec_path(), "/usr/sbin")])
    return next((path for path in found if Path(path).resolve().name == "mysqld"), None)


def _is_ready(socket):
    import pymysql

    with suppress(pymysql.OperationalError), pymysql.connect(unix_socket=socket, user=USER):
        return True
    return False


@contextmanager
def server(mariadbd, *extra):
    """Run a server with some `extra` options, and yield the path of its socket."""
    home = Path(tempfile.mkdtemp(prefix="lessor-mariadb-"))
    user = getpass.getuser() if os.geteuid() else "nobody"  # Galera's state transfer does not work as root
    shutil.chown(home, user)
    options = ["--no-defaults", f"--datadir={home}/data", f"--user={user}", f"--tmpdir={home}"]
    options += ["--loose-innodb-log-file-size=8M", "--innodb-flush-log-at-trx-commit=0"]
    try:
        install = ["mariadb-install-db", *options, "--auth-root-authentication-method=normal", "--skip-test-db"]
        if Path(mariadbd).name == "mysqld":
            options += ["--skip-log-bin", "--loose-mysqlx=OFF", "--performance-schema=OFF"]
            install = [mariadbd, *options, "--initialize-insecure"]
        subprocess.run(install, check=True, capture_output=True)
        with subprocess.Popen(["sh", "-c", SERVE, mariadbd, home, *options, *extra], stdin=subprocess.PIPE, cwd=home):
            until(lambda: (home / "socket").exists() and _is_ready(f"{home}/socket"), "the server is ready")
            yield f"{home}/socket"
    finally:
        shutil.rmtree(home, ignore_errors=True)
