"""Runs a MariaDB server on a Unix socket in a temporary directory, if MariaDB is installed."""

import getpass
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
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


@contextmanager
def server(mariadbd):
    """Run a server and yield the path of its socket."""
    home = Path(tempfile.mkdtemp(prefix="lessor-mariadb-"))
    options = ["--no-defaults", f"--datadir={home}/data", f"--user={getpass.getuser()}", f"--tmpdir={home}"]
    options += ["--innodb-log-file-size=8M", "--innodb-flush-log-at-trx-commit=0"]
    try:
        install = ["mariadb-install-db", *options, "--auth-root-authentication-method=normal", "--skip-test-db"]
        subprocess.run(install, check=True, capture_output=True)
        ready = ["mariadb-admin", "--no-defaults", f"--socket={home}/socket", f"--user={USER}", "ping"]
        with subprocess.Popen(["sh", "-c", SERVE, mariadbd, home, *options], stdin=subprocess.PIPE):
            until(
                lambda: subprocess.run(ready, check=False, capture_output=True).returncode == 0, "the server is ready"
            )
            yield f"{home}/socket"
    finally:
        shutil.rmtree(home, ignore_errors=True)
