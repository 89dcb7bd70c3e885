"""A scheduled job that cron starts on every host but only one host runs.

The other hosts skip the job, or wait their turn with --wait. A host whose clock is behind could rerun a short job that
has already finished. To prevent that, set --min-hold above the clock skew and below the interval between runs.

    lessor serve --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data data/1 &
    python examples/singleton_job.py --job nightly-report --min-hold 60
"""

import argparse
import os
import signal
import sys
import time

import lessor

EXIT_OK = 0
EXIT_SKIPPED = 1
EXIT_FAILED = 2  # the cluster did not respond, or the lease was lost
EXIT_INTERRUPTED = 130


def main() -> int:
    """Run the job unless another host does, and return the exit code."""
    args = parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with lessor.connect(args.endpoints) as client:

            @client.singleton(args.job, timeout=args.wait, min_hold=args.min_hold, ttl=args.ttl)
            def job() -> None:
                print("running", flush=True)
                time.sleep(args.work)  # replace this with your work

            if job() is lessor.SKIPPED:
                print("skipped: another host is running the job or has just run it")
                return EXIT_SKIPPED
    except (lessor.Unavailable, lessor.AcquireTimeout, lessor.ServiceBusy, lessor.LeaseLost) as error:
        print(f"failed: {error}")
        return EXIT_FAILED
    except KeyboardInterrupt:
        print("stopped")
        return EXIT_INTERRUPTED
    print("done")
    return EXIT_OK


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    endpoints = os.environ.get("LESSOR_ENDPOINTS", "lessor://127.0.0.1:7411/examples")
    parser.add_argument("--endpoints", default=endpoints, help="the nodes and the namespace [LESSOR_ENDPOINTS]")
    parser.add_argument("--job", default="nightly-report", help="job name (default: %(default)s)")
    parser.add_argument(
        "--wait", type=float, default=0, help="how long to wait for other hosts, in seconds (default: %(default)s)"
    )
    parser.add_argument("--min-hold", type=float, default=0, help="minimum seconds between runs (default: %(default)s)")
    parser.add_argument("--ttl", type=float, default=10, help="lease TTL in seconds (default: %(default)s)")
    parser.add_argument(
        "--work", type=float, default=0, help="how long the job runs, in seconds (default: %(default)s)"
    )
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
