"""Sets up the situations in which the manual's `console` blocks run. Each scene starts in an empty directory."""

import os
import secrets
import shlex
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.client.ops.doctor import consensus
from lessor.core.diagnostics import capacity
from lessor.core.wire import versions
from lessor.platforms.fd_limits import ensure_fd_limit, estimate_node_fds

from ..cli.commands import run_process, serving
from ..support.nodes import running_node
from ..support.one_server import typed
from ..support.project import ROOT
from ..support.sockets import free_endpoints, free_port
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from .terminal import Terminal, run


def connect(holder: str = "web-1:4107") -> lessor.Client:
    return lessor.connect(os.environ["LESSOR_ENDPOINTS"], holder=holder, session_timeout=60)


def server(terminal: Terminal, data: str = "data", port: int | None = None) -> Embedded:
    node = terminal.enter_context(running_node(Path.cwd() / data, port))
    terminal.export(LESSOR_ENDPOINTS=node.endpoints)
    until(lambda: f"state version {versions.LATEST}" in run("lessor status"), "the node leads")
    return node


def new_host(terminal: Terminal) -> None:
    terminal.export(LESSOR_SECRET=secrets.token_hex(32))
    terminal.stand_ins["lessor serve"] = f"lessor serve --port {free_port()}"


def clone_with_lmdb(terminal: Terminal) -> None:
    pytest.importorskip("lmdb")
    terminal.stand_ins["=examples"] = "=" + shlex.quote(str(ROOT / "examples"))
    terminal.stand_ins["127.0.0.1:7411"] = f"127.0.0.1:{free_port()}"


def empty_server(terminal: Terminal) -> None:
    port = free_port()
    terminal.export(LESSOR_ENDPOINTS=f"127.0.0.1:{port}")
    terminal.enter_context(serving("serve", "--data", "data", "--port", str(port), "--join"))


def stopped_server(terminal: Terminal) -> None:
    server(terminal).stop()


def partner_semaphore(terminal: Terminal) -> None:
    server(terminal)
    run(typed("lessor semaphore create partner-api --limit 4"))


def held_lock(terminal: Terminal) -> Embedded:
    node = server(terminal)
    with connect("h7:2210") as client:
        token = client.acquire("nightly-report", ttl=3600, detached=True).token
    terminal.stand_ins["1798720461143004"] = str(token)
    return node


def queued_celery_task(terminal: Terminal) -> None:
    from celery import Celery

    from lessor.adapters.celery import Unique, reservations

    server(terminal)
    with connect() as client, Celery(broker="memory://", set_as_current=False, fixups=[]) as app:
        terminal.monkeypatch.setattr(reservations, "default_client", lambda: client)
        terminal.monkeypatch.setattr(reservations, "REQUEST_TIMEOUT_S", 60)

        @app.task(name="exports.export", base=Unique, unique_until="end", shared=False)
        def export(store: str) -> None:
            pass

        terminal.stand_ins["2b0fc343-25a3-4a28-ba6c-34fd36c599a0"] = export.delay("north").id
        terminal.stand_ins["1799064093564001"] = str(client.leases()[0].token)


def backup(terminal: Terminal) -> Embedded:
    node = server(terminal)
    run("lessor backup monday.lessor")
    return node


def stopped_after_a_backup(terminal: Terminal) -> None:
    node = server(terminal)
    with lessor.connect(node.endpoints, "shop") as client:
        handle = client.once(lambda event: ("webhook", event), keep="3d")(lambda event: None)
        handle(1), handle(2), client.create_semaphore("seats", 3)
    run("lessor backup monday.lessor")
    node.stop()


def _restore(terminal: Terminal, old: Embedded) -> None:
    old.stop()
    run(typed("lessor restore monday.lessor --data").replace("/var/lib/lessor", "data"))
    server(terminal)


def restored_server(terminal: Terminal) -> None:
    _ignore_the_machine(terminal)
    _restore(terminal, backup(terminal))


def key_issued_after_the_backup(terminal: Terminal) -> None:
    terminal.export(LESSOR_SECRET=secrets.token_hex(32))
    node = backup(terminal)
    key = Path("shop.key")
    key.touch(0o600)
    key.write_text(run_process("keys", "issue", "shop", "--namespace", "shop").out, encoding="utf-8")
    _restore(terminal, node)


def local_directory(terminal: Terminal) -> None:
    directory = str(Path.cwd() / "locks")
    terminal.stand_ins["/var/lib/shop/locks"] = directory
    terminal.export(LESSOR_ENDPOINTS=f"local:{directory}", LESSOR_IDLE_TIMEOUT="120")
    terminal.callback(run, f"lessor local stop {directory}")
    with connect() as client:
        client.acquire("nightly-report").release()


def queue(terminal: Terminal) -> None:
    def wait_in_line(holder: str) -> None:
        with connect(holder) as waiter:
            waiter.acquire("nightly-report").release()

    server(terminal)
    pool = terminal.enter_context(ThreadPoolExecutor())
    client = terminal.enter_context(connect())
    terminal.enter_context(client.lock("nightly-report", ttl=600))
    for holder in ("web-2:3920", "web-3:5211"):
        pool.submit(wait_in_line, holder)
        until(lambda holder=holder: holder in run("lessor show nightly-report"), f"{holder} is in the queue")


