"""A distributed lock: one process works while the others wait their turn.

Start several copies, then stop the one that is working. After Ctrl-C, the next one takes over immediately. After
`kill -9`, it takes over once the lease expires (--ttl). This mirrors an example from YDB's coordination service.

    lessor serve --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data data/1 &
    python examples/lock.py --endpoints tcp://127.0.0.1:7411 --semaphore my-lock
"""

import argparse
import os
import signal
import sys
import time

import lessor

RETRY_DELAY_S = 1.0


def main() -> int:
    """Work whenever the lock is held, until Ctrl-C or SIGTERM."""
    args = parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with lessor.connect(args.endpoints) as client:
        try:
            while True:
                work_while_locked(client, args.semaphore, args.ttl)
        except KeyboardInterrupt:
            log("stopped")
    return 0


def work_while_locked(client: lessor.Client, name: str, ttl: float) -> None:
    """Wait for the lock, then work for as long as it is held."""
    log(f"waiting for {name}")
    try:
        with client.lock(name, ttl=ttl) as lease:
            log(f"working with token {lease.token}")
            try:
                lease.lost.wait()  # replace this with your work, which must stop when the lock is lost
            finally:
                log("released the lock")
    except lessor.LeaseLost as error:
        log(f"retrying: {error}")
    except (lessor.Unavailable, lessor.ServiceBusy) as error:
        log(f"retrying in {RETRY_DELAY_S:g} s: {error}")
        time.sleep(RETRY_DELAY_S)


def log(message: str) -> None:
    """Print a line in a single write, so that output from different threads does not interleave."""
    print(f"{message}\n", end="", flush=True)


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    endpoints = os.environ.get("LESSOR_ENDPOINTS", "lessor://127.0.0.1:7411/examples")
    parser.add_argument("--endpoints", default=endpoints, help="the nodes and the namespace [LESSOR_ENDPOINTS]")
    parser.add_argument("--semaphore", default="my-lock", help="lock name (default: %(default)s)")
    parser.add_argument("--ttl", type=float, default=10, help="lease TTL in seconds (default: %(default)s)")
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
