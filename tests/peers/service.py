"""An in-memory service for the compatibility tests, optionally with a restart or an election after each command."""

from collections.abc import Generator
from typing import Any, TypeVar

from lessor.client.resources import Name, to_path
from lessor.core.state.machine import StateMachine
from lessor.core.wire import events
from lessor.core.wire.commands import (
    FOREVER,
    KEEP,
    REQUEST_NUMBERS_PER_ATTACH,
    Amend,
    AttachSession,
    Cancel,
    Claim,
    CloseSession,
    Command,
    Describe,
    ListClaims,
    ListRecords,
    OpenSession,
    Operation,
    Ping,
    ReadEvents,
    Release,
    Renew,
    Upgrade,
)
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import (
    Cancelled,
    ClaimInfo,
    ClaimPage,
    ClaimPhase,
    ClaimStatus,
    DeadlockDetected,
    Denied,
    EventPage,
    Failed,
    Pong,
    RecordPage,
    Released,
    Renewed,
    Result,
    SessionOpened,
)
from lessor.core.wire.validation import check_operation
from lessor.core.wire.versions import LATEST
from lessor.storage.lease_tables import LeaseTables

from ..support.leases import StateDriver, check_consistent, check_nothing_overdue, replay_log

MODES = ("plain", "restarted", "new leader")
"""What happens after each command: nothing, a restart of all nodes from their files, or a new leader."""

T = TypeVar("T")


class Refused(Exception):
    """The service rejected an operation. The message starts with the failure code."""


class Service:
    """A state machine that runs in one of the three disruption modes. Durations are in seconds."""

    def __init__(self, way: str, tables: LeaseTables | None = None) -> None:
        self.way = way
        self._tables = tables
        self._leases = StateDriver(tables.load() if tables is not None else None)
        if tables is not None:
            self._leases.lead()
            self._leases.batch(Command.from_leader(tag=0, operation=Upgrade(LATEST, 77)))
        self._users = 0

    @property
    def state(self) -> StateMachine:
        return self._leases.state

    @property
    def count_rows(self) -> int:
        """Return the number of rows in the state, sessions excluded."""
        return sum(len(table.records()) for kind, table in self.state.tables.items() if kind != "sessions")

    # --- operations --------------------------------------------------------------------------------------------------

    def execute(self, session: int, operation: Operation, number: int = 0) -> Any:
        """Execute an operation as the gateway would, then restart or elect as configured."""
        check_operation(operation)
        result = self._leases.execute(session, operation, number)
        self._after_command()
        if isinstance(result, Failed):
            raise Refused(f"{result.code}: {format_reason(result)}")
        return result

    def in_one_batch(self, *requests: "tuple[User, Operation]") -> list[Result]:
        """Execute operations of several users in one batch."""
        results = self._leases.batch(*[self._leases.command(user.session, op, user.number()) for user, op in requests])
        self._after_command()
        return results

    def wait(self, seconds: float) -> None:
        """Advance the lease clock."""
        self._leases.advance(round(seconds * 1000))
        self._after_command()

    def user(
        self, name: str = "", *, timeout: float = 60.0, namespace: str = "default", description: str = ""
    ) -> "User":
        self._users += 1
        return User(
            self, name or f"user {self._users}", self._users.to_bytes(16, "big"), timeout, namespace, description
        )

    def notices(self, user: "User") -> list[ClaimStatus]:
        """Return the notices pushed to a user's session since the last call."""
        return self._leases.pop_notices(user.session)

    def _after_command(self) -> None:
        leases = self._leases
        check_nothing_overdue(leases.state)
        if self._tables is not None:
            self._tables.save(leases.state)
            leases.state = self._tables.load()
            leases.lead()
        elif self.way == "new leader":
            leases.advance(1)
            leases.lead()
            leases.advance(1)

    def check(self) -> None:
        """Check that another node reaches the same state from the log alone (P1)."""
        check_consistent(self.state)
        assert replay_log(self._leases.log).snapshot() == self.state.snapshot()


