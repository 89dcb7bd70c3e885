"""`lessor demo --web`: serve the dashboard for a local cluster under an example workload, until interrupted."""

import asyncio
import logging
import socket
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Final, NoReturn

import uvicorn
import websockets  # noqa: F401 - uvicorn would run without WebSocket support

from ....testing.launcher import HOST, ClusterFailed
from ....testing.local_cluster import LocalCluster
from ....transport.ports import format_listener_url, listen
from ....web import make_app
from ...tempdir import temporary_directory
from ..web import SHUTDOWN_TIMEOUT_S
from .narrator import Narrator
from .workload import Workload

FIRST_KILL_S: Final = 40.0
KILL_INTERVAL_S: Final = 150.0
DOWNTIME_S: Final = 8.0
"""How long a killed node stays down: long enough to notice in the dashboard."""


def run_web_demo(narrator: Narrator, port: int, *, secure: bool) -> NoReturn:
    """Run the demo until a signal raises KeyboardInterrupt.

    Raises:
        AddressInUse: the port is taken. Nothing was started.
        ClusterFailed: a node or the web server failed.
    """
    with (
        listen(HOST, port, "choose another --port, or --port 0 for a free one") as listener,
        temporary_directory("lessor-demo-") as directory,
        LocalCluster(3, directory.path, name="demo", secure=secure) as cluster,
        # Signals raise exceptions in the main thread, so the event loop gets a thread of its own.
        ThreadPoolExecutor(1) as executor,
    ):
        logging.getLogger("uvicorn").setLevel(logging.CRITICAL)  # it logs unclosed connections as errors
        logging.getLogger("lessor").setLevel(logging.ERROR)  # the clients would warn about every staged failure
        narrator.print_title("lessor demo: three servers, the services of an online shop, and the dashboard")
        cluster.start()
        cluster.wait_for_leader()
        narrator.print_step("start", f"three nodes at {cluster.endpoints}")
        server = uvicorn.Server(
            uvicorn.Config(
                make_app(cluster.endpoints),
                log_config=None,
                access_log=False,
                timeout_graceful_shutdown=SHUTDOWN_TIMEOUT_S,
            )
        )
        try:
            serving = executor.submit(
                asyncio.run, _serve(server, listener, Workload(cluster.endpoints, narrator.print_step))
            )
            narrator.print_step(
                "dashboard", f"open {format_listener_url(listener)}/?window=120 (Ctrl-C to stop)", "green"
            )
            _kill_leaders(cluster, narrator, serving)
        finally:
            server.should_exit = True


async def _serve(server: uvicorn.Server, listener: socket.socket, workload: Workload) -> None:
    async with asyncio.TaskGroup() as tasks:
        working = tasks.create_task(workload.run())
        await server.serve([listener])
        working.cancel()


def _kill_leaders(cluster: LocalCluster, narrator: Narrator, serving: Future[None]) -> NoReturn:
    """Kill and restart the leader at intervals, for as long as the web server and the workload are running."""
    delay = FIRST_KILL_S
    while not wait([serving], delay).done:
        victim = cluster.wait_for_leader()
        cluster.kill(victim)
        leader = cluster.wait_for_leader(other_than=victim)
        narrator.print_step("kill", f"SIGKILL to node {victim}, the leader; node {leader} took over", "red")
        time.sleep(DOWNTIME_S)
        cluster.start(victim)
        narrator.print_step("restart", f"node {victim} restarted with its data")
        delay = KILL_INTERVAL_S
    serving.result()
    raise ClusterFailed("the web server stopped unexpectedly")
