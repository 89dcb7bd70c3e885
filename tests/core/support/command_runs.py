"""One seeded run of odd operations against a `CheckedNode`, between elections, restarts, upgrades and restores."""

from collections import Counter, deque
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from itertools import product
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.effects import ClientConnection
from lessor.core.gateway import ClientMessage
from lessor.core.gateway.host_reports import DeadClient, HostReport
from lessor.core.state.restore import build_initial_state
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Revoke, Right
from lessor.core.wire.codec import INT_MAX, decode, encode
from lessor.core.wire.commands import (
    FOREVER,
    REQUEST_NUMBERS_PER_ATTACH,
    AttachSession,
    Claim,
    ClaimAny,
    CloseSession,
    Command,
    CreateNamespace,
    CreateSemaphore,
    DropNamespace,
    EndSession,
    NamespaceConfig,
    OpenSession,
    PutRegister,
    Release,
    RenewMany,
    ReportDisconnects,
    Transact,
    Upgrade,
    derive_proof,
)
from lessor.core.wire.entries import Batch, Lead, Members, NoOp, Voter
from lessor.core.wire.requests import Request, Response
from lessor.core.wire.resources import MARKER_DATA_PREFIX, MARKER_SUFFIX, Mode, Resource
from lessor.core.wire.results import SESSION_STOLEN, STALE_NUMBER, Failed, SessionOpened
from lessor.storage.directory import DataDirectory, Identity

from ...support.old_logs import downgrade, required_version
from .checked_node import CheckedNode
from .keyed_operations import draw_keyed_operation
from .mark_operations import draw_mark_operation
from .odd_operations import KEY_NAMES, OPERATIONS, PATHS, POOLS, RESOURCE_KINDS, OddOperations
from .permit_operations import draw_permit_operation

SMALL_LIMITS = {
    "BLOCKERS_MAX": 2, "CLAIMS_MAX": 25, "CLAIMS_SCANNED_PER_WORK": 1, "CLAIMS_SEARCH_MAX": 3,
    "CLOCK_SAMPLES_RETAINED": 2, "CONTENTION_SEARCH_MAX": 2, "DEADLOCK_BYTES_MAX": 20, "DEADLOCK_LINKS_MAX": 2,
    "DEADLOCK_SEARCH_MAX": 2, "EVENTS_RETAINED": 20, "INTERVALS_RETAINED": 5, "KEYS_PAGE_MAX": 1,
    "KEYS_PER_NAME_MAX": 1, "KEY_NAMES_MAX": 3, "KEY_RESERVE_BYTES": 500, "LIST_SEARCH_MAX": 3,
    "LONG_INTERVAL_MS": 500, "NAMESPACES_MAX": 1, "NOTABLE_INTERVALS_RETAINED": 3, "PAGE_BYTES": 300,
    "PAGE_BYTES_FOR_CLIENTS": 100, "PINS_MAX": 2, "PINS_PER_NAME_MAX": 1, "PURGE_REGISTERS_MAX": 1,
    "PURGE_SEARCH_MAX": 2, "QUERY_SLICE_WORK_MAX": 10, "QUERY_WAIT_MS_MAX": 10, "QUERY_WORK_PER_TURN": 20,
    "REGISTERS_MAX": 2, "REPLIES_BYTES_PER_SESSION_MAX": 1_500, "REPLIES_PER_SESSION_MAX": 8,
    "REPLIES_WHEN_FULL_MAX": 2, "SAVE_SLICE_RECORDS": 2, "SEMAPHORES_MAX": 2, "SESSIONS_MAX": 5,
    "SNAPSHOT_CHUNK_BYTES": 1_000, "SNAPSHOT_SLICE_RECORDS": 2, "STATE_BYTES_MAX": 20_000, "SWEEPS_MAX": 1,
    "STALE_ENTRIES_MIN": 0, "MARKS_MAX": 6, "CLEAR_MARKS_MAX": 2, "PERMITS_SCANNED_MAX": 1,
    "TIMELINE_CLAIMS_MAX": 2, "TIMELINE_INTERVALS_MAX": 4, "TIMELINE_MARKERS_MAX": 1, "TIMELINE_SIBLING_LANES_MAX": 1,
    "TOMBSTONES_MAX": 2, "TOMBSTONE_RETENTION_MS": 2_000, "WAITERS_COUNTED_MAX": 2, "LOOKUPS_PER_WORK": 1,
    "IDEMPOTENCY_GRACE_MS": 300, "IDEMPOTENCY_RETENTION_MS": 1_000, "IDEMPOTENCY_KEYS_MAX": 3,
    "IDEMPOTENCY_LISTENERS_MAX": 1, "ABSENCE_GRACE_MS": 1, "POOL_DEADLOCK_SEARCH_MAX": 6, "POOL_NAMES_SHOWN": 1,
}  # fmt: skip
"""Values that a short run can reach. Each run uses some of them."""

