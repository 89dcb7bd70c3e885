"""Client calls for leases, queries, watches and the session. The recipes build on these, and `client.py` adds them."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from os import PathLike
from types import TracebackType
from typing import Literal, NoReturn, Self

from ...core import limits
from ...core.wire.commands import Claim, Describe, ListClaims, Release, Validate
from ...core.wire.resources import Mode, Resource
from ...core.wire.results import FREE, ClaimPage, ClaimStatus, Denied, Released, Valid
from ...core.wire.validation import check_flag
from ..clock import now_ms
from ..durations import Duration, milliseconds, ttl_milliseconds
from ..errors import AcquireTimeout, expect
from ..operations import everywhere
from ..resources import Name, Want, all_resources, format_resources, path_of, read, write
from ..sansio.records import AcquireResult, LeaseRecord, Terms, Waiting
from ..sansio.resume import LeaseResumer
from ..sansio.watch import WatchState
from ..shared.acquire_options import AcquireOptions, acquire_options, lease_terms
from ..shared.client import ClientConfig
from ..shared.lease import leases_of, records_to_renew
from ..shared.notify import check_on_lost, teller
from ..shared.process import pickling_error
from ..shared.waiting import Wait
from ..states import LeaseState
from ..ticket import Ticket
from ..ticket import read as read_ticket_text
from ..views import Description, LeaseView, claim_view, description
from .admin import AdminClient
from .connection import AsyncConnection
from .lease import Lease, OnLost
from .lock import Lock
from .loop import running_loop  # asyncio only
from .task_id import current_task_id
from .watch import Watch, WatchSet


class LeaseClient(AdminClient):
    """A client without recipes. All tasks of an event loop may use it."""

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        namespace: str = "default",
        *,
        holder: str | None = None,
        session_timeout: Duration = limits.SESSION_TIMEOUT_MS_DEFAULT / 1000,
        request_timeout: Duration = 10.0,
        description: str = "",
        detect_deadlocks: bool = False,
        session: str | None = None,
        auto_ping: bool = True,
        key: str | PathLike[str] | None = None,
    ) -> None:
        """Make a client; it connects when it is first used.

        Args:
            endpoints: of the nodes, separated by commas or as a list: `tcp://127.0.0.1:7411,tcp://127.0.0.1:7421`;
                None: those in the environment variable LESSOR_ENDPOINTS.
            namespace: in which names are looked up.
            holder: how others see who holds; None for host:pid.
            session_timeout: how long the service keeps the session of this client when it hears nothing from it.
            request_timeout: how long a call waits for the service, where it takes no timeout of its own.
            description: of this client, for operators.
            detect_deadlocks: an acquire that would wait forever, since each task of a circle waits for the next one,
                raises DeadlockDetected. Use it only if the task that acquires also releases.
            session: a ticket from `session_ticket` of an earlier client. This client takes over its session with its
                timeout, and `recover` returns what it holds.
            auto_ping: keep the session alive in the background. With False it lasts only as long as the client sends
                something else, such as `ping`; a task that waits for a lease keeps it alive, too.
            key: the file with the private key of this client, if the nodes ask for one; None: the file that the
                environment variable LESSOR_KEY names; an empty text: no key.

        Raises:
            BadRequest: an argument is out of bounds; the message says which.
        """
        self._config = config = ClientConfig(
            endpoints,
            namespace,
            holder=holder,
            session_timeout=session_timeout,
            request_timeout=request_timeout,
            description=description,
            detect_deadlocks=detect_deadlocks,
            session=session,
            auto_ping=auto_ping,
            key=key,
        )
        connection = AsyncConnection(make_protocol=config.make_protocol, request_timeout_ms=config.request_timeout_ms)
        super().__init__(connection, config.namespace)
        self._watches = WatchSet()

    def __repr__(self) -> str:
        endpoints = ", ".join(self._config.endpoints)
        return f"<{type(self).__name__} {self.namespace!r} holder={self.holder!r} of {endpoints}>"

    def __reduce__(self) -> NoReturn:
        raise pickling_error(self, "connect in the other process, with lessor.connect(...)")

    @property
    def holder(self) -> str:
        """The holder name that others see, unless an acquire specifies a different one."""
        return self._config.holder

    # --- leases ------------------------------------------------------------------------------------------------------

    def lock(
        self,
        name: Want,
        ttl: Duration | None = 30.0,
        *,
        timeout: Duration | None = None,
        data: bytes = b"",
        holder: str | None = None,
        detached: bool = False,
        auto_renew: bool = True,
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
        wait_for_release: bool = True,
        cancel_on_loss: bool = False,  # asyncio only
    ) -> Lock:
        """Return a lock for `async with`, which waits for its turn and returns the lease.

        It also has `acquire` and `release`, as locks of `threading` do, and it decorates functions. The arguments are
        those of `Client.acquire`. With `wait_for_release=False` it releases as `Lease.release(wait=False)` does.

        With `cancel_on_loss` the task that runs the body is cancelled when the lease is lost, and the `async with`
        raises LeaseLost.

        >>> async def example(client):
        ...     async with client.lock("nightly-report", ttl=30) as lease:
        ...         print(lease.name, lease.held)
        >>> run(example)
        nightly-report True
        """
        check_flag("wait_for_release", wait_for_release)
        check_flag("cancel_on_loss", cancel_on_loss)  # asyncio only
        options = acquire_options(
            name,
            ttl,
            timeout,
            data=data,
            holder=holder,
            detached=detached,
            auto_renew=auto_renew,
            max_hold=max_hold,
            progress_timeout=progress_timeout,
            on_lost=on_lost,
            keeper=keeper,
            awaited=True,
        )
        self._config.make_claim(self.namespace, options)  # so that invalid arguments fail here, not on entry
        return Lock(
            self._connection,
            options,
            acquire=self._acquire,
            is_held=self._is_held,
            wait_for_release=wait_for_release,
            cancel_on_loss=cancel_on_loss,  # asyncio only
        )

    def read_lock(
        self,
        *path: str,
        ttl: Duration | None = 30.0,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        on_lost: OnLost | None = None,
        cancel_on_loss: bool = False,  # asyncio only
    ) -> Lock:
        """Return a lock that shares a name or path, and everything below it, with other readers.

        >>> async def example(client):
        ...     async with client.read_lock("users") as one, client.read_lock("users", "42") as other:
        ...         print(one.held, other.held, await client.try_acquire("users"))
        >>> run(example)
        True True None
        """
        return self.lock(
            read(*path),
            ttl,
            timeout=timeout,
            data=data,
            max_hold=max_hold,
            on_lost=on_lost,
            cancel_on_loss=cancel_on_loss,  # asyncio only
        )

    def write_lock(
        self,
        *path: str,
        ttl: Duration | None = 30.0,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        on_lost: OnLost | None = None,
        cancel_on_loss: bool = False,  # asyncio only
    ) -> Lock:
        """Return a lock that holds a name or path, and everything below it, exclusively.

        >>> async def example(client):
        ...     async with client.write_lock("users", "42"):
        ...         print(await client.try_acquire(read("users")))
        ...         print((await client.try_acquire(read("users", "43"))).held)
        >>> run(example)
        None
        True
        """
        return self.lock(
            write(*path),
            ttl,
            timeout=timeout,
            data=data,
            max_hold=max_hold,
            on_lost=on_lost,
            cancel_on_loss=cancel_on_loss,  # asyncio only
        )

    def lock_all(
        self,
        wants: Sequence[Name | Resource],
        ttl: Duration | None = 30.0,
        *,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        on_lost: OnLost | None = None,
        cancel_on_loss: bool = False,  # asyncio only
    ) -> Lock:
        """Return a lock of several names, paths, `read(...)`, `write(...)` or `units(...)` at once: all or none.

        >>> async def example(client):
        ...     async with client.lock_all(["ledger", read("catalogue")]) as lease:
        ...         print([(one.path, one.mode.name) for one in lease.resources])
        >>> run(example)
        [(('ledger',), 'WRITE'), (('catalogue',), 'READ')]
        """
        return self.lock(
            all_resources(wants),
            ttl,
            timeout=timeout,
            data=data,
            max_hold=max_hold,
            on_lost=on_lost,
            cancel_on_loss=cancel_on_loss,  # asyncio only
        )

    async def acquire(
        self,
        name: Want,
        ttl: Duration | None = 30.0,
        *,
        timeout: Duration | None = None,  # noqa: ASYNC109 - the service is told of it, and the answer is definite
        data: bytes = b"",
        holder: str | None = None,
        detached: bool = False,
        auto_renew: bool = True,
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
    ) -> Lease:
        """Wait in the queue for a lease, and return it.

        Args:
            name: what to hold: a name, a path, what `lessor.read`, `write` or `units` returns, or a list of these.
            ttl: how long the lease lasts without a renewal; None: as long as this client's session.
            timeout: how long to wait; None: forever; 0: not at all.
            data: kept with the lease, for others to see.
            holder: shown as the holder instead of the client's own name.
            detached: the lease does not end with this client's session, only by its ttl or when somebody releases its
                token.
            auto_renew: renew the lease in the background when a third of its ttl has passed.
            max_hold: how long the lease may be held in total; then it is lost, and released.
            progress_timeout: the lease is renewed only while `lease.progress()` is called at least this often.
            on_lost: what to do when the lease is lost: a function, called with the lease by the event loop; or
                "terminate" or "kill" for this process.
            keeper: "process": a helper process renews the lease too, for work that holds the GIL for longer than the
                ttl. With `on_lost` "terminate" or "kill" it also sends the signal. The call returns once the
                keeper renews, which takes a few tenths of a second. It needs a POSIX system.

        Raises:
            AcquireTimeout: it was not granted in time.
            Unavailable: the service was not reached in time.
            ServiceBusy: a limit of the service is reached.
            BadRequest: an argument is out of bounds; no request was sent.

        >>> async def example(client):
        ...     lease = await client.acquire("x", ttl=30, timeout=5)
        ...     print(await lease.release())
        >>> run(example)
        True
        """
        options = acquire_options(
            name,
            ttl,
            timeout,
            data=data,
            holder=holder,
            detached=detached,
            auto_renew=auto_renew,
            max_hold=max_hold,
            progress_timeout=progress_timeout,
            on_lost=on_lost,
            keeper=keeper,
            awaited=True,
        )
        return await self._acquire(options)

    async def try_acquire(
        self,
        name: Want,
        ttl: Duration | None = 30.0,
        *,
        data: bytes = b"",
        holder: str | None = None,
        detached: bool = False,
        auto_renew: bool = True,
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
        keeper: Literal["process"] | None = None,
    ) -> Lease | None:
        """Return the lease if it is free now; None if it is not, and then this call certainly holds nothing.

        Raises:
            Unavailable, ServiceBusy, BadRequest: as `acquire`.

        >>> async def example(client):
        ...     async with client.lock("x"):
        ...         print(await client.try_acquire("x"))
        >>> run(example)
        None
        """
        options = acquire_options(
            name,
            ttl,
            0,
            data=data,
            holder=holder,
            detached=detached,
            auto_renew=auto_renew,
            max_hold=max_hold,
            progress_timeout=progress_timeout,
            on_lost=on_lost,
            keeper=keeper,
            awaited=True,
        )
        return await self._try_acquire(options)

    async def resume(
        self,
        ticket: str,
        *,
        auto_renew: bool = True,
        max_hold: Duration | None = None,
        progress_timeout: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> Lease:
        """Take over the lease of a ticket: renew it in the background from now on, and release it at the end.

        The lease belongs to this client from now on, and the former owner is told that it was taken over. For others
        nothing changes: it is the same grant under the same token. So stop using a lease once you have given its ticket
        away, or take over from a process that has died. The former owner usually learns of it at once; without a
        connection, at its deadline or when it is connected again. Until then it still counts the lease as held, and its
        release would end the lease.

        `max_hold` counts from now. If the call is interrupted, the lease is released.

        Raises:
            LeaseLost: it is not held any more.
            BadRequest: the ticket is invalid.
            Unavailable, ServiceBusy: as `acquire`.

        >>> async def example(client):
        ...     held = await client.acquire("x", ttl=30, detached=True)
        ...     lease = await client.resume(held.ticket())
        ...     print(lease.token == held.token, await lease.release())
        >>> run(example)
        True True
        """
        check_on_lost(on_lost, awaited=True)
        read_ticket = read_ticket_text(ticket)
        terms = lease_terms(
            read_ticket.ttl_ms, auto_renew=auto_renew, max_hold=max_hold, progress_timeout=progress_timeout
        )
        return await self._resume(read_ticket, terms, on_lost=on_lost, adopt=True)

    async def release(self, token: int | Lease) -> bool:
        """Release the lease of this token, whoever holds it, such as a detached lease of another client.

        True if it was held until now. Its holder is told. With a lease of this process instead of a token, this is
        `lease.release()`.

        Raises:
            Unavailable, BadRequest: as `acquire`.

        >>> async def example(client):
        ...     token = (await client.acquire("x", ttl=30, detached=True)).token
        ...     print(await client.release(token), await client.release(token))
        >>> run(example)
        True False
        """
        if isinstance(token, Lease):
            return await token.release()
        return isinstance(await self._execute(Release(token)), Released)

    async def renew_all(self, leases: Iterable[Lease], ttl: Duration | None = None) -> list[Lease]:
        """Extend many leases to `ttl` from now (None: each by its own ttl) in one request; return those that are lost.

        It is for leases with `auto_renew=False`. The others are renewed in the background.

        Raises:
            Unavailable: an answer is missing; indefinite, but each lease is held at least as long as before.
            BadRequest: the ttl is out of bounds, or a lease has none.

        >>> async def example(client):
        ...     leases = [await client.acquire(name, ttl=30, auto_renew=False) for name in ("x", "y")]
        ...     _ = await leases[0].release()
        ...     print([lease.name for lease in await client.renew_all(leases)])
        >>> run(example)
        ['x']
        """
        ttl_ms, protocol = 0 if ttl is None else ttl_milliseconds(ttl), self._connection.protocol
        leases = leases_of(self._connection, leases)
        records = records_to_renew(leases)
        await self._connection.request(partial(protocol.renew_all, records, ttl_ms))
        return [lease for lease in leases if lease.state in (LeaseState.LOST, LeaseState.RELEASED)]

    async def wait_free(self, name: Name, timeout: Duration | None = None) -> bool:  # noqa: ASYNC109 - as `acquire`
        """Wait until the present holder of `name` no longer holds it; False if that did not happen in time.

        It is True even if somebody else holds it by then. This call blocks nobody and takes no place in the queue.

        Raises:
            Unavailable, ServiceBusy, BadRequest: as `acquire`.

        >>> async def example(client):
        ...     async with client.lock("x"):
        ...         print(await client.wait_free("x", timeout=0))
        ...     print(await client.wait_free("x"))
        >>> run(example)
        False
        True
        """

        def is_free(result: AcquireResult) -> bool:
            return not isinstance(result, Denied) and expect(result, ClaimStatus).why == FREE

        options: AcquireOptions[Lease] = acquire_options(
            Resource(path_of(name), Mode.OBSERVE), None, timeout, awaited=True
        )
        try:
            return await self._connection.acquire(self._make_claim(options), options.terms, convert=is_free)
        except AcquireTimeout:
            return False

    # --- queries -----------------------------------------------------------------------------------------------------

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
        path = path_of(name)
        views, page = await self._fetch_claims(Describe(self.namespace, path))
        return views + await self._rest_of_queue(path, page)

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
        path = path_of(name)
        views, page = await self._fetch_claims(Describe(self.namespace, path))
        clock_ms = self._connection.protocol.anchor.clock_ms
        views += await self._rest_of_queue(path, page)
        (about,) = page.about
        return description(views, about, clock_ms)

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
        return await self._list_claims(everywhere(self.namespace, all_namespaces=all_namespaces), 0)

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
        return await self._connection.request(self._connection.protocol.waiting)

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
        result = await self._execute(Validate(token))
        return claim_view(result.claim, self._connection.protocol.anchor) if isinstance(result, Valid) else None

    def watch(self, name: Name | None = None, *, below: bool = False, since: int | None = None) -> Watch:
        """Return an iterator over what happens to a name: its owners, its data, its end (`event.kind`).

        Args:
            name: or path; None: everything, in any namespace.
            below: also what happens to names below it.
            since: tell what happened after this revision, of an event or of `revision()`; None: from now on.

        Events that the service no longer keeps are reported as `Missed`.

        >>> async def example(client):
        ...     async with client.watch("x") as watch:
        ...         _ = await (await client.acquire("x")).release()
        ...         print([(await anext(watch)).kind for _ in range(2)])
        >>> run(example)
        ['granted', 'released']
        """
        watch = Watch(self._connection, WatchState(self.namespace, name, since, below=below))
        self._watches.add(watch)
        return watch

    # --- the session -------------------------------------------------------------------------------------------------

    async def ping(self, timeout: Duration | None = None) -> float:  # noqa: ASYNC109 - the error says what was wrong
        """Check the connection: return how many seconds the service took to answer, through a majority of its nodes.

        With `auto_ping=False` this also keeps the client's session alive. `timeout` None: the `request_timeout`.

        Raises:
            Unavailable: no answer came in time, or the session had ended; the text says why.

        >>> async def example(client):
        ...     print(await client.ping(timeout=5) < 5)
        >>> run(example)
        True
        """
        timeout_ms = self._config.request_timeout_ms if timeout is None else milliseconds(timeout, "timeout", 1)
        protocol, began_ms = self._connection.protocol, now_ms()
        await self._connection.request(
            lambda on_done, **_: protocol.ping(on_done=on_done, deadline_ms=protocol.now_ms + timeout_ms)
        )
        return (now_ms() - began_ms) / 1000

    def on_session_end(self, callback: Callable[[str], object]) -> None:
        """Have a callback called with the reason each time the service has ended this client's session.

        It is called by the event loop. Leases without a ttl have ended with the session.

        The client goes on with a new session. It learns of the end when it sends something. `close` is not reported.

        Raises:
            BadRequest: it is not callable, or this client cannot run it.

        >>> async def example(client):
        ...     client.on_session_end(lambda why: print("the session ended:", why))
        >>> run(example)
        """
        self._config.on_session_end.append(teller(self._connection, callback))

    async def session_ticket(self) -> str:
        """Return a short text with which a later client can take over this client's session.

        Store it as a secret where the next process finds it: `connect(..., session=ticket)`. Each client that takes
        over the session has a new ticket, and the old one becomes invalid.

        Raises:
            Unavailable, ServiceBusy: as `acquire`.
        """
        return str(await self._connection.request(self._connection.protocol.session_ticket))

    async def recover(self, *, on_lost: OnLost | None = None) -> list[Lease]:
        """Return the leases that this client took over with the session and that are still held; each only once.

        They are renewed in the background like leases that were acquired here. Claims that still waited were withdrawn.
        Leases in other namespaces are not returned.

        Raises:
            SessionExpired: the session has ended; connect without it, and acquire again.
            OutOfSequence: another client has taken the session over with this ticket.
            WrongKey: the ticket is of another session.
            SessionStolen: another client has taken the session over since.
            Unavailable, ServiceBusy: as `acquire`.

        >>> async def example(_):
        ...     former = lessor.aio.connect(node.endpoints)
        ...     token = (await former.acquire("x", ttl=30)).token
        ...     async with lessor.aio.connect(node.endpoints, session=await former.session_ticket()) as successor:
        ...         print([lease.token for lease in await successor.recover()] == [token])
        ...     await former.close()
        >>> run(example)
        True
        """
        check_on_lost(on_lost, awaited=True)
        protocol = self._connection.protocol

        def to_leases(records: list[LeaseRecord]) -> list[Lease]:
            return [Lease(self._connection, record, on_lost=on_lost) for record in records]

        return await self._connection.request_leases(
            protocol.recover, convert=to_leases, on_abandon=protocol.abandon_recovery
        )

    # --- the end -----------------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Release leases, withdraw waiting claims, and end the session, within two seconds. May be called twice.

        >>> async def example(client):
        ...     short = lessor.aio.connect(node.endpoints)
        ...     lease = await short.acquire("x", ttl=30)
        ...     await short.close()
        ...     print(lease.state.value, await client.describe("x"))
        >>> run(example)
        released []
        """
        self._watches.close_all()
        await self._connection.close()

    async def __aenter__(self) -> Self:
        """Return the client itself.

        Raises:
            ClientClosed: it was closed.
        """
        running_loop()  # asyncio only
        self._connection.check_open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the client."""
        await self.close()

    # --- internals ---------------------------------------------------------------------------------------------------

    async def _acquire(
        self,
        options: AcquireOptions[Lease],
        *,
        on_acquired: Callable[[Lease], object] | None = None,
        wait: Wait | None = None,
    ) -> Lease:
        """Acquire a lease. If `on_acquired` fails or is interrupted, the lease is released."""
        lease = await self._claim(options, on_acquired=on_acquired, wait=wait, required=True)
        assert lease is not None
        return lease

    async def _try_acquire(
        self, options: AcquireOptions[Lease], *, on_acquired: Callable[[Lease], object] | None = None
    ) -> Lease | None:
        return await self._claim(options, on_acquired=on_acquired, wait=None, required=False)

    async def _claim(
        self,
        options: AcquireOptions[Lease],
        *,
        on_acquired: Callable[[Lease], object] | None,
        wait: Wait | None,
        required: bool,
    ) -> Lease | None:
        """Send a claim, and wait for the lease and its keeper process. A denial is an error if `required`.

        Once the lease exists, no function may be called outside a `try`: an exception from a signal handler at that
        point would leak the lease.
        """

        def to_lease(result: AcquireResult) -> "Lease | None":
            if isinstance(result, LeaseRecord):
                lease = Lease(self._connection, result, on_lost=options.on_lost, keeper=options.keeper)
                if on_acquired is not None:
                    on_acquired(lease)
                return lease
            reason = expect(result, Denied).why  # only a claim with a timeout of 0 is denied
            if required:
                raise AcquireTimeout(f"{format_resources(options.resources)} is not free{reason and f': {reason}'}")
            return None

        lease = await self._connection.acquire(self._make_claim(options), options.terms, convert=to_lease, wait=wait)
        if lease is not None and options.keeper:
            try:
                await lease._wait_for_keeper()  # noqa: SLF001 - internal to the client
            except BaseException:
                lease._give_back()  # noqa: SLF001 - internal to the client
                raise
        return lease

    def _make_claim(self, options: AcquireOptions[Lease]) -> Claim:
        task_id = current_task_id() if self._config.detect_deadlocks and options.wait_ms else 0
        return self._config.make_claim(self.namespace, options, task_id)

    async def _resume(self, ticket: Ticket, terms: Terms, *, on_lost: OnLost | None, adopt: bool) -> Lease:
        def to_lease(record: LeaseRecord) -> Lease:
            return Lease(self._connection, record, on_lost=on_lost)

        start = partial(LeaseResumer, self._connection.protocol, ticket, terms, adopt=adopt)
        return await self._connection.request_leases(start, convert=to_lease, on_abandon=LeaseResumer.abandon)

    async def _is_held(self, resources: Sequence[Resource]) -> bool:
        """Return whether anyone holds one of these resources, or a path above or below it."""
        views = [view for resource in resources for view in await self.describe(resource.path)]
        return any(not view.waiting for view in views)

    async def _fetch_claims(self, operation: Describe | ListClaims) -> tuple[list[LeaseView], ClaimPage]:
        page = expect(await self._execute(operation), ClaimPage)
        anchor = self._connection.protocol.anchor
        return [claim_view(info, anchor) for info in page.claims], page

    async def _list_claims(self, namespace: str, after: int) -> list[LeaseView]:
        views, page = await self._fetch_claims(ListClaims(namespace, after, limits.LIST_PAGE_MAX))
        while page.upto:
            more, page = await self._fetch_claims(ListClaims(namespace, page.upto, limits.LIST_PAGE_MAX))
            views += more
        return views

    async def _rest_of_queue(self, path: tuple[str, ...], page: ClaimPage) -> list[LeaseView]:
        """Fetch the claims that did not fit on a `Describe` page. The namespace lists them in the same order."""
        if not page.upto:
            return []
        return [view for view in await self._list_claims(self.namespace, page.upto) if view.path == path]
