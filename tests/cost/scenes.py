"""The large shapes that a state can take, and the commands that `work_table` runs against each."""

from dataclasses import replace

from lessor.core import limits
from lessor.core.wire import commands as c
from lessor.core.wire import inspection, versions
from lessor.core.wire.access import Allow, Grant, ListKeys, Revoke, Right
from lessor.core.wire.resources import COUNT, OBSERVE, READ, Resource
from lessor.core.wire.verifiers import derive_verifier

from ..support.backlogs import drain
from ..support.idempotency import keyed
from ..support.leases import NAMESPACE as NS
from ..support.leases import StateDriver
from ..support.marks import DAY_MS, mark, once, permit, permits

LOCK, SHARED, UNITS, RATE = ("gpu", "0000"), ("shared",), ("units",), ("api",)
WINDOW_MS, COST, TTL_MS = 600_000, 10, 1_200_000
PERMITS = limits.BATCH_COMMANDS_MAX
RIGHTS = (Grant(Right.HOLD, NS, ()),)
SECRET = bytes(16)
SCOPE = inspection.Scope(NS, (), 60_000)

ALONE, AWAITED, MUCH_AWAITED = 1_000, 2_000, 3_000
"""The first IDs of tasks that detect deadlocks, and hold a lock for which no, one or many other tasks wait."""


def lock(*resources, wait_ms=c.FOREVER, task=0):
    resources = tuple(Resource(item) if type(item) is tuple else item for item in resources)
    return c.Claim(NS, resources, "h", b"", TTL_MS, wait_ms, False, chain=task)


def pool(size=8, *others, wait_ms=c.FOREVER, task=0):
    names = [*[("gpu", f"{number:04}") for number in range(size)], *others]
    return c.ClaimAny(NS, tuple(map(Resource, names)), "h", b"", TTL_MS, wait_ms, False, chain=task)


def rate(cost=COST, wait_ms=c.FOREVER):
    return permit(*RATE, limit=PERMITS * COST, cost=cost, per_ms=WINDOW_MS, wait_ms=wait_ms)


def two_rates(user, wait_ms=c.FOREVER):
    return permits(rate(), permit("user", user, limit=1, per_ms=WINDOW_MS), wait_ms=wait_ms)


def job(number):
    return "job", str(number)


def waiting_task(make):
    return lambda n: [lock(job(n), task=100 + n), make(n, task=100 + n)]


SHAPES = {
    "locks": lambda n: [lock(LOCK)],
    "read locks": lambda n: [lock(Resource(LOCK, READ))],
    "locks behind many readers": lambda n: [lock(LOCK)] if n else [lock(Resource(LOCK, READ))] * 300,
    "locks on two names": lambda n: [lock(LOCK, job(n))],
    "locks below": lambda n: [lock((*LOCK, str(n)))],
    "semaphore": lambda n: [lock(Resource(UNITS, COUNT, 1))],
    "once": lambda n: [once(*LOCK, wait_ms=c.FOREVER)],
    "pool": lambda n: [pool()],
    "many pools": lambda n: [pool(2, (*SHARED, str(n)))],
    "large pool": lambda n: [lock(("gpu", f"{8 + n // 2:04}"))] * (n % 2),
    "tasks at a lock": waiting_task(lambda n, task: lock(LOCK, task=task)),
    "tasks at pools": waiting_task(lambda n, task: pool(8 - n % 2, task=task)),
    "permits": lambda n: [rate()],
    "permits with timeouts": lambda n: [rate(wait_ms=WINDOW_MS + 60_000)],
    "combined permits": lambda n: [two_rates(str(n))],
    "permits that cannot fit": lambda n: [rate(wait_ms=60_000)],
    "large permits that cannot fit": lambda n: [rate(2 * COST + n % 50, wait_ms=60_000 + n)],
    "unlike permits that cannot fit": lambda n: [rate(50 * COST, 200_000) if n % 2 else rate(5 * COST, 60_000)],
    "permits that cannot fit elsewhere": lambda n: [two_rates("exhausted", wait_ms=60_000)],
    "observers": lambda n: [lock(Resource(LOCK, OBSERVE))],
    "observers above": lambda n: [lock(Resource(LOCK[:1], OBSERVE))],
    "readers that hold": lambda n: [lock(Resource(SHARED, READ))],
    "marks": lambda n: [mark("done", str(n))],
    "full window": lambda n: [permit(*RATE, limit=10**6, per_ms=WINDOW_MS)],
}
"""What to request for each item of a shape."""

