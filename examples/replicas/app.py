"""A FastAPI service whose replicas elect a primary among themselves, with no separate lock service.

Each replica runs one member of a lessor cluster. compose.yaml starts three of them:

    docker compose -f examples/replicas/compose.yaml up --build --detach
    curl localhost:8001
    docker compose -f examples/replicas/compose.yaml kill replica1

A replica that has lost its volume must be readmitted; compose.yaml has the steps.

Run one worker per replica, because a data directory belongs to one process. See docs/guides/embedding.md.
"""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request

import lessor

NODE_ID = int(os.environ["NODE_ID"])
NAME = f"replica{NODE_ID}"
TTL_S = float(os.environ.get("TTL", "5"))
RETRY_DELAY_S = 1.0
# Without a quorum, resigning takes this long. A shutdown must fit into Docker's grace period of 10 seconds.
REQUEST_TIMEOUT_S = 2.0

logging.basicConfig(level=logging.INFO, format="%(levelname)s: %(message)s")
log = logging.getLogger(NAME)


class Candidate:
    """This replica's part in the election."""

    def __init__(self, client: lessor.aio.Client) -> None:
        self.election = client.election("primary", ttl=TTL_S)
        self._lease: lessor.aio.Lease | None = None

    @property
    def token(self) -> int | None:
        """The fencing token if this replica is the primary, otherwise None."""
        return self._lease.token if self._lease is not None and self._lease.held else None

    async def run(self) -> None:
        """Campaign, serve as the primary until the lease is lost, and campaign again."""
        while True:
            try:
                async with await self.election.campaign(NAME.encode()) as leadership:
                    log.info("%s is the primary, with token %d", NAME, leadership.token)
                    self._lease = leadership.lease
                    await leadership.lost.wait()  # replace this with the primary's work
            except lessor.LessorError as error:
                log.warning("%s is not the primary: %s", NAME, error)
                await asyncio.sleep(RETRY_DELAY_S)


def shut_down(_role: str, _error: BaseException) -> None:
    """Exit gracefully if the node fails, so that the container is restarted. lessor has already logged the error."""
    os.kill(os.getpid(), signal.SIGTERM)


# Start the node here rather than in `lifespan`, where the server would bury any error in a traceback.
try:
    node = lessor.embedded(
        os.environ["DATA_DIR"], node_id=NODE_ID, cluster=os.environ["CLUSTER"], join=True, on_failure=shut_down
    )
except lessor.LessorError as error:
    sys.exit(f"{NAME} cannot start: {error}\nIf its volume was lost, replace it as described in compose.yaml.")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    # These exit in reverse order, so a primary resigns while its own node can still vote.
    async with (
        node,
        lessor.aio.connect(node.endpoints, holder=NAME, request_timeout=REQUEST_TIMEOUT_S) as client,
        asyncio.TaskGroup() as tasks,
    ):
        app.state.candidate = Candidate(client)
        campaign = tasks.create_task(app.state.candidate.run())
        yield
        campaign.cancel()


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def status(request: Request) -> dict[str, str | None]:
    """Name this replica and the current primary."""
    try:
        leader = await request.app.state.candidate.election.leader()
    except lessor.LessorError as error:
        raise HTTPException(503, str(error)) from error
    return {"replica": NAME, "primary": leader.value.decode() if leader else None}


@app.get("/primary")
async def primary(request: Request) -> dict[str, str | int]:
    """Succeed only on the primary. As a load balancer's health check, this routes all traffic there."""
    token = request.app.state.candidate.token
    if token is None:
        raise HTTPException(503, f"{NAME} is not the primary")
    return {"replica": NAME, "token": token}