FREQUENCIES = {
    Claim: 10,
    ClaimAny: 4,
    Transact: 8,
    Allow: 2,
    RenewMany: 2,
    AttachSession: 0.5,
    CloseSession: 0.3,
    EndSession: 0.3,
}
"""How many times more often than the others an operation is sent."""

FURNITURE = (
    CreateSemaphore("default", ("s",), 2, b""),
    CreateSemaphore("default", ("a", "s"), 3, b""),
    CreateNamespace("n", NamespaceConfig(lock_delay_ms=500)),
    CreateNamespace("default", NamespaceConfig(lock_delay_ms=3_000)),
    Claim("default", (Resource(("a" + MARKER_SUFFIX,)),), "h1", MARKER_DATA_PREFIX, 60_000, 0, detached=True),
)

CLIENT_COUNT = 4


@dataclass
class Client:
    identity: bytes
    key_name: str
    session: int = 0
    proof: int = 0
    last_number: int = 0
    sent: deque[Request] = field(default_factory=lambda: deque(maxlen=20))


def run_commands(
    seed: int,
    version: int,
    *,
    has_keys: bool,
    steps: int,
    mark_share: float = 0,
    permit_share: float = 0,
    keyed_share: float = 0,
) -> Counter[Any]:
    """Start at a state version, and raise at the first fault. Return `CheckedNode.seen`.

    `mark_share` of the operations concern the marks of a few names, and `permit_share` a few rate limits, and
    `keyed_share` a few idempotency keys.
    """
    rng = Random(f"{seed} {version} {has_keys}")
    share = rng.choice((0, 0.15, 0.4))
    patched = {name: value for name, value in SMALL_LIMITS.items() if rng.random() < share}
    if rng.random() < 0.6:
        patched |= {"ENTRY_WORK_MAX": rng.choice((1, 2, 4)), "COMMAND_WORK_MIN": 1}
    patched["SAVE_EVERY_MS"] = 5_000  # each save waits for the disk
    with ExitStack() as stack:
        stack.enter_context(mock.patch.multiple(limits, **patched))
        stack.enter_context(mock.patch.object(versions, "BASELINE", versions.FIRST))  # to write logs under old rules
        path = Path(stack.enter_context(TemporaryDirectory()))
        directory = stack.enter_context(DataDirectory(path, Identity("test", 1, (1,))))
        run = _Run(rng, directory, mark_share, permit_share, keyed_share, has_keys=has_keys)
        stack.enter_context(closing(run.node))
        try:
            run.run(version, steps)
        except Exception as error:
            options = f"{has_keys=}, {steps=}, {mark_share=}, {permit_share=}, {keyed_share=}"
            error.add_note(f"in run_commands({seed}, {version}, {options}), with {patched}")
            error.add_note("\n".join(["the last requests:", *(f"{request!r:.500}" for request in run.recent)]))
            raise
    return run.node.seen


def run_every_version(seed: int) -> Counter[Any]:
    """Run briefly at each state version, with and without keys. The latest version gets the most steps."""
    seen: Counter[Any] = Counter()
    for index, has_keys in product(range(4), (False, True)):
        seen += run_commands(seed + index, versions.LATEST, has_keys=has_keys, steps=400)
    for version, has_keys in product(range(versions.FIRST, versions.LATEST), (False, True)):
        seen += run_commands(seed, version, has_keys=has_keys, steps=150)
    return seen


def run_marks(seed: int) -> Counter[Any]:
    """Run briefly with mostly operations on marks, and with keys if the seed is odd."""
    return run_commands(seed, versions.LATEST, has_keys=seed % 2 == 1, steps=400, mark_share=0.7)


