"""Asyncio clients for both services, since a fixed rate needs thousands of concurrent calls."""

import asyncio
import secrets
import time
from contextlib import suppress
from typing import Any

import grpc

import lessor.aio
from lessor.client.ops.status import query_status

from ..compare.etcd_client import GRANT, KEEP_ALIVE, LOCK, STATUS, UNLOCK, decode_message, encode_message

TIMEOUT_S = 2.0
"""How long a caller waits for its lock."""
SETUP_TIMEOUT_S = 60.0
SHORT_TTL_S = 5
ERRORS = (lessor.LessorError, grpc.RpcError)


class Lessor:
    """lessor's own client."""

    async def connect(self, endpoints: list[str]) -> None:
        self._endpoints = endpoints
        self._client = lessor.aio.connect(endpoints, "bench")
        await (await self._client.acquire(secrets.token_hex(8), timeout=SETUP_TIMEOUT_S)).release()

    async def lock(self) -> Any:
        return await self._client.acquire(secrets.token_hex(8), timeout=TIMEOUT_S)

    async def unlock(self, lease: Any) -> None:
        await lease.release()

    async def hold(self) -> asyncio.Task[Any]:
        """Take a short lease and keep renewing it. Return a task that ends if it is lost."""
        lease = await self._client.acquire(secrets.token_hex(8), ttl=SHORT_TTL_S, timeout=SETUP_TIMEOUT_S)

        async def wait_until_lost() -> None:
            await lease.lost.wait()

        return asyncio.create_task(wait_until_lost())

    async def term(self) -> int:
        """Return a number that each election increments."""
        status = await asyncio.to_thread(query_status, self._endpoints, SETUP_TIMEOUT_S)
        return max(response.ballot.counter for response in status.responses)

    async def close(self) -> None:
        await self._client.close()


class Etcd:
    """etcd's lock service, on the member that leads at the start. All locks of a client share one lease."""

    async def connect(self, endpoints: list[str]) -> None:
        async with asyncio.timeout(SETUP_TIMEOUT_S):
            while True:
                for endpoint in endpoints:
                    self._channel = grpc.aio.insecure_channel(endpoint, [("grpc.use_local_subchannel_pool", 1)])
                    with suppress(grpc.RpcError):
                        status = await self._call(STATUS)
                        if decode_message(status[1])[2] == status.get(4):
                            self._lease = (await self._call(GRANT, (1, 3_600)))[2]
                            return
                    await self.close()
                await asyncio.sleep(0.1)

    async def _call(self, method: str, *fields: tuple[int, int | bytes], timeout_s: float = 10) -> dict[int, Any]:
        return decode_message(await self._channel.unary_unary(method)(encode_message(*fields), timeout=timeout_s))

    async def lock(self) -> Any:
        return (await self._call(LOCK, (1, secrets.token_hex(8).encode()), (2, self._lease), timeout_s=TIMEOUT_S))[2]

    async def unlock(self, key: Any) -> None:
        await self._call(UNLOCK, (1, key))

    async def hold(self) -> asyncio.Task[Any]:
        """Take a short lease and keep renewing it. Return a task that ends if it is lost."""
        expires_at = time.monotonic() + SHORT_TTL_S
        lease = (await self._call(GRANT, (1, SHORT_TTL_S)))[2]
        return asyncio.create_task(self._renew_until_lost(encode_message((1, lease)), expires_at))

    async def _renew_until_lost(self, request: bytes, expires_at: float) -> None:
        """As in lessor, a lease is lost one TTL after its last confirmed renewal was sent."""
        while (sent_at := time.monotonic()) < expires_at:
            with suppress(grpc.RpcError):
                call = self._channel.stream_stream(KEEP_ALIVE)(iter([request]), timeout=expires_at - sent_at)
                async for response in call:
                    if not decode_message(response).get(3):
                        return
                    expires_at = sent_at + SHORT_TTL_S
            await asyncio.sleep(max(0.1, expires_at - 2 * SHORT_TTL_S / 3 - time.monotonic()))

    async def term(self) -> int:
        """Return a number that each election increments."""
        return int((await self._call(STATUS, timeout_s=SETUP_TIMEOUT_S))[6])

    async def close(self) -> None:
        await self._channel.close()


Client = Lessor | Etcd


async def connect(service: str, endpoints: list[str]) -> Client:
    client = Etcd() if service == "etcd" else Lessor()
    await client.connect(endpoints)
    return client
