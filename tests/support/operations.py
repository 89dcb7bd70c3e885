"""One valid example of each operation."""

from dataclasses import replace

from lessor.core import limits
from lessor.core.wire.access import Allow, Grant, ListKeys, Revoke, Right
from lessor.core.wire.commands import (
    ANY_VERSION,
    KEEP,
    Acknowledge,
    AdjustPermit,
    Adopt,
    AlterNamespace,
    Amend,
    AttachSession,
    BindSession,
    Break,
    Cancel,
    Claim,
    ClaimAny,
    ClaimPermits,
    ClaimWithKey,
    ClearMarks,
    CloseSession,
    Complete,
    CompleteLate,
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
    ListBreakable,
    ListClaims,
    ListMarks,
    ListOverlapping,
    ListRecords,
    ListTombstones,
    NamespaceConfig,
    OpenSession,
    PathIsFree,
    Pin,
    Ping,
    PurgeRegisters,
    PutRegister,
    ReadClaims,
    ReadEvents,
    ReadRegisters,
    ReadResult,
    RegisterHasVersion,
    Release,
    Renew,
    RenewMany,
    ReportDeaths,
    ResizeSemaphore,
    TokenHeld,
    Transact,
    Unblock,
    Unpin,
    UpdateSemaphore,
    Validate,
    Withdraw,
)
from lessor.core.wire.inspection import ListBlockers, ReadActivity, ReadTimeline, Scope, Search
from lessor.core.wire.resources import Mode, Resource

KEY = b"k" * limits.SESSION_KEY_BYTES
OPEN = OpenSession(KEY, 10_000, "a client")
CLAIM = Claim("default", (Resource(("nightly",)),), "host", b"", ttl_ms=30_000, wait_ms=0, detached=False)
DETACHED = replace(CLAIM, detached=True)
RENEW = Renew(1, 30_000)
DESCRIBE = Describe("default", ("nightly",))
LISTING = ListClaims("default", 0, 100)
LOCATION = ("default", ("nightly", "report"))
CONFIG = NamespaceConfig(default_ttl_ms=1000, lock_delay_ms=KEEP)
ALL_OPERATIONS = [
    *(OPEN, CloseSession(), EndSession(1), Ping((1,)), CLAIM, DETACHED, Cancel(1), RENEW, Release(1)),
    *(DESCRIBE, LISTING, RenewMany((1, 2), 30_000, 1, 0), Withdraw((1, 2))),
    *(AttachSession(1, KEY, 1, 10_000, "again"), Amend(1, 2), Break(1, "it hangs"), Adopt(1), Validate(1)),
    *(CreateSemaphore(*LOCATION, 3, b""), UpdateSemaphore(*LOCATION, b"x"), DeleteSemaphore(*LOCATION, force=True)),
    *(ResizeSemaphore(*LOCATION, 5), PurgeRegisters(*LOCATION, below=True)),
    *(
        Pin(*LOCATION, "machine-1"),
        Unpin(*LOCATION, "machine-1"),
        PutRegister(*LOCATION, 1, 0, b"x"),
        GetRegister(*LOCATION),
    ),
    *(EraseRegister(*LOCATION, 1, ANY_VERSION), CreateNamespace("n", CONFIG), AlterNamespace("n", CONFIG)),
    *(DropNamespace("n", force=False), DescribeNamespace("n"), ListRecords("sessions", "", 0, 10)),
    ClaimAny("default", (Resource(("a",)), Resource(("b",))), "host", b"", 1000, 5000, False, count=2),
    Acknowledge((1, 2)),
    ClaimWithKey(bytes(32), bytes(32), Claim("default", (Resource(("a",)),), "host", b"", 1000, 5000, True)),
    ClaimPermits(
        "default", (Resource(("a",), Mode.COUNT, 1, 2), Resource(("b",), Mode.COUNT, 3, 9)), "host", 0, (500, 900)
    ),
    AdjustPermit("default", ("a",), 1, 2),
    *(Unblock(1, "its host is off"), ListTombstones(*LOCATION, 7)),
    *(ListOverlapping(*LOCATION, 7, 10), ReadClaims(*LOCATION, (1, 3)), ListBreakable((1, 3))),
    *(BindSession(7), ReportDeaths((bytes(16),))),
    *(Complete(1, 1, 0, "", bytes(32), b"j1"), CompleteLate(*LOCATION, "host", 1000, bytes(32), b"j1")),
    ReadResult(*LOCATION, bytes(32), 100),
    *(ClearMarks(*LOCATION, True, "a replay"), ListMarks(*LOCATION, True, 7, 10)),
    ReadEvents(*LOCATION, below=True, after=7, limit=100),
    ReadRegisters(*LOCATION, with_data=True, after=7, numbers=(3,)),
    *(
        Search("claims", "name"),
        ListBlockers(1),
        ReadTimeline(Scope(*LOCATION, 9), 5),
        ReadActivity(Scope(*LOCATION, 9), 5),
    ),
    *(Allow("ann", b"k" * 32, (Grant(Right.HOLD, *LOCATION),)), Revoke("ann", b"", ()), ListKeys(0, 10)),
    Transact(
        (HeldBy(*LOCATION, "host"), TokenHeld(1), PathIsFree(*LOCATION), RegisterHasVersion(*LOCATION, 0)),
        (Release(1),),
    ),
    Claim("default", (Resource(("a",), Mode.READ), Resource(("b",), Mode.COUNT, 2, 5)), "h", b"", 0, 0, False, 500, 1),
]