SHAPES |= {f"absent {name}": SHAPES[name] for name in ("locks", "pool", "permits", "permits that cannot fit")}
"""In these, every other waiter belongs to a session that has gone."""


class Scene(StateDriver):
    """The session `holder` holds every busy name and all permits. The shape belongs to `crowd` and `other`."""

    def __init__(self, shape, size, entry_size):
        super().__init__(version=versions.LATEST)
        self.holder, self.crowd, self.other, self.idle = (self.session(TTL_MS) for _ in range(4))
        self.pool_size = 8 + size // 2 if shape == "large pool" else 8
        self.entry_size = entry_size
        self._furnish()
        self.first_claim = self.state.header.last_claim + 1
        for n in range(size):
            for operation in SHAPES[shape](n):
                status = self.run(operation, self.crowd if n % 2 else self.other)
                assert status.claim, status
        if shape == "large pool":
            status = self.run(pool(self.pool_size), self.crowd)
        self.last_claim, self.last_request = status.claim, self.last_number
        self.last_token = self.state.header.last_token
        if shape.startswith("absent"):
            self.execute(0, c.ReportDisconnects((self.other,)))
        self.advance(limits.ABSENCE_GRACE_MS)
        drain(self)

    def run(self, operation, session=0):
        return self.execute(session or self.holder, operation, acked_below=self.last_number)

    def _furnish(self):
        self.run(c.CreateNamespace(NS, c.NamespaceConfig(lock_delay_ms=10_000)))
        self.run(c.CreateSemaphore(NS, UNITS, 1, b""))
        self.run(Allow("team", bytes(32), RIGHTS))
        self.run(c.BindSession(derive_verifier(SECRET)))
        self.lease = self.run(replace(once(*LOCK, ttl_ms=TTL_MS), chain=9))
        self.unit = self.run(lock(Resource(UNITS, COUNT, 1)))
        self.reader = self.run(lock(Resource(SHARED, READ)))
        self.broken = self.run(lock(("broken",)))
        self.run(c.Break(self.broken.token, "why"))
        self.run(c.PutRegister(NS, LOCK, self.lease.token, 0, b""))
        self.run(c.Pin(NS, UNITS, "operator"))
        for name in pool().resources[1:]:
            self.run(lock(name, task=8))
        for first, waiters in ((ALONE, 0), (AWAITED, 1), (MUCH_AWAITED, 120)):
            for task in range(first, first + self.entry_size):
                self.run(lock(Resource(("own", str(first)), READ), task=task))
            for _ in range(waiters):
                self.run(lock(("own", str(first)), task=self.last_number), self.idle)
        self.run(permit("user", "exhausted", limit=1, per_ms=WINDOW_MS))
        self.permit = min(self.run(rate()).token for _ in range(PERMITS - 10))
        self.run(replace(rate(10 * COST), mark_ms=100_000))  # it ends between the timeouts of unlike waiters

    def token(self, first, index):
        """Return a lease's token, and then those of its successors."""
        return self.last_token + index if index else first.token

    def get_session(self, session):
        return self.state.open_sessions[session]

    def list_commands(self, row):
        session = getattr(self, SENDERS.get(row, "holder"))
        return [self.command(session, ROWS[row](self, index)) for index in range(self.entry_size)]