def shards(terminal: Terminal) -> None:
    def follow(holder: str, names: list[str]) -> None:
        with connect(holder) as client:
            client.spread("feeds", names, lambda shard: shard.sleep(), ttl=600, settle=0, until=done)

    server(terminal)
    pool, done = terminal.enter_context(ThreadPoolExecutor()), threading.Event()
    terminal.callback(done.set)
    pool.submit(follow, "worker-1:4107", ["news", "weather"])
    pool.submit(follow, "worker-2:3920", ["sports"])
    until(lambda: run("lessor ls").count("/shards/") == 3, "all shards to run")


def work(terminal: Terminal) -> None:
    server(terminal)
    pool, done = terminal.enter_context(ThreadPoolExecutor(7)), threading.Event()
    terminal.callback(done.set)
    for count, holder in enumerate(("worker-1:4107", "worker-2:3920"), start=1):
        client = terminal.enter_context(connect(holder))
        options = {"capacity": 30, "ttl": 600, "settle": 0, "until": done}
        pool.submit(client.spread, "feeds", range(200), lambda shard: shard.sleep(), **options)
        until(lambda client=client, count=count: len(client.describe(("feeds", "members"))) == count, "it to join")
    client = terminal.enter_context(connect())
    client.singleton("report", overdue_after="1s")(lambda: None)()
    for _ in range(15):
        pool.submit(client.rate_limit("geocoder", 10, per="1h")(lambda: None))


def marks(terminal: Terminal) -> None:
    server(terminal)
    with connect() as client:
        client.once(("webhook", "evt_7"), keep="3d")(lambda: None)()
        for _ in range(2):
            client.rate_limit("api", 10, per="1h")(lambda: None)()


def permits_of_a_user(terminal: Terminal) -> None:
    server(terminal)
    with connect() as client:
        for _ in range(2):
            client.rate_limit(("api", "alice"), 2, per="1h")(lambda: None)()


def new_job(terminal: Terminal) -> None:
    server(terminal)
    terminal.export(LESSOR_HOLDER="web-1:4107")
    until(lambda: -time.time() % 86_400 > 30, "the job's period is not about to end")


def _ignore_the_machine(terminal: Terminal) -> None:
    """Keep nodes from warning about their recent start, or about this machine's disk."""
    terminal.monkeypatch.setattr(consensus, "SETTLED_US", 0)
    terminal.monkeypatch.setattr(capacity, "JOURNAL_SLOW_US", 10**9)
    terminal.monkeypatch.setattr(capacity, "JOURNAL_STUCK_US", 10**9)
    terminal.monkeypatch.setattr(capacity, "DISK_LOW_BYTES", 0)


class Hosts:
    """The hosts h1 to h5, as loopback ports. The first three are the cluster's original members."""

    def __init__(self, terminal: Terminal) -> None:
        _ignore_the_machine(terminal)
        ensure_fd_limit(5 * estimate_node_fds(4), "four nodes and a client")
        self._terminal = terminal
        self.endpoints = free_endpoints(5)
        self.members = {n: self.endpoints[n] for n in (1, 2, 3)}
        self.nodes: dict[int, Embedded] = {}
        url = ",".join(self.members.values())
        terminal.export(LESSOR_ENDPOINTS=url)
        terminal.stand_ins |= {f"tcp://h{n}:7411": endpoint for n, endpoint in self.endpoints.items()}
        terminal.stand_ins["lessor://h1,h2,h3"] = url

    def start(self, node_id: int, *, data: str = "data", join: bool = True) -> None:
        node = lessor.embedded(Path.cwd() / f"{data}{node_id}", node_id=node_id, cluster=self.members, join=join)
        self.nodes[node_id] = self._terminal.enter_context(node)

    def stop(self, node_id: int) -> None:
        until(lambda: run(f"lessor member can-stop {node_id}") == f"node {node_id} can be stopped\n", "all nodes vote")
        self.nodes[node_id].stop()


def new_hosts(terminal: Terminal) -> Hosts:
    terminal.export(LESSOR_SECRET=secrets.token_hex(32))
    return Hosts(terminal)


def empty_cluster(terminal: Terminal) -> None:
    hosts = new_hosts(terminal)
    for node_id in hosts.members:
        hosts.start(node_id)


def cluster(terminal: Terminal) -> Hosts:
    hosts = Hosts(terminal)
    for node_id in hosts.members:
        hosts.start(node_id, join=False)
    terminal.is_cluster = True
    return hosts


def cluster_without_node_3(terminal: Terminal) -> None:
    cluster(terminal).stop(3)


def formed_cluster(terminal: Terminal) -> Hosts:
    """Prepare for a command that gets only one attempt."""
    hosts = cluster(terminal)
    wait_for_upgrade(hosts.members.values())
    until(lambda: all(node.ready for node in hosts.nodes.values()), "the cluster has formed")
    return hosts


def emptied_node_2(terminal: Terminal) -> None:
    hosts = formed_cluster(terminal)
    hosts.stop(2)
    hosts.start(2, data="empty")


def moved_node_2(terminal: Terminal) -> None:
    hosts = formed_cluster(terminal)
    hosts.stop(2)
    hosts.members[2] = hosts.endpoints[5]
    hosts.start(2)


def waiting_node_4(terminal: Terminal) -> Hosts:
    hosts = formed_cluster(terminal)
    hosts.members[4] = hosts.endpoints[4]
    hosts.start(4)
    return hosts


def cluster_of_four(terminal: Terminal) -> None:
    assert "added node 4" in run(f"lessor member add 4 {waiting_node_4(terminal).endpoints[4]}")
