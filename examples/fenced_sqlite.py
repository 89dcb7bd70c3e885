"""A nightly job that writes to a database, which refuses late writes of an old lease holder.

Each run acquires the lease, and adds a row to an SQLite database under its fencing token. To see a refusal, start a run
with --work 60 and suspend it with Ctrl-Z. Start another run, and wait until it is done. Then continue the first one
with `fg`: the database refuses its row.

    lessor serve --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data data/1 &
    python examples/fenced_sqlite.py --endpoints tcp://127.0.0.1:7411 --database app.sqlite3
"""

import argparse
import os
import sqlite3
import sys
import threading
from contextlib import closing

import lessor
from lessor.fencing import SqlGuard, StaleToken, resource_of

DONE, REFUSED, NOT_HELD = 0, 1, 2


def main() -> int:
    """Run the job once. Return 0: done, 1: refused by the database, 2: the lease was not granted in time."""
    options = arguments()
    guard = SqlGuard.sqlite()
    with closing(sqlite3.connect(options.database, timeout=30)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS runs (token INTEGER, holder TEXT)")
        guard.create_table(connection)
        with lessor.connect(options.endpoints) as client:
            try:
                lease = client.acquire("nightly-job", ttl=options.ttl, timeout=options.wait)
            except lessor.AcquireTimeout as error:
                reason = "the service does not answer" if error.indefinite else "another run holds the lease"
                print(f"not granted within {options.wait:g} s: {reason}")
                return NOT_HELD
            print(f"holding with token {lease.token}", flush=True)
            threading.Event().wait(options.work)  # replace this by your work; keep it outside the transaction
            try:
                with guard.transaction(connection, resource_of(lease), lease.token) as cursor:
                    cursor.execute("INSERT INTO runs VALUES (?, ?)", (lease.token, lease.holder))
            except StaleToken as error:
                print(f"refused: {error}")
                return REFUSED
            lease.release()
        print(f"done; runs so far: {connection.execute('SELECT count(*) FROM runs').fetchone()[0]}")
        return DONE


def arguments() -> argparse.Namespace:
    """Read the command line."""
    summary, _, rest = (__doc__ or "").partition("\n\n")
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=summary, epilog=rest, formatter_class=raw)
    endpoints = os.environ.get("LESSOR_ENDPOINTS", "tcp://127.0.0.1:7411")
    parser.add_argument(
        "--endpoints", default=endpoints, help="where the nodes listen, separated by commas [LESSOR_ENDPOINTS]"
    )
    parser.add_argument("--database", default="fenced.sqlite3", help="the database file (%(default)s)")
    parser.add_argument("--ttl", type=float, default=5, help="ttl of the lease in seconds (%(default)s)")
    parser.add_argument("--work", type=float, default=0, help="duration of the job in seconds (%(default)s)")
    parser.add_argument(
        "--wait", type=float, default=60, help="how long to wait for the lease, in seconds (%(default)s)"
    )
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
