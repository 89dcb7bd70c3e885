"""Generates seeded random histories that cover every operation of the state machine."""

from random import Random
from typing import Any

from lessor.core.ballot import Ballot
from lessor.core.errors import BadRequest
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    ANY_VERSION,
    FOREVER,
    KEEP,
    REQUEST_NUMBERS_PER_ATTACH,
    Adopt,
    AlterNamespace,
    Amend,
    AttachSession,
    Break,
    Cancel,
    Claim,
    CloseSession,
    Command,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    Describe,
    DescribeNamespace,
    DropNamespace,
    EndSession,
    EraseRegister,
    GetRegister,
    HeldBy,
    KeepAlive,
    ListBreakable,
    ListClaims,
    ListRecords,
    ListTombstones,
    NamespaceConfig,
    OpenSession,
    Operation,
    PathIsFree,
    Pin,
    Ping,
    PurgeRegisters,
    PutRegister,
    ReadEvents,
    ReadRegisters,
    RegisterHasVersion,
    Release,
    Renew,
    RenewMany,
    ResizeSemaphore,
    TokenHeld,
    Transact,
    Unblock,
    Unpin,
    UpdateSemaphore,
    Upgrade,
    Validate,
    Withdraw,
    derive_proof,
)
from lessor.core.wire.entries import Batch, Entry, Lead, NoOp
from lessor.core.wire.resources import ALL_FREE, Mode, Resource
from lessor.core.wire.results import RECORD_KINDS
from lessor.core.wire.validation import check_operation

from ..inspections import random_inspection

KEYS = [bytes([letter]) * 16 for letter in b"abcd"]
PATHS = ((), ("x",), ("x",), ("y",), ("y",), ("x", "1"), ("x", "1"), ("x", "2"), ("y", "1"), ("x", "1", "a"))
TTLS_MS = (0, 0, 0, 100, 250, 1000, 4000, 20_000)
WAITS_MS = (0, FOREVER, FOREVER, FOREVER, 200, 1000)
TIMEOUTS_MS = (500, 1500, 6000, 60_000, 60_000)
NAMESPACES = ("n", "n", "n", "o")


