"""Leader election: one of several processes leads, and all of them observe who the leader is.

Start several copies, each with a different --value. Stop the leader with Ctrl-C and another process is elected.

    lessor serve --node-id 1 --cluster 1=tcp://127.0.0.1:7411 --data data/1 &
    python examples/leader.py --value 10.0.0.1:80
"""

import argparse
import asyncio
import os
import signal

import lessor

RETRY_DELAY_S = 1.0


async def main(args: argparse.Namespace) -> None:
    """Campaign and observe the election until Ctrl-C or SIGTERM."""
    task = asyncio.current_task()
    assert task is not None
    for signum in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(signum, task.cancel)
    async with lessor.aio.connect(args.endpoints) as client:
        try:
            await asyncio.gather(campaign(client, args), observe(client, args.election))
        except asyncio.CancelledError:
            print("stopped", flush=True)


async def campaign(client: lessor.aio.Client, args: argparse.Namespace) -> None:
    """Campaign, lead until leadership is lost, and campaign again."""
    election = client.election(args.election, ttl=args.ttl)
    while True:
        try:
            async with await election.campaign(args.value.encode()) as leadership:
                print(f"leading with token {leadership.token}", flush=True)
                await leadership.lost.wait()  # replace this with the leader's work
        except (lessor.LeaseLost, lessor.Unavailable, lessor.ServiceBusy) as error:
            print(f"retrying: {error}", flush=True)
            await asyncio.sleep(RETRY_DELAY_S)


async def observe(client: lessor.aio.Client, name: str) -> None:
    """Print each new leader."""
    while True:
        try:
            async with client.election(name).observe() as leaders:
                async for leader in leaders:
                    print(f"the leader is {leader.value.decode()}" if leader else "there is no leader", flush=True)
        except (lessor.Unavailable, lessor.ServiceBusy) as error:
            print(f"the leader is unknown: {error}", flush=True)
            await asyncio.sleep(RETRY_DELAY_S)


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    endpoints = os.environ.get("LESSOR_ENDPOINTS", "lessor://127.0.0.1:7411/examples")
    parser.add_argument("--endpoints", default=endpoints, help="the nodes and the namespace [LESSOR_ENDPOINTS]")
    parser.add_argument("--election", default="primary", help="election name (default: %(default)s)")
    parser.add_argument(
        "--value",
        default=f"process {os.getpid()}",
        help="value to publish while leading, such as an address (default: %(default)s)",
    )
    parser.add_argument("--ttl", type=float, default=10, help="leadership TTL in seconds (default: %(default)s)")
    return parser.parse_args()


if __name__ == "__main__":
    asyncio.run(main(parse_args()))
