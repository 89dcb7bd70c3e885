"""A nightly job whose database rejects late writes from a former lease holder.

Each run acquires the lease and inserts a row into an SQLite database, guarded by its fencing token. To see a write
being rejected, start a run with --work 60 and suspend it with Ctrl-Z. Start a second run and let it finish. Then resume
the first one with `fg`: the database rejects its row.

    lessor serve --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data data/1 &
    python examples/fenced_sqlite.py --endpoints tcp://127.0.0.1:7411 --database app.sqlite3
"""

import argparse
import os
import sqlite3
import sys
import time
from contextlib import closing

import lessor
from lessor.fencing import SqlGuard, StaleToken, resource_of

EXIT_OK, EXIT_STALE_TOKEN, EXIT_NOT_ACQUIRED = 0, 1, 2


def main() -> int:
    """Run the job once and return the exit code."""
    args = parse_args()
    guard = SqlGuard.sqlite()
    with closing(sqlite3.connect(args.database, timeout=30)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS runs (token INTEGER, holder TEXT)")
        guard.create_table(connection)
        with lessor.connect(args.endpoints) as client:
            try:
                lease = client.acquire("nightly-job", ttl=args.ttl, timeout=args.wait)
            except lessor.AcquireTimeout as error:
                reason = "the cluster is not responding" if error.indefinite else "another run holds the lease"
                print(f"not granted within {args.wait:g} s: {reason}")
                return EXIT_NOT_ACQUIRED
            print(f"holding with token {lease.token}", flush=True)
            time.sleep(args.work)  # replace this with your work, and keep it outside the transaction
            try:
                with guard.transaction(connection, resource_of(lease), lease.token) as cursor:
                    cursor.execute("INSERT INTO runs VALUES (?, ?)", (lease.token, lease.holder))
            except StaleToken as error:
                print(f"refused: {error}")
                return EXIT_STALE_TOKEN
            lease.release()
        print(f"done; runs so far: {connection.execute('SELECT count(*) FROM runs').fetchone()[0]}")
        return EXIT_OK


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    endpoints = os.environ.get("LESSOR_ENDPOINTS", "lessor://127.0.0.1:7411/examples")
    parser.add_argument("--endpoints", default=endpoints, help="the nodes and the namespace [LESSOR_ENDPOINTS]")
    parser.add_argument("--database", default="fenced.sqlite3", help="database file (default: %(default)s)")
    parser.add_argument("--ttl", type=float, default=5, help="lease TTL in seconds (default: %(default)s)")
    parser.add_argument(
        "--work", type=float, default=0, help="how long the job runs, in seconds (default: %(default)s)"
    )
    parser.add_argument(
        "--wait", type=float, default=60, help="how long to wait for the lease, in seconds (default: %(default)s)"
    )
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