class HistoryGenerator:
    """Generates one history, and applies it along the way so that operations often target existing records."""

    def __init__(self, seed: int, version: int = versions.FIRST, *, unblocks: bool = False) -> None:
        """`version` is the state version that the history upgrades to, either at the start or partway through.

        With `unblocks`, an operator sometimes ends a block early, which voids what the block guarantees.
        """
        self.unblocks = unblocks
        self.rng = Random(seed)
        self.version = version
        self.upgrade_at = Random(seed).choice((2, 2, 2, 15)) if version > versions.FIRST else 0
        self.state = StateMachine()
        self.term, self.elapsed_ms, self.number = Ballot(0, 1), 0, 0
        self.sent: list[Command] = []
        self.entries: list[Entry] = []

    def generate(self, length: int) -> list[Entry]:
        """Generate the history and return its entries."""
        self.append(self.lead())
        self.append(self.batch([OpenSession(key, self.rng.choice(TIMEOUTS_MS), "", "n") for key in KEYS[:3]]))
        for _ in range(self.rng.randrange(length // 3, length)):
            self.append(self.entry())
        return self.entries

    def append(self, entry: Entry) -> None:
        if len(self.entries) == self.upgrade_at > 0:
            self.upgrade_at = 0
            self.append(Batch(self.term, self.elapsed_ms, (encode(Command(0, 0, 0, 0, Upgrade(self.version, 77))),)))
        self.state.apply(self.state.applied_upto + 1, entry)
        self.entries.append(entry)

    def entry(self) -> Entry:
        roll = self.rng.random()
        if roll < 0.05:
            return self.lead()
        if roll < 0.07:
            return self.rng.choice((NoOp(), Lead(Ballot(self.term.counter - 1, 9))))
        if roll < 0.09:
            return Batch(Ballot(self.term.counter, 9), self.elapsed_ms + 5000, self.commands([CloseSession()]))
        self.elapsed_ms += self.delay_ms()
        return self.batch([self.operation() for _ in range(self.rng.choice((0, 1, 1, 2, 3, 6)))])

    def lead(self) -> Lead:
        self.term, self.elapsed_ms = Ballot(self.term.counter + 1, self.rng.randrange(1, 4)), 0
        return Lead(self.term)

    def delay_ms(self) -> int:
        due = [claim.ends_at_ms - self.state.clock_ms for claim in self.state.claims.records()]
        due += [session.expires_at_ms - self.state.clock_ms for session in self.state.open_sessions.records()]
        due += [tombstone.closed_until_ms - self.state.clock_ms for tombstone in self.state.tombstones.records()]
        near = [ms for ms in due if 0 < ms < 5000] or [0]
        return self.rng.choice((0, 0, 0, 0, 1, 70, 300, min(near), min(near), self.rng.choice(near), 2000))

    def batch(self, operations: list[Operation]) -> Batch:
        wall_ms = 1_700_000_000_000 + self.elapsed_ms if self.state.header.version > versions.FIRST else 0
        return Batch(self.term, self.elapsed_ms, self.commands(operations), wall_ms)

    def commands(self, operations: list[Operation]) -> tuple[bytes, ...]:
        return tuple(encode(self.command(operation)) for operation in operations)

    def command(self, operation: Operation) -> Command:
        if self.sent and self.rng.random() < 0.06:
            return self.rng.choice(self.sent)  # a retry
        self.number += 1
        live = self.state.open_sessions.records()
        session = self.rng.choice(live).session if live and self.rng.random() < 0.97 else self.rng.randrange(9)
        if isinstance(operation, RenewMany) and self.state.open_sessions.get(operation.session) is not None:
            session = self.rng.choice((operation.session, operation.session, session))
        existing = self.state.open_sessions.get(session)
        attach = existing.record.attach if existing is not None and self.rng.random() < 0.97 else self.rng.randrange(3)
        proof = derive_proof(existing.record.key) if existing is not None and self.rng.random() < 0.97 else 1
        number = attach * REQUEST_NUMBERS_PER_ATTACH + self.number
        acked_below = max(number - self.rng.choice((2, 5, 10, 50)), 0) if self.rng.random() < 0.5 else 0
        strict = self.rng.random() < 0.02
        command = Command(self.number, session, number, acked_below, operation, strict, proof)
        self.sent.append(command)
        return command

    # --- operations --------------------------------------------------------------------------------------------------

    def operation(self) -> Operation:
        while True:
            operation = self.any_operation()
            try:
                if not isinstance(operation, KeepAlive):
                    check_operation(operation)
            except BadRequest:
                continue
            return operation

    def any_operation(self) -> Operation:
        roll = self.rng.random()
        if roll < 0.01 and self.state.header.version >= versions.WITHDRAWALS:  # of past requests, and of future ones
            return Withdraw(tuple(self.number + self.rng.randrange(-6, 4) for _ in range(4)))
        if roll < 0.05 and self.unblocks and self.state.header.version >= versions.UNBLOCKING and self.state.tombstones:
            tombstone = self.rng.choice(self.state.tombstones.records())
            return Unblock(tombstone.claim, "it is gone") if roll < 0.04 else ListTombstones(tombstone.namespace, (), 0)
        if roll < 0.36:
            return self.claim()
        if roll < 0.7:
            return self.claim_operation()
        if roll < 0.78:
            return self.session_operation()
        if roll < 0.94:
            return self.path_operation()
        if roll < 0.955:
            return self.query()
        return self.namespace_operation()

    def claim(self) -> Claim:
        pick, roll = self.rng.choice, self.rng.random()
        if roll < 0.06:
            resources: tuple[Resource, ...] = (Resource(pick(PATHS), Mode.OBSERVE),)
        else:
            resources = tuple(self.resource() for _ in range(pick((1, 1, 1, 2, 3))))
        ttl_ms = pick(TTLS_MS)
        detached = bool(ttl_ms) and self.rng.random() < 0.2
        hold_ms = pick((0, 0, 0, 0, 300, 3000))
        chain = pick((0, 0, 1, 1, 1, 2))
        holder, data = pick(("ann", "ben")), pick((b"", b"d"))
        return Claim(pick(NAMESPACES), resources, holder, data, ttl_ms, pick(WAITS_MS), detached, hold_ms, chain)

    def resource(self) -> Resource:
        mode = self.rng.choice((Mode.WRITE, Mode.WRITE, Mode.READ, Mode.READ, Mode.COUNT))
        if mode != Mode.COUNT:
            return Resource(self.rng.choice(PATHS), mode)
        counts = (1, 1, 2, 3, 5, ALL_FREE) if self.state.header.version > versions.FIRST else (1, 1, 2, 3, 5)
        count, limit = self.rng.choice(counts), self.rng.choice((0, 0, 3, 3, 3, 4))
        created = [record.path for record in self.state.semaphores.table.records()]
        if created and self.rng.random() < 0.5:
            return Resource(self.rng.choice(created), mode, count)
        return Resource(self.rng.choice(PATHS), mode, count, limit)

    def token(self) -> int:
        held = [claim.token for claim in self.state.claims.records() if claim.token]
        return self.rng.choice(held) if held and self.rng.random() < 0.95 else self.rng.randrange(12)

    def claim_number(self) -> int:
        numbers = list(self.state.claims.by_number)
        return self.rng.choice(numbers) if numbers and self.rng.random() < 0.95 else self.rng.randrange(12)

    def claim_operation(self) -> Operation:
        pick, roll = self.rng.choice, self.rng.random()
        if roll < 0.36:
            return Release(token := self.token(), *self.holder(token))
        if roll < 0.5:
            return Renew(token := self.token(), pick((0, 100, 250, 4000)), *self.holder(token))
        if roll < 0.58 and self.state.header.version >= versions.BULK_RENEWALS:
            return self.renew_many()
        if roll < 0.66:
            return Cancel(self.claim_number())
        if roll < 0.86:
            count, to_read = pick((KEEP, KEEP, 1, 2)), self.rng.random() < 0.5
            wait_ms = pick((KEEP, KEEP, KEEP, 0, 300, FOREVER))
            return Amend(self.claim_number(), count, to_read, wait_ms, self.rng.random() < 0.3, b"new")
        if roll < 0.93:
            return Break(self.token(), "it stood in the way")
        return Adopt(self.token())

    def holder(self, token: int) -> tuple[int, int]:
        """Return the session and attach number that a request gives: those of the holder, of another, or none."""
        claim = self.state.claims.find_grant(token)
        if claim is None or self.state.header.version < versions.HOLDER_IDENTITY:
            return 0, 0
        existing = self.state.open_sessions.get(claim.session)
        own = (claim.session, existing.record.attach) if existing else (claim.last_session, claim.last_attach)
        return self.rng.choice(((0, 0), own, own, own, (own[0], own[1] ^ 1), (self.rng.randrange(1, 5), 0)))

    def renew_many(self) -> RenewMany:
        held = [claim for claim in self.state.claims.records() if claim.token]
        timed = [claim for claim in held if claim.ttl_ms]
        if not timed:
            return RenewMany((self.token(),), 1000, 1, 0)
        first = self.rng.choice(timed)
        others = [claim.token for claim in held if self.rng.random() < 0.8]  # may repeat the first
        return RenewMany((first.token, *others), first.ttl_ms, *self.holder(first.token))

    def session_operation(self) -> Operation:
        pick, roll = self.rng.choice, self.rng.random()
        if roll < 0.3 or not len(self.state.open_sessions):
            return OpenSession(pick(KEYS), pick(TIMEOUTS_MS), "", pick(NAMESPACES))
        if roll < 0.6:
            record = max(self.state.open_sessions.records(), key=lambda one: one.attach + self.rng.random())
            attach = max(1, record.attach + pick((-1, -1, 0, 1, 1, 1)))
            key = record.key if self.rng.random() < 0.9 else pick(KEYS)
            new_key = pick((b"", b"", *KEYS, self.rng.randbytes(16)))
            return AttachSession(record.session, key, attach, pick(TIMEOUTS_MS), "again", new_key)
        if roll < 0.7:
            return Ping(tuple(self.claim_number() for _ in range(pick((0, 1, 3)))))
        if roll < 0.85:
            pings = [
                (
                    record.session,
                    record.attach * REQUEST_NUMBERS_PER_ATTACH + 1,
                    0,
                    derive_proof(record.key) ^ (self.rng.random() < 0.1),
                )
                for record in self.state.open_sessions.records()
            ]
            return KeepAlive(tuple(part for ping in (*pings, (99, 1, 0, 0)) for part in ping))
        return CloseSession() if roll < 0.95 else EndSession(self.rng.randrange(9))

    def path_operation(self) -> Operation:
        pick = self.rng.choice
        location: tuple[str, tuple[str, ...]] = (pick(NAMESPACES), pick(PATHS))
        roll = self.rng.random()
        if roll < 0.12:
            return CreateSemaphore(*location, pick((1, 3, 4)), b"s")
        if roll < 0.23:
            created = self.state.semaphores.table.records()
            if created and self.rng.random() < 0.9:
                location = (created[-1].namespace, created[-1].path)
            roll = self.rng.random()
            if roll < 0.3:
                return UpdateSemaphore(*location, pick((b"s", b"t")))
            if roll < 0.6:
                return ResizeSemaphore(*location, pick((1, 2, 3, 4, 5)))
            return DeleteSemaphore(*location, force=self.rng.random() < 0.5)
        stored = list(self.state.registers.table.records())
        if stored and self.can_purge() and self.rng.random() < 0.3:
            return self.purge(stored[0].namespace, stored[0].path)
        if roll < 0.4:
            return Pin(*location, pick(("e", "f")))
        if roll < 0.6:
            return Unpin(*location, pick(("e", "f")))
        if roll < 0.8:
            return self.register_operation()
        return self.transaction()

    def register_operation(self) -> Operation:
        """Return a register operation, usually on a write-locked path and with its holder's token."""
        writing = [
            record for record in self.state.claims.records() if record.token and record.resources[0].mode == Mode.WRITE
        ]
        version = self.rng.choice((0, 1, 2, ANY_VERSION, ANY_VERSION))
        writing = writing[:1] if self.rng.random() < 0.5 else writing  # the longest-held path gets most writes
        claim = self.rng.choice(writing) if writing else None
        location = (claim.namespace, claim.resources[0].path) if claim else ("n", ("x",))
        token = claim.token if claim and self.rng.random() < 0.9 else self.token()
        written = [
            record for record in self.state.registers.table.records() if (record.namespace, record.path) == location
        ]
        if self.can_purge() and self.rng.random() < 0.1:
            return self.purge(*location)
        if self.rng.random() < (0.8 if written else 0.2):
            return EraseRegister(*location, token, version)
        return PutRegister(*location, token, version, b"r")

    def can_purge(self) -> bool:
        return self.state.header.version >= versions.SPACE_RECLAMATION

    def purge(self, namespace: str, path: tuple[str, ...]) -> Operation:
        if self.rng.random() < 0.5:
            return PurgeRegisters(namespace, path[:-1], below=True)
        return PurgeRegisters(namespace, path, below=False, version=self.rng.choice((1, 2, ANY_VERSION)))

    def held_location(self) -> tuple[str, tuple[str, ...]]:
        claims = [claim for claim in self.state.claims.records() if claim.token]
        if not claims:
            return "n", ("x",)
        claim = self.rng.choice(claims)
        return claim.namespace, claim.resources[0].path

    def transaction(self) -> Transact:
        pick = self.rng.choice
        checks: list[Any] = []
        steps: list[Any] = []
        location = self.held_location()
        for _ in range(pick((0, 0, 1, 2))):
            version = RegisterHasVersion(*location, pick((0, 1)))
            checks.append(pick((HeldBy(*location, "ann"), TokenHeld(self.token()), PathIsFree(*location), version)))
        for _ in range(pick((1, 1, 2, 3, 4))):
            generate = self.rng.choice((self.path_operation, self.register_operation, self.claim_operation))
            step = generate()
            if isinstance(step, PutRegister | EraseRegister | Release | Renew | Pin | Unpin | UpdateSemaphore):
                steps.append(step)
        return Transact(tuple(checks), tuple(steps))

    def namespace_operation(self) -> Operation:
        pick, roll = self.rng.choice, self.rng.random()
        config = NamespaceConfig(
            default_ttl_ms=pick((KEEP, KEEP, 1000)),
            ttl_max_ms=pick((0, KEEP, 10_000, 500)),
            session_grace_ms=pick((0, 1000)),
            lock_delay_ms=pick((0, 500, 500, 3000)),
            claims_max=pick((0, 0, 0, 20, 2)),
        )
        if roll < 0.4:
            return CreateNamespace(pick(NAMESPACES), config)
        if roll < 0.8:
            created = [record.name for record in self.state.namespaces.table.records()]
            return AlterNamespace(pick(created or NAMESPACES), config)
        return DropNamespace(pick(NAMESPACES), force=self.rng.random() < 0.6)

    def query(self) -> Operation:
        pick, location = self.rng.choice, (self.rng.choice(NAMESPACES), self.rng.choice(PATHS))
        query = pick(
            (
                Describe(*location),
                Describe(*location),
                ListClaims(pick(("", "n", "o")), pick((0, 3)), pick((2, 100))),
                Validate(self.token()),
                GetRegister(*location),
                DescribeNamespace(location[0]),
                ListRecords(pick(RECORD_KINDS), pick(("", "n", "o")), pick((0, 3)), pick((2, 100))),
                ReadEvents("n", location[1], self.rng.random() < 0.5, 0, 100),
                *[random_inspection(self.rng, *location, list(self.state.claims.by_number)) for _ in range(4)],
            )
        )
        if isinstance(query, GetRegister) and len(self.entries) % 2:
            return ReadRegisters(query.namespace, query.path[:1], with_data=True, after=0)
        if isinstance(query, DescribeNamespace) and len(self.entries) % 2:
            return ListBreakable(tuple(range(min(len(self.entries), 40))))
        return query
