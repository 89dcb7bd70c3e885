"""What an asyncio client can ask about leases, its own and those of others."""

from typing import Any

from ...core import limits
from ...core.wire.commands import Describe, ListClaims, Operation, Validate
from ...core.wire.results import ClaimPage, Valid
from ...core.wire.validation import check
from ..operations import everywhere
from ..plain import plain
from ..resources import Name, path_of
from ..sansio.records import Waiting
from ..shared.client import view_of, views
from ..views import Description, LeaseView, description
from .connection import Caller


class Queries:
    """The calls that change nothing."""

    namespace: str
    _caller: Caller

    async def describe(self, name: Name) -> list[LeaseView]:
        """Return who holds `name`, then who waits for it, in order, then who holds or wants something that overlaps it.

        Raises:
            Unavailable, BadRequest: as `acquire`.

        >>> async def example(client):
        ...     async with client.lock("x", holder="me"):
        ...         print([(lease.holder, lease.waiting) for lease in await client.describe("x")])
        >>> run(example)
        [('me', False)]
        """
        found, upto = await self._views(Describe(self.namespace, path_of(name)))
        # a queue that is too long for one answer continues in the listing of the namespace, in the same order
        if upto:
            found += [claim for claim in await self._listed(self.namespace, upto) if claim.path == path_of(name)]
        return found

    async def about(self, name: Name) -> Description:
        """Return everything about `name`: its leases, semaphore, pins and register, and the last lease that lapsed.

        Raises:
            Unavailable, BadRequest: as `acquire`.

        >>> async def example(client):
        ...     async with client.lock(lessor.units("workers", 3, limit=4)):
        ...         about = await client.about("workers")
        ...     print(about.units, about.limit, [lease.waiting for lease in about.leases])
        >>> run(example)
        3 4 [False]
        """
        page: ClaimPage = await self._ask(Describe(self.namespace, path_of(name)))
        found, upto = views(self._caller.protocol, page)
        (about,) = page.about
        clock_ms = self._caller.protocol.anchor.clock_ms
        if upto:
            found += [claim for claim in await self._listed(self.namespace, upto) if claim.path == path_of(name)]
        return description(found, about, clock_ms)

    async def leases(self, *, all_namespaces: bool = False) -> list[LeaseView]:
        """Return every lease and every waiting claim of the namespace, or of all of them, oldest first.

        Raises:
            Unavailable, BadRequest: as `acquire`.

        >>> async def example(client):
        ...     async with client.lock("x"), client.lock("y"):
        ...         print([lease.name for lease in await client.leases()])
        >>> run(example)
        ['x', 'y']
        """
        return await self._listed(everywhere(self.namespace, all_namespaces=all_namespaces), 0)

    async def waiting(self) -> list[Waiting]:
        """Return what this client waits for now, in the order of its requests, with the position in each queue.

        Raises:
            Unavailable: as `acquire`.

        >>> async def example(client):
        ...     async with client.lock("x"):
        ...         later = asyncio.create_task(client.acquire("x"))
        ...         while not (line := await client.waiting()):
        ...             await asyncio.sleep(0.01)
        ...     print([(one.name, one.position) for one in line])
        ...     await (await later).release()
        >>> run(example)
        [('x', 1)]
        """
        found: list[Waiting] = await self._caller.ask(self._caller.protocol.waiting)
        return found

    async def validate(self, token: int) -> LeaseView | None:
        """Return the lease of this token if it is held, None if it is not (Chubby's CheckSequencer).

        Raises:
            Unavailable, BadRequest: as `acquire`.

        >>> async def example(client):
        ...     async with client.lock("x") as lease:
        ...         print((await client.validate(lease.token)).name)
        ...     print(await client.validate(lease.token))
        >>> run(example)
        x
        None
        """
        result = await self._ask(Validate(token))
        return view_of(self._caller.protocol, result.claim) if isinstance(result, Valid) else None

    async def _listed(self, namespace: str, after: int) -> list[LeaseView]:
        found, upto = await self._views(ListClaims(namespace, after, limits.LIST_PAGE_MAX))
        while upto:
            page, upto = await self._views(ListClaims(namespace, upto, limits.LIST_PAGE_MAX))
            found += page
        return found

    async def _ask(self, operation: Operation) -> Any:
        operation = plain(operation)
        check(operation)
        protocol = self._caller.protocol
        return await self._caller.ask(lambda done, deadline: protocol.ask(operation, done, deadline))

    async def _views(self, operation: Operation) -> tuple[list[LeaseView], int]:
        page = await self._ask(operation)
        return views(self._caller.protocol, page)
