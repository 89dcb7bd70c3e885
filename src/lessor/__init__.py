"""lessor: a distributed lock and lease service that can be trusted with the answer.

>>> import lessor
>>> with lessor.embedded() as node, lessor.connect(node.endpoints) as client:
...     with client.lock("nightly-report", ttl=30) as lease:
...         print(lease.token, lease.held)
1 True
"""

import atexit
import sys

TYPE_CHECKING = False  # as type checkers know it, without `typing` itself
if TYPE_CHECKING:
    from pathlib import Path

    from . import aio, recipes
    from .actors.embedded import Embedded as Embedded
    from .client.access import KeyRight, KeyRule
    from .client.durations import Duration
    from .client.errors import (
        AcquireCancelled,
        AcquireTimeout,
        BadRequest,
        CannotGrow,
        ClientClosed,
        DeadlockDetected,
        KeyRefused,
        LeaseLost,
        LessorError,
        LimitDiffers,
        LockMisused,
        NamespaceExists,
        NamespaceInUse,
        NoSuchNamespace,
        NoSuchSemaphore,
        NotAllowed,
        NotCovered,
        NotHeldError,
        OutOfSequence,
        Refused,
        SemaphoreExists,
        SemaphoreInUse,
        ServiceBusy,
        SessionExpired,
        SessionStolen,
        TransactionDeclined,
        Unavailable,
        VersionConflict,
        WrongKey,
    )
    from .client.holders import ClaimDenied
    from .client.operations import Events, Namespace, Pinned, Register, RegisterView, Semaphore, Session, Transaction
    from .client.resources import read, units, write
    from .client.sansio.records import Waiting
    from .client.sansio.watch import Missed
    from .client.shared.recipes import Leader, Member, Skipped
    from .client.states import LeaseState, Loss
    from .client.sync.client import Client, Lease, Lock, connect
    from .client.sync.watch import Watch
    from .client.views import Description, Lapse, LeaseView
    from .core.errors import Corrupt, ForeignDatabase
    from .core.wire.events import DATA_CHANGED, DELETED, OWNERS_CHANGED, Event
    from .core.wire.resources import Mode, Resource
    from .storage.failures import StorageFailed
    from .transport.ports import AddressInUse

__version__ = "0.3.0"

__all__ = [
    "DATA_CHANGED",
    "DELETED",
    "OWNERS_CHANGED",
    "AcquireCancelled",
    "AcquireTimeout",
    "AddressInUse",
    "BadRequest",
    "CannotGrow",
    "ClaimDenied",
    "Client",
    "ClientClosed",
    "Corrupt",
    "DeadlockDetected",
    "Description",
    "Duration",
    "Event",
    "Events",
    "ForeignDatabase",
    "KeyRefused",
    "KeyRight",
    "KeyRule",
    "Lapse",
    "Leader",
    "Lease",
    "LeaseLost",
    "LeaseState",
    "LeaseView",
    "LessorError",
    "LimitDiffers",
    "Lock",
    "LockMisused",
    "Loss",
    "Member",
    "Missed",
    "Mode",
    "Namespace",
    "NamespaceExists",
    "NamespaceInUse",
    "NoSuchNamespace",
    "NoSuchSemaphore",
    "NotAllowed",
    "NotCovered",
    "NotHeldError",
    "OutOfSequence",
    "Pinned",
    "Refused",
    "Register",
    "RegisterView",
    "Resource",
    "Semaphore",
    "SemaphoreExists",
    "SemaphoreInUse",
    "ServiceBusy",
    "Session",
    "SessionExpired",
    "SessionStolen",
    "Skipped",
    "StorageFailed",
    "Transaction",
    "TransactionDeclined",
    "Unavailable",
    "VersionConflict",
    "Waiting",
    "Watch",
    "WrongKey",
    "aio",
    "connect",
    "embedded",
    "read",
    "recipes",
    "units",
    "write",
]

_HOMES = {
    "actors.embedded": "Embedded",
    "client.access": "KeyRight KeyRule",
    "client.operations": "Events Namespace Pinned Register RegisterView Semaphore Session Transaction",
    "client.views": "Description Lapse LeaseView",
    "client.durations": "Duration",
    "client.errors": (
        "AcquireCancelled AcquireTimeout BadRequest CannotGrow ClientClosed DeadlockDetected KeyRefused LeaseLost "
        "LessorError LimitDiffers LockMisused NamespaceExists NamespaceInUse NoSuchNamespace NoSuchSemaphore "
        "NotAllowed NotCovered NotHeldError OutOfSequence Refused SemaphoreExists SemaphoreInUse ServiceBusy "
        "SessionExpired SessionStolen TransactionDeclined Unavailable VersionConflict WrongKey"
    ),
    "client.holders": "ClaimDenied",
    "client.shared.recipes": "Leader Member Skipped",
    "client.sansio.records": "Waiting",
    "client.sansio.watch": "Missed",
    "client.states": "LeaseState Loss",
    "client.resources": "read units write",
    "client.sync.client": "Client Lease Lock connect",
    "client.sync.watch": "Watch",
    "core.errors": "Corrupt ForeignDatabase",
    "core.wire.events": "DATA_CHANGED DELETED OWNERS_CHANGED Event",
    "core.wire.resources": "Mode Resource",
    "storage.failures": "StorageFailed",
    "transport.ports": "AddressInUse",
}

if not TYPE_CHECKING:  # to a type checker, a module with this function would have every name there is

    def __getattr__(name: str) -> object:
        """Load a name when it is first used: the command must heed Ctrl-C long before all of it could be loaded."""
        from importlib import import_module  # noqa: PLC0415 - see above

        if name in ("aio", "recipes"):
            return import_module(f".{name}", __name__)
        for home, names in _HOMES.items():
            if name in names.split():
                globals()[name] = found = getattr(import_module(f".{home}", __name__), name)
                return found
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        """Return the names that are here, loaded or not."""
        return sorted({*globals(), *__all__})


def _end_clients() -> None:
    """Have the clients that are open when the interpreter ends give back what they hold."""
    process_exit = sys.modules.get("lessor.client.shared.process_exit")
    if process_exit is not None:
        process_exit.end_all()


# As early as can be, so that it runs late: exit handlers that the program registers from now on may need its leases.
atexit.register(_end_clients)


def embedded(data: "str | Path | None" = None, port: int | None = None, *, secure: bool = False) -> "Embedded":
    """Start a one-node service in this process; needs the extra `lessor[server]`.

    Args:
        data: the directory that keeps its state over restarts; None for a temporary one.
        port: its base port on the loopback interface; None for a free one.
        secure: encrypt all connections. Clients need its key: `lessor.connect(node.endpoints, key=node.key)`.
    """
    try:
        from .actors.embedded import Embedded  # noqa: PLC0415 - the base install has no pykka
    except ImportError as error:
        raise ImportError(f'an embedded node needs the server: pip install "lessor[server]" ({error})') from error
    return Embedded(data, port, secure=secure)
