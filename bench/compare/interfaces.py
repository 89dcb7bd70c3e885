"""Times single calls through the interfaces that need no client library: HTTP and the command line."""

import base64
import http.client
import json
import os
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import lessor

from ..web import run_web
from .lockers import ACQUIRE_THREADS, TIMEOUT_S, TTL_S
from .servers import LessorServer, Server

LISTED = 1_000
LONG_TTL_S = 24 * 3_600
TRUE = "/usr/bin/true"

PAIR, KEYED_PAIR, RENEWAL = "HTTP, acquire and release", "HTTP, the same with a key", "HTTP, renew"
LOCK, LISTING = "CLI, run true under a lock", f"CLI, list {LISTED} leases"
ROWS = (PAIR, KEYED_PAIR, RENEWAL, LOCK, LISTING)

Calls = dict[str, Callable[[], object]]
"""What to time, by row."""


def measure_call(call: Callable[[], object], seconds: float) -> float:
    """Return the median duration of a call in milliseconds. The first call warms up, and is not counted."""
    call()
    durations: list[float] = []
    deadline = time.perf_counter() + seconds
    while (started := time.perf_counter()) < deadline or not durations:
        call()
        durations.append(time.perf_counter() - started)
    return 1000 * statistics.median(durations)


def prepare_calls(server: Server) -> AbstractContextManager[Calls]:
    return _prepare_lessor(server) if isinstance(server, LessorServer) else _prepare_etcd(server)


@contextmanager
def _prepare_lessor(server: LessorServer) -> Iterator[Calls]:
    with lessor.connect(server.endpoints, "listed") as client, ThreadPoolExecutor(ACQUIRE_THREADS) as pool:
        acquire = partial(client.acquire, ttl=LONG_TTL_S, detached=True, auto_renew=False)
        list(pool.map(acquire, map(str, range(LISTED))))
    with (
        tempfile.TemporaryDirectory(prefix="lessor-bytecode-") as bytecode,
        run_web(server.cluster, server.client_environment) as api,
        _connect(urlsplit(api).netloc) as call,
    ):
        # An installed package has its bytecode, so a command must not compile its modules each time.
        environment = {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": bytecode}
        environment |= server.client_environment | {"LESSOR_ENDPOINTS": ",".join(server.endpoints)}
        run = partial(_run, environment, sys.executable, "-m", "lessor")

        def run_pair(headers: dict[str, str]) -> None:
            lease = call("POST", "/api/leases", {"name": "pair", "ttl": TTL_S, "timeout": TIMEOUT_S}, headers)
            call("DELETE", f"/api/leases/{lease['token']}")

        token = call("POST", "/api/leases", {"name": "renewed", "ttl": LONG_TTL_S})["token"]
        yield {
            PAIR: lambda: run_pair({}),
            KEYED_PAIR: lambda: run_pair({"Idempotency-Key": secrets.token_hex(16)}),
            RENEWAL: lambda: call("POST", f"/api/leases/{token}/renew"),
            LOCK: lambda: run("lock", "command", "--", TRUE),
            LISTING: lambda: run("ls", "--namespace", "listed"),
        }


@contextmanager
def _prepare_etcd(server: Server) -> Iterator[Calls]:
    """Requests go to the leader, which responds fastest."""
    leader = _find_etcd_leader(server)
    with _connect(leader) as call:
        post = partial(call, "POST")

        def run_pair(chosen_id: int) -> None:
            lease = post("/v3/lease/grant", {"TTL": TTL_S, "ID": chosen_id})["ID"]
            post("/v3/lock/lock", {"name": _encode("pair"), "lease": lease})
            post("/v3/lease/revoke", {"ID": lease})

        kept = post("/v3/lease/grant", {"TTL": LONG_TTL_S})["ID"]
        calls: Calls = {
            PAIR: lambda: run_pair(0),
            KEYED_PAIR: lambda: run_pair(secrets.randbits(63)),  # a caller that chooses its lease's ID can retry
            RENEWAL: lambda: post("/v3/lease/keepalive", {"ID": kept}),
        }
        if shutil.which("etcdctl"):
            for number in range(LISTED):
                post("/v3/kv/put", {"key": _encode(f"listed/{number}"), "value": _encode("host:1234"), "lease": kept})
            run = partial(_run, {}, "etcdctl", "--endpoints", leader)
            calls[LOCK] = lambda: run("lock", "command", "--", TRUE)
            calls[LISTING] = lambda: run("get", "--prefix", "listed/")
        else:
            print("etcd's CLI rows are left out: there is no program 'etcdctl' on PATH", file=sys.stderr)
        yield calls


def _find_etcd_leader(server: Server) -> str:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        for endpoint in server.endpoints:
            with _connect(endpoint) as call:
                status = call("POST", "/v3/maintenance/status", {})
            if status.get("leader") == status["header"]["member_id"]:
                return endpoint
    raise SystemExit(f"etcd has no leader after {TIMEOUT_S:g} s")


@contextmanager
def _connect(address: str) -> Iterator[Callable[..., Any]]:
    """Yield a function that sends JSON requests on a single connection, as a client with a connection pool does."""

    def call(method: str, path: str, body: object = None, headers: dict[str, str] | None = None) -> Any:
        connection.request(method, path, None if body is None else json.dumps(body).encode(), headers or {})
        response = connection.getresponse()
        content = response.read()
        if response.status >= 300:
            raise SystemExit(f"{method} {path} failed with status {response.status}: {content.decode()}")
        return json.loads(content)

    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        yield call


def _run(environment: dict[str, str], *command: str) -> None:
    # There is no timeout, because waiting with one polls, which would round the time up.
    done = subprocess.run(command, env=os.environ | environment, capture_output=True, check=False)
    if done.returncode:
        raise SystemExit(f"`{' '.join(command)}` failed:\n{done.stderr.decode(errors='replace')}")


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