class User:
    """A client with its own session."""

    def __init__(
        self, service: Service, name: str, key: bytes, timeout: float, namespace: str, description: str
    ) -> None:
        self.service = service
        self.name = name
        self.key = key
        self.namespace = namespace
        self.attached = 0
        self._last_number = 0
        opened = service.execute(0, OpenSession(key, round(timeout * 1000), description, namespace))
        assert isinstance(opened, SessionOpened)
        self.session = opened.session

    def number(self) -> int:
        """Return the next request number."""
        self._last_number += 1
        return self.attached * REQUEST_NUMBERS_PER_ATTACH + self._last_number

    def execute(self, operation: Operation, number: int = 0) -> Any:
        return self.service.execute(self.session, operation, number or self.number())

    def clock_ms(self) -> int:
        return self.service.state.clock_ms

    def run(self, steps: Generator[Operation, Any, T]) -> T:
        """Run a client call that consists of several operations."""
        try:
            operation = next(steps)
            while True:
                operation = steps.send(self.execute(operation))
        except StopIteration as end:
            value: T = end.value
            return value

    # --- sessions ----------------------------------------------------------------------------------------------------

    def attach(self, attach: int, *, key: bytes = b"", timeout: float = 60.0, description: str = "") -> SessionOpened:
        """Take over the session, with its key or another one."""
        operation = AttachSession(self.session, key or self.key, attach, round(timeout * 1000), description)
        opened = self.service.execute(0, operation)
        assert isinstance(opened, SessionOpened)
        self.attached = opened.attach
        return opened

    def ping(self, *claims: int) -> Pong:
        pong = self.execute(Ping(claims))
        assert isinstance(pong, Pong)
        return pong

    def stop(self) -> int:
        """End the session and return the number of leases that this released."""
        released: int = self.execute(CloseSession()).released
        return released

    @property
    def notices(self) -> list[ClaimStatus]:
        return self.service.notices(self)

    # --- claims ------------------------------------------------------------------------------------------------------

    def lock(self, *wants: Name | Resource, wait: float = -1, **how: Any) -> "ClaimHandle":
        """Claim all resources atomically, waiting indefinitely by default."""
        turn = self.try_lock(*wants, wait=wait, **how)
        assert turn is not None, "this was denied"
        return turn

    def try_lock(self, *wants: Name | Resource, wait: float = 0, **how: Any) -> "ClaimHandle | None":
        """Claim all resources atomically, without waiting."""
        response = self.execute(self.claim(*wants, wait=wait, **how))
        if isinstance(response, Denied):
            return None
        if isinstance(response, DeadlockDetected):
            raise Refused(f"deadlock: {[link.holder for link in response.cycle]}")
        assert isinstance(response, ClaimStatus)
        return ClaimHandle(self, response)

    def claim(
        self,
        *wants: Name | Resource,
        wait: float = 0,
        ttl: float = 0,
        data: bytes = b"",
        detached: bool = False,
        max_hold: float = 0,
        chain: int = 0,
        holder: str = "",
    ) -> Claim:
        resources = [want if isinstance(want, Resource) else Resource(to_path(want)) for want in wants]
        return Claim(
            self.namespace,
            tuple(resources),
            holder or self.name,
            data,
            round(ttl * 1000),
            FOREVER if wait < 0 else round(wait * 1000),
            detached,
            round(max_hold * 1000),
            chain,
        )

    def wait_until_free(self, name: Name, wait: float = -1) -> "ClaimHandle":
        """Wait until the present holders are gone (Juju's WaitUntilExpired)."""
        return self.lock(Resource(to_path(name), Mode.OBSERVE), wait=wait)

    def release(self, token: int) -> bool:
        return isinstance(self.execute(Release(token)), Released)

    def renew(self, token: int, ttl: float = 0) -> bool:
        return isinstance(self.execute(Renew(token, round(ttl * 1000))), Renewed)

    # --- describing --------------------------------------------------------------------------------------------------

    def describe(self, *path: str, namespace: str = "") -> ClaimPage:
        page = self.service.execute(0, Describe(namespace or self.namespace, path))
        assert isinstance(page, ClaimPage)
        return page

    def owners(self, *path: str) -> list[ClaimInfo]:
        return [claim for claim in self.describe(*path).claims if claim.phase == ClaimPhase.HELD]

    def waiters(self, *path: str) -> list[ClaimInfo]:
        return [claim for claim in self.describe(*path).claims if claim.phase == ClaimPhase.WAITING]

    def holder(self, *path: str) -> str:
        """Return the holder of the path, or "" if nobody holds it."""
        owners = self.owners(*path)
        return owners[0].holder if owners else ""

    def leases(self, namespace: str | None = None) -> list[ClaimInfo]:
        page = self.service.execute(0, ListClaims(self.namespace if namespace is None else namespace, 0, 500))
        return [claim for claim in page.claims if claim.token]

    def listed(self, kind: str, namespace: str = "") -> list[Any]:
        page = self.service.execute(0, ListRecords(kind, namespace, 0, 500))
        assert isinstance(page, RecordPage)
        return list(page.records)

    def watch(self, *path: str, below: bool = False) -> "Watch":
        return Watch(self, path, below=below)