ROWS = {
    "free lock": lambda s, i: lock(("free", str(i))),
    "wait for the lock": lambda s, i: lock(LOCK),
    "wait with a key": lambda s, i: keyed(str(i), LOCK, wait_ms=60_000, namespace=NS),
    "try the lock": lambda s, i: lock(LOCK, wait_ms=0),
    "wait for two names": lambda s, i: lock(LOCK, UNITS),
    "wait for the parent": lambda s, i: lock(LOCK[:1]),
    "wait for a unit": lambda s, i: lock(Resource(UNITS, COUNT, 1)),
    "wait to write": lambda s, i: lock(SHARED),
    "try to read": lambda s, i: lock(Resource((*SHARED, "x"), READ), Resource(LOCK, READ), wait_ms=0),
    "observe": lambda s, i: lock(Resource(LOCK, OBSERVE)),
    "once": lambda s, i: once(*LOCK, wait_ms=c.FOREVER),
    "mark": lambda s, i: mark("done", f"new {i}"),
    "wait for the pool": lambda s, i: pool(s.pool_size),
    "try the pool": lambda s, i: pool(s.pool_size, wait_ms=0),
    "task waits for the lock": lambda s, i: lock(LOCK, task=ALONE + i),
    "task waits for the pool": lambda s, i: pool(s.pool_size, task=ALONE + i),
    "awaited task waits for the lock": lambda s, i: lock(LOCK, task=AWAITED + i),
    "awaited task waits for the pool": lambda s, i: pool(s.pool_size, task=AWAITED + i),
    "much awaited task waits for the lock": lambda s, i: lock(LOCK, task=MUCH_AWAITED + i),
    "much awaited task waits for the pool": lambda s, i: pool(s.pool_size, task=MUCH_AWAITED + i),
    "holder of the pool waits for it": lambda s, i: pool(s.pool_size, task=8),
    "holder of the lock waits for it": lambda s, i: lock(LOCK, task=9),
    "wait for a permit": lambda s, i: rate(),
    "wait briefly for a permit": lambda s, i: rate(wait_ms=1_000),
    "try a permit": lambda s, i: rate(wait_ms=0),
    "wait for two permits": lambda s, i: two_rates("new"),
    "try two permits": lambda s, i: two_rates("new", wait_ms=0),
    "lower a cost": lambda s, i: c.AdjustPermit(NS, RATE, s.permit + i, 1),
    "raise a cost": lambda s, i: c.AdjustPermit(NS, RATE, s.permit + i, 2 * COST),
    "return a permit": lambda s, i: c.AdjustPermit(NS, RATE, s.permit + i, 0),
    "release the lock": lambda s, i: c.Release(s.token(s.lease, i)),
    "release a unit": lambda s, i: c.Release(s.token(s.unit, i)),
    "release a read lock": lambda s, i: c.Release(s.reader.token),
    "complete": lambda s, i: c.Complete(s.lease.token, 0, 0, "", b"", b"result"),
    "complete late": lambda s, i: c.CompleteLate(NS, ("done", f"new {i}"), "h", DAY_MS, b"", b"result"),
    "cancel the first": lambda s, i: c.Cancel(s.first_claim + 1 + 2 * i),
    "cancel the last": lambda s, i: c.Cancel(max(1, s.last_claim - 2 * i)),
    "withdraw": lambda s, i: c.Withdraw((s.last_request,)),
    "amend a timeout": lambda s, i: c.Amend(s.last_claim, wait_ms=DAY_MS),
    "acknowledge": lambda s, i: c.Acknowledge((s.last_claim,)),
    "ping a waiter": lambda s, i: c.Ping((s.last_claim,)),
    "ping a lease": lambda s, i: c.Ping((s.lease.claim,)),
    "keep alive": lambda s, i: c.KeepAlive((s.crowd, 1, 0, s.get_session(s.crowd).proof)),
    "return from an absence": lambda s, i: c.Ping(()),
    "renew": lambda s, i: c.Renew(s.lease.token, 0),
    "renew many": lambda s, i: c.RenewMany((s.lease.token, s.unit.token), TTL_MS, s.holder, 0),
    "adopt": lambda s, i: c.Adopt(s.lease.token),
    "break": lambda s, i: c.Break(s.lease.token, "why"),
    "unblock": lambda s, i: c.Unblock(s.broken.claim, "why"),
    "clear permits": lambda s, i: c.ClearMarks(NS, RATE, False, "why"),
    "clear marks": lambda s, i: c.ClearMarks(NS, ("done",), True, "why"),
    "open a session": lambda s, i: c.OpenSession(b"%16d" % i, TTL_MS, ""),
    "attach": lambda s, i: c.AttachSession(s.crowd, s.get_session(s.crowd).record.key, 1, TTL_MS, ""),
    "close the holder": lambda s, i: c.CloseSession(),
    "end the crowd": lambda s, i: c.EndSession(s.crowd),
    "report a death": lambda s, i: c.ReportHost(0, (s.holder, 0, s.get_session(s.holder).proof)),
    "bind a session": lambda s, i: c.BindSession(1 + i),
    "report a dead sibling": lambda s, i: c.ReportDeaths((SECRET,)),
    "report a disconnect": lambda s, i: c.ReportDisconnects((s.crowd,)),
    "upgrade": lambda s, i: c.Upgrade(versions.LATEST, 77),
    "create a semaphore": lambda s, i: c.CreateSemaphore(NS, LOCK, 1, b""),
    "update the semaphore": lambda s, i: c.UpdateSemaphore(NS, UNITS, b"%d" % i),
    "resize the semaphore": lambda s, i: c.ResizeSemaphore(NS, UNITS, 2 + i),
    "delete the semaphore": lambda s, i: c.DeleteSemaphore(NS, UNITS, force=True),
    "pin": lambda s, i: c.Pin(NS, LOCK, "operator"),
    "unpin": lambda s, i: c.Unpin(NS, UNITS, "operator"),
    "create a namespace": lambda s, i: c.CreateNamespace(f"n{i}", c.NamespaceConfig()),
    "alter the namespace": lambda s, i: c.AlterNamespace(NS, c.NamespaceConfig(lock_delay_ms=i)),
    "drop the namespace": lambda s, i: c.DropNamespace(NS, force=True),
    "put a register": lambda s, i: c.PutRegister(NS, LOCK, s.lease.token, c.ANY_VERSION, b"data"),
    "erase a register": lambda s, i: c.EraseRegister(NS, LOCK, s.lease.token, c.ANY_VERSION),
    "purge registers": lambda s, i: c.PurgeRegisters(NS, (), below=True),
    "transact": lambda s, i: c.Transact((c.HeldBy(NS, LOCK, "nobody"),), (c.Renew(s.lease.token, 0),)),
    "allow": lambda s, i: Allow("team", b"", RIGHTS),
    "revoke": lambda s, i: Revoke("team", b"", RIGHTS),
    "validate": lambda s, i: c.Validate(s.lease.token),
    "get a register": lambda s, i: c.GetRegister(NS, LOCK),
    "describe the namespace": lambda s, i: c.DescribeNamespace(NS),
    "describe": lambda s, i: c.Describe(NS, LOCK),
    "list overlapping claims": lambda s, i: c.ListOverlapping(NS, LOCK, 0, 100),
    "read claims": lambda s, i: c.ReadClaims(NS, LOCK, (s.last_claim,)),
    "list breakable leases": lambda s, i: c.ListBreakable((s.lease.token,)),
    "list claims": lambda s, i: c.ListClaims(NS, 0, 100),
    "list records": lambda s, i: c.ListRecords("semaphores", NS, 0, 100),
    "list tombstones": lambda s, i: c.ListTombstones(NS, (), 0),
    "list marks": lambda s, i: c.ListMarks(NS, RATE, False, 0, 100),
    "list keys": lambda s, i: ListKeys(0, 10),
    "list blockers": lambda s, i: inspection.ListBlockers(s.last_claim),
    "read a result": lambda s, i: c.ReadResult(NS, ("done", "1"), b"", 100),
    "read registers": lambda s, i: c.ReadRegisters(NS, (), True, 0),
    "read events": lambda s, i: c.ReadEvents(NS, (), True, 0, 100),
    "read the timeline": lambda s, i: inspection.ReadTimeline(SCOPE, 10),
    "read the activity": lambda s, i: inspection.ReadActivity(SCOPE, 10),
    "search": lambda s, i: inspection.Search("claims", "name"),
}
"""Each builds the command at an index of an entry."""

SENDERS = dict.fromkeys(
    ("cancel the first", "cancel the last", "withdraw", "amend a timeout", "ping a waiter"), "crowd"
)
SENDERS |= {"adopt": "idle", "return from an absence": "other"}
"""The sessions of the rows that `holder` does not send."""