def run_permits(seed: int) -> Counter[Any]:
    """Like `run_marks`, with combined limits and adjusted costs."""
    return run_commands(seed, versions.LATEST, has_keys=seed % 2 == 1, steps=400, permit_share=0.9)


def run_keyed(seed: int) -> Counter[Any]:
    """Like `run_marks`, with idempotency keys."""
    return run_commands(seed, versions.LATEST, has_keys=seed % 2 == 1, steps=400, keyed_share=0.7)


class _Run:
    def __init__(
        self,
        rng: Random,
        directory: DataDirectory,
        mark_share: float,
        permit_share: float,
        keyed_share: float,
        *,
        has_keys: bool,
    ) -> None:
        self.recent: deque[Request] = deque(maxlen=5)
        self._rng = rng
        self._mark_share = mark_share
        self._permit_share = permit_share
        self._keyed_share = keyed_share
        self._operations = OddOperations(rng)
        self._pending: dict[tuple[bytes, int], tuple[Client, Request]] = {}
        key_names = ("admin", *KEY_NAMES, KEY_NAMES[0]) if has_keys else ("",) * CLIENT_COUNT
        self._clients = [Client(bytes([n]), name) for n, name in enumerate(key_names)]
        # Runs differ in what they send most, because a state only grows deep if little tears it down.
        factors = rng.choice(((1,), (0.2, 1, 2), (0.2, 0.2, 0.2, 0.2, 3)))
        self._weights = [
            FREQUENCIES.get(kind, 1) * (1 if kind is Claim else rng.choice(factors)) for kind in OPERATIONS
        ]
        self._narrow_path = rng.choice(((), ("a",), ("a", "b")))
        self._busy_paths = rng.sample(PATHS, 3)
        self._pace = rng.choice((0.1, 1, 1))
        self._commit_share = rng.choice((0.2, 0.6))
        self.node = CheckedNode(directory, self._receive, strict=rng.random() < 0.1)

    @property
    def _version(self) -> int:
        return self.node.state.header.version

    def run(self, version: int, steps: int) -> None:
        rng, node = self._rng, self.node
        self._upgrade(version)
        for step in range(steps):
            if step % 100 == 10 or step == 3:
                self._give_rights()
            self._act(rng.choice(self._clients))
            if rng.random() < self._commit_share:
                node.now_ms += int(self._pace * rng.choice((0, 0, 1, 20, 100, 400)))
                node.commit()
            if self._version >= versions.ABSENCES and rng.random() < 0.06:
                self._disconnect()
            if rng.random() < 0.015:
                node.start_snapshot()
            if rng.random() < 0.025:
                self._disturb(may_upgrade=step > steps // 2)
        self._await_responses()
        node.restart()

    # --- clients -----------------------------------------------------------------------------------------------------

    def _act(self, client: Client) -> None:
        rng, state = self._rng, self.node.state
        if state.open_sessions.get(client.session) is None and rng.random() < 0.9:
            self._open_session(client)
        elif client.sent and rng.random() < 0.03:
            self._send_request(client, rng.choice(client.sent))
        elif self.recent and rng.random() < 0.06:
            self._send(client, rng.choice(self.recent).operation)
        elif client.sent and rng.random() < 0.06:
            self._send(client, rng.choice(client.sent).operation)
        elif self._permit_share and rng.random() < self._permit_share:
            self._send(client, draw_permit_operation(rng, state, client.session))
        elif self._keyed_share and rng.random() < self._keyed_share:
            self._send(client, draw_keyed_operation(rng, state, client.last_number))
        elif rng.random() < self._mark_share:
            self._send(client, draw_mark_operation(rng, state))
        else:
            (kind,) = rng.choices(OPERATIONS, self._weights)
            operation = self._operations.build(kind, state, client.session)
            operation = downgrade(operation, self._version)
            for _ in range(rng.choices((1, 2, 6), (94, 4, 2))[0]):
                self._send(client, operation)

    def _open_session(self, client: Client) -> None:
        self._send(client, OpenSession(self._rng.randbytes(limits.SESSION_KEY_BYTES), 30_000, "pid 7 on host-1"))
        self.node.commit()
        if self._rng.random() < 0.6:
            self._furnish(client)

    def _furnish(self, client: Client) -> None:
        """Create what other operations act on. Left to chance, the state would often be empty."""
        paths = [("own", str(client.session), name) for name in "xyz"]
        for path in paths:
            self._send(client, Claim("default", (Resource(path),), "h1", b"", 60_000, 0, detached=False))
        self.node.commit()
        self._send(client, PutRegister("default", paths[-1], self.node.state.header.last_token, 0, b"data"))
        self._send(client, self._rng.choice(FURNITURE))
        if self._version >= versions.BULK_RENEWALS:
            token = self.node.state.header.last_token
            self.node.now_ms += 1
            self._send(client, RenewMany(tuple(range(max(token - 3, 0), token + 1)), 60_000, client.session, 0))
        if client.session % 3 == 0:  # a write that depends on a lease which the same transaction releases
            token = self.node.state.header.last_token
            self._send(client, Transact((), (Release(token), PutRegister("default", (*paths[-1], "r"), token, 0, b""))))

    def _give_rights(self) -> None:
        """Let the restricted keys in, again and again, since other operations revoke their rights."""
        admin = self._clients[0]
        if admin.key_name:
            if self.node.state.open_sessions.get(admin.session) is None:
                self._open_session(admin)
            wide = self._rng.choice((Grant(Right.OPERATE, "", ()), Grant(Right.MANAGE, "", ())))
            narrow = Grant(self._rng.choice((Right.HOLD, Right.MANAGE)), "default", self._narrow_path)
            for name, grant in zip(KEY_NAMES, (wide, narrow), strict=True):
                self._send(admin, Allow(name, b"", (grant,)))

    def _send(self, client: Client, operation: Any) -> None:
        rng = self._rng
        client.last_number += 1
        acked_below = max(0, client.last_number - rng.choice((3, 10, 30)))
        request = Request(client.session, client.last_number, acked_below, operation, client.proof)
        if rng.random() < 0.02:
            name = rng.choice(("session", "number", "acked_below", "proof"))
            request = replace(request, **{name: rng.choice((0, 1, client.last_number + 1, INT_MAX - 1, INT_MAX))})
        client.sent.append(request)
        self._send_request(client, request)

    def _send_request(self, client: Client, request: Request) -> None:
        self.recent.append(request)
        connection, request = self._connection(client), decode(encode(request))
        if required_version(request.operation, restricted=connection.restricted) <= self._version:
            self._pending[client.identity, request.number] = client, request
            self.node.to_gateway(ClientMessage(connection, request))

    def _connection(self, client: Client) -> ClientConnection:
        if not client.key_name or self._version < versions.ACCESS_CONTROL:
            return ClientConnection(client.identity)
        rule, restricted = self.node.state.access.rules.get(client.key_name), client.key_name in KEY_NAMES
        return ClientConnection(client.identity, client.key_name, restricted, rule.quota.requests if rule else 0, "::1")

    def _receive(self, connection: ClientConnection, message: Any) -> None:
        client, request = self._pending.pop((connection.identity, getattr(message, "number", None)), (None, None))
        if client is None or not isinstance(message, Response):
            return
        match message.result, request.operation:
            case SessionOpened(session, _, attach), (OpenSession() | AttachSession()) as operation:
                client.session = session
                client.proof = derive_proof(getattr(operation, "new_key", b"") or operation.key)
                client.last_number %= REQUEST_NUMBERS_PER_ATTACH
                client.last_number += attach * REQUEST_NUMBERS_PER_ATTACH
            case Failed(code), _ if code in (SESSION_STOLEN, STALE_NUMBER) and self._rng.random() < 0.4:
                client.session = 0

    def _await_responses(self) -> None:
        for _ in range(1_000):
            if not self._pending:
                return
            self.node.now_ms += 50
            self.node.commit()
        raise AssertionError(f"requests without a response: {[request for _, request in self._pending.values()]}")

    # --- everything but requests -------------------------------------------------------------------------------------

    def _disturb(self, *, may_upgrade: bool) -> None:
        rng, node, version = self._rng, self.node, self._version
        earlier_term = Ballot(node.term.counter - 1, 1)
        match rng.choice(
            (
                "elect",
                "restart",
                "crowd",
                "crowd",
                "crowd",
                "idle",
                "wall clock",
                "straggler",
                "members",
                "deaths",
                "upgrade",
                "restore",
            )
        ):
            case "elect":
                node.elect()
            case "restart":
                has_host = version >= versions.HOST_REPORTS and rng.random() < 0.5
                node.restart(self._report(rng.choice((0, 1, 1_000, 40_000))) if has_host else None)
                self._pending.clear()
            case "crowd":
                self._crowd()
            case "idle":
                node.now_ms += rng.choice((1_000, 3_000, 10_000, 70_000, limits.TTL_MS_MAX))
            case "wall clock":
                node.wall_offset_ms += rng.choice((-3_600_000, -500, 500, 3_600_000))
            case "straggler":
                node.choose(
                    rng.choice((NoOp(), Lead(earlier_term), Batch(earlier_term, INT_MAX, tuple(node.queue)[:1])))
                )
            case "members" if version >= versions.MEMBERSHIP_CHANGES:
                voters = tuple(Voter(n, f"tcp://h{n}:7411") for n in range(1, rng.choice((1, 2, limits.NODES_MAX)) + 1))
                node.choose(Members(node.state.header.members.epoch + 1, voters, *rng.choice(((), ("admin", "::1")))))
            case "deaths" if version >= versions.HOST_REPORTS:
                node.to_gateway(self._report())
            case "upgrade" if may_upgrade:
                self._upgrade(rng.randint(version, versions.LATEST))
            case "restore" if may_upgrade:
                self._fill_queues()
                closed_ms = rng.choice((0, 1_000, 3_000))
                node.replace_state(build_initial_state(node.state, 78, node.now_ms + node.wall_offset_ms, closed_ms))
                self._pending.clear()
                self._fill_queues()
                node.start_snapshot()

    def _disconnect(self) -> None:
        sessions = tuple(client.session for client in self._rng.sample(self._clients, 2))
        self.node.commit()
        self.node.queue.append(encode(Command(INT_MAX, 0, 0, 0, ReportDisconnects(sessions))))
        self.node.commit()
        self.node.now_ms += self._rng.choice((0, limits.ABSENCE_GRACE_MS))
        self.node.commit()

    def _fill_queues(self) -> Client:
        """Let two clients make many claims on a few paths, in a few modes. Return one of them."""
        rng, clients = self._rng, self._rng.sample(self._clients, 2)
        for client in clients:
            if self.node.state.open_sessions.get(client.session) is None:
                self._open_session(client)
        kinds = [*rng.sample(RESOURCE_KINDS, 2), (Mode.READ, 0, 0)]
        for _ in range(10):
            resource = Resource(rng.choice(self._busy_paths), *map(int, rng.choice(kinds)))
            ttl_ms, chain = rng.choice((0, 500, 60_000)), rng.choice((0, 1, 2))
            self._send(rng.choice(clients), Claim("default", (resource,), "h2", b"", ttl_ms, FOREVER, False, 0, chain))
            if self._version >= versions.POOL_WAITS and rng.random() < 0.3:
                terms = "h2", b"", ttl_ms, FOREVER, False, 0, chain
                self._send(
                    rng.choice(clients), ClaimAny("default", rng.choice(POOLS), *terms, count=rng.choice((1, 2)))
                )
        self.node.commit()
        return clients[0]

    def _crowd(self) -> None:
        """Fill the queues, and often end many claims at once, so that the next commands meet unfinished work."""
        rng, victim = self._rng, self._fill_queues()
        self.node.now_ms += rng.choice((0, 0, 1_000))
        if rng.random() < 0.6:
            revoke = Revoke(victim.key_name or "ann", b"", ())
            ending = rng.choice((EndSession(victim.session), revoke, DropNamespace("default", force=True)))
            self._send(self._clients[0], ending)
        for _ in range(8):
            self._act(rng.choice(self._clients))
        if rng.random() < 0.5:
            self._give_rights()

    def _upgrade(self, version: int) -> None:
        if version > versions.FIRST:
            voters = (Voter(1, "", 5),) if version >= versions.INCARNATIONS else ()
            self.node.queue.append(encode(Command(0, 0, 0, 0, Upgrade(version, 77, voters))))
            self.node.commit()

    def _report(self, downtime_ms: int = 0) -> HostReport:
        dead = self._rng.choices(self._clients, k=self._rng.choice((0, 1, 3)))
        attached = ((client, client.last_number // REQUEST_NUMBERS_PER_ATTACH) for client in dead)
        return HostReport(tuple(DeadClient(c.session, attach, c.proof) for c, attach in attached), downtime_ms)