class ClaimHandle:
    """A handle to a user's claim, whether waiting, held or ended. Its status is fetched on every access."""

    def __init__(self, user: User, status: ClaimStatus) -> None:
        self.user = user
        self.number = status.claim
        self._token = status.token

    def status(self) -> ClaimStatus:
        status = self.user.ping(self.number).claims[0]
        self._token = status.token or self._token
        return status

    @property
    def held(self) -> bool:
        return self.status().phase == ClaimPhase.HELD

    @property
    def waiting(self) -> bool:
        return self.status().phase == ClaimPhase.WAITING

    @property
    def gone(self) -> bool:
        return self.status().phase == ClaimPhase.GONE

    @property
    def ahead(self) -> int:
        """Return the number of waiters ahead."""
        return self.status().waiters_ahead

    @property
    def token(self) -> int:
        """The fencing token, which remains available after the lease ends."""
        if not self._token:
            self.status()
        return self._token

    @property
    def left(self) -> float:
        """The time remaining until expiry."""
        status = self.status()
        return (status.expires_at_ms - self.user.service.state.clock_ms) / 1000

    def release(self) -> bool:
        return self.user.release(self.token)

    def renew(self, ttl: float = 0) -> bool:
        return self.user.renew(self.token, ttl)

    def cancel(self) -> ClaimPhase:
        """Withdraw the claim and return its phase at that time."""
        cancelled = self.user.execute(Cancel(self.number))
        assert isinstance(cancelled, Cancelled)
        return ClaimPhase(cancelled.previous_phase)

    def amend(
        self, *, count: int = KEEP, to_read: bool = False, wait: float | None = None, data: bytes | None = None
    ) -> Any:
        wait_ms = KEEP if wait is None else FOREVER if wait < 0 else round(wait * 1000)
        return self.user.execute(Amend(self.number, count, to_read, wait_ms, data is not None, data or b""))


class Watch:
    """Tracks changes to a path between polls, as YDB's watches do."""

    def __init__(self, user: User, path: tuple[str, ...], *, below: bool) -> None:
        self._user = user
        self._path = path
        self._below = below
        self._revision = user.service.state.revision

    def poll(self) -> set[str]:
        """Return which of data, owners and deleted changed, or only "lost" if changes may have been missed."""
        user = self._user
        page = user.service.execute(0, ReadEvents(user.namespace, self._path, self._below, self._revision, 500))
        assert isinstance(page, EventPage)
        missed = page.missed_upto > self._revision
        assert not missed or user.service.way == "restarted", "only a restarted node may miss events"
        self._revision = page.cursor
        kinds_by_label = {"data": events.DATA_CHANGED, "owners": events.OWNERS_CHANGED, "deleted": events.DELETED}
        seen = {label for label, kinds in kinds_by_label.items() if any(event.kind in kinds for event in page.events)}
        return {"lost"} if missed else seen
