"""The example workload of `lessor demo --web`: the services of an imaginary online shop, each with its own client."""

import asyncio
import itertools
import random
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, NoReturn

from ....client.aio.client import Client, connect
from ....client.errors import LessorError
from ....client.resources import ResourceSpec, read, units, write

CRASH_INTERVAL: Final = 10
"""A mailer crashes once in this many batches."""
CRASH_TTL_S: Final = 6.0
"""The TTL of a lease whose holder is going to crash. It is short so that the expiry follows soon."""
RETRY_DELAY_S: Final = 1.0

Job = Callable[[Client], Awaitable[None]]

_rng: Final = random.Random()  # noqa: S311 - not security-related


class Workload:
    """Runs each service's job in a loop. `report` receives a label and a sentence for each notable event."""

    def __init__(self, endpoints: str, report: Callable[[str, str], None]) -> None:
        self._endpoints = endpoints
        self._report = report
        self._clients = AsyncExitStack()
        self._mail_batches = itertools.count(1)

    async def run(self) -> None:
        """Run until cancelled."""
        async with self._clients, asyncio.TaskGroup() as tasks:
            operator = await self._connect("operator", "ops-1")
            await operator.create_namespace("billing", ttl_max=300)
            await operator.create_namespace("media", claims_max=1_000)
            await operator.create_semaphore("db-connections", 8)
            nightly_report = partial(
                self._delay_nightly_report,
                backup=await self._connect("backup", "db-2"),
                etl=await self._connect("etl", "batch-1"),
                operator=operator,
            )
            services: list[tuple[str, list[str], str, Job]] = [
                ("report", ["cron-1"], "default", nightly_report),
                ("scheduler", ["app-1", "app-2", "app-3"], "default", self._serve_as_primary),
                ("storefront", ["web-1", "web-2", "web-3"], "default", _read_catalog),
                ("importer", ["batch-2"], "default", _update_catalog),
                ("search", ["app-1", "app-2", "app-3"], "default", _query_database),
                ("mailer", ["mail-1", "mail-2", "mail-3"], "default", self._send_mail),
                ("invoicer", ["app-2", "app-3"], "billing", _bill_customer),
                ("encoder", ["gpu-1", "gpu-2", "gpu-3"], "media", _encode_video),
            ]
            for service, hosts, namespace, job in services:
                for host in hosts:
                    tasks.create_task(_repeat(job, await self._connect(service, host, namespace)))

    async def _connect(self, service: str, host: str, namespace: str = "default") -> Client:
        holder = f"{service}@{host}"
        label = f"[holder={holder} host={host}]"  # replaces the default label, which names this machine
        client = connect(self._endpoints, namespace, holder=holder, description=label, session_timeout=30)
        return await self._clients.enter_async_context(client)

    async def _delay_nightly_report(self, report: Client, *, backup: Client, etl: Client, operator: Client) -> None:
        """Make the report wait for the ETL job, which waits for a hung backup, until an operator breaks its lease."""
        async with AsyncExitStack() as cleanup, asyncio.TaskGroup() as tasks:
            hung = await backup.acquire("orders-db", data=b'{"job": "full backup", "progress": "97%"}')
            cleanup.push_async_callback(hung.release)
            await _pause(2, 4)
            tasks.create_task(_hold(etl, [write("warehouse", "orders"), read("orders-db")], 6, 9))
            await _pause(3, 5)
            tasks.create_task(_hold(report, [write("nightly-report"), read("warehouse", "orders")], 10, 14))
            self._report("wait", "the nightly report is waiting for the ETL job, which is waiting for a hung backup")
            await _pause(50, 60)
            await operator.break_lease(hung.token, "the backup hangs at 97%")
            self._report("break", "an operator broke the backup's lease on 'orders-db'")
        await _pause(3, 6)

    async def _serve_as_primary(self, client: Client) -> None:
        async with await client.election("scheduler-primary", ttl=10).campaign(b"accepting jobs"):
            await _pause(30, 50)
        await _pause(10, 25)

    async def _send_mail(self, client: Client) -> None:
        if next(self._mail_batches) % CRASH_INTERVAL == 0:
            # To the service, a holder that stops renewing is indistinguishable from one that has crashed. The
            # lease is detached because the client would otherwise release it at the last moment.
            lease = await client.acquire("mail-queue", ttl=CRASH_TTL_S, auto_renew=False, detached=True)
            await lease.ended.wait()
            self._report("expire", f"{lease.holder} crashed, and its lease on 'mail-queue' expired")
            await _pause(10, 15)
        else:
            await _hold(client, "mail-queue", 1.5, 4)
            await _pause(3, 12)


async def _read_catalog(client: Client) -> None:
    await _hold(client, read("catalog"), 4, 10)
    await _pause(1, 6)


async def _update_catalog(client: Client) -> None:
    await _pause(15, 25)
    await _hold(client, write("catalog"), 4, 7)


async def _query_database(client: Client) -> None:
    await _hold(client, units("db-connections", _rng.randint(2, 4)), 3, 9)
    await _pause(0.5, 4)


async def _bill_customer(client: Client) -> None:
    await _hold(client, write("customers", _rng.choice(("1042", "2177"))), 0.4, 2)
    await _pause(0.5, 4)


async def _encode_video(client: Client) -> None:
    await _hold(client, units("encoders", limit=2), 8, 18)
    await _pause(2, 10)


async def _repeat(job: Job, client: Client) -> NoReturn:
    await _pause(0, 3)  # spread out the first requests
    while True:
        try:
            await job(client)
        except* LessorError:  # for example, a visitor broke the lease in the dashboard
            await asyncio.sleep(RETRY_DELAY_S)


async def _hold(client: Client, resources: ResourceSpec, min_s: float, max_s: float) -> None:
    async with client.lock(resources, cancel_on_loss=True):
        await _pause(min_s, max_s)


async def _pause(min_s: float, max_s: float) -> None:
    await asyncio.sleep(_rng.uniform(min_s, max_s))
