"""One client of the service for each namespace that is used, shared by all who use it."""

import logging
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

from ..client.aio.client import Client, connect
from ..client.errors import ServiceBusy
from ..client.shared.client import ENDPOINTS
from ..core import limits
from ..core.endpoints import parse_list

log = logging.getLogger("lessor.web.errors")


@dataclass(slots=True)
class _Shared:
    client: Client
    users: int = 0

    @property
    def failed(self) -> bool:
        """Whether the client has ended by itself; one that is closed here is forgotten first."""
        return self.client._connection.protocol.closed  # noqa: SLF001 - a client has no public state


class Clients:
    """Keeps a client open while somebody uses it, and longer if there is room. Replaces one that has failed."""

    def __init__(self, endpoints: str | Sequence[str] | None) -> None:
        """Start without any.

        Raises:
            BadRequest: the endpoints are wrong.
        """
        connect(endpoints)  # it only checks them: a client has no socket before it is asked
        given = os.environ[ENDPOINTS] if endpoints is None else endpoints
        self.endpoints = parse_list(given if isinstance(given, str) else ",".join(given))
        self._open: dict[str, _Shared] = {}

    @asynccontextmanager
    async def use(self, namespace: str) -> AsyncIterator[Client]:
        """Return the client of a namespace, which stays open at least as long as this is used.

        Raises:
            BadRequest: no namespace can have this name.
            ServiceBusy: too many are in use.
        """
        shared = self._open.pop(namespace, None)
        if shared is not None and shared.failed:
            log.warning("the client of namespace %r has failed, and is replaced", namespace)
            await shared.client.close()  # ends its watches, so that their readers reconnect
            shared = None
        if shared is None:
            await self._make_room()
            # while others were closed, somebody else may have come for the same one
            shared = self._open.pop(namespace, None) or _Shared(self._connect(namespace))
        self._open[namespace] = shared  # last in the order of use
        shared.users += 1
        try:
            yield shared.client
        finally:
            shared.users -= 1

    async def close(self) -> None:
        """Close all of them. Detached leases go on until their ttl ends."""
        while self._open:
            _, shared = self._open.popitem()
            await shared.client.close()

    def _connect(self, namespace: str) -> Client:
        return connect(self.endpoints, namespace, description="lessor web")

    async def _make_room(self) -> None:
        while len(self._open) >= limits.WEB_NAMESPACES_MAX:
            idle = next((name for name, shared in self._open.items() if not shared.users), None)
            if idle is None:
                raise ServiceBusy(
                    f"{len(self._open)} namespaces are in use here, and no more may be; close connections to others"
                )
            await self._open.pop(idle).client.close()
