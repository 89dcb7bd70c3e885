"""Refuses operations for which there is no space: in the state as a whole, or in the byte quota of a key (P10).

Everything that adds nothing must continue: ending something makes space, and keeping something alive was promised. An
operation is judged here as a whole before it runs, so that no transaction can stop halfway.
"""

from typing import Final

from .. import limits
from ..wire import versions
from ..wire.access import Allow
from ..wire.commands import (
    Amend,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    Pin,
    PutRegister,
    Transact,
    UpdateSemaphore,
)
from ..wire.results import TOO_MANY, Failed
from .access import Access
from .claims import Claims
from .context import Context, failed
from .pins import Pins
from .records import ClaimRecord, PinRecord, RegisterRecord, SemaphoreRecord
from .registers import Registers
from .semaphores import Semaphores
from .size import record_bytes

_ADDING_BEFORE_VERSION_4: Final = (
    Claim,
    CreateSemaphore,
    UpdateSemaphore,
    Pin,
    CreateNamespace,
    PutRegister,
    Transact,
    Allow,
)


class Space:
    """Works out how many bytes an operation would add."""

    def __init__(
        self, context: Context, claims: Claims, pins: Pins, registers: Registers, semaphores: Semaphores, access: Access
    ) -> None:
        """Read from these parts of the state."""
        self._context = context
        self._claims = claims
        self._pins = pins
        self._registers = registers
        self._semaphores = semaphores
        self._access = access

    def refusal_when_full(self, operation: object) -> Failed | None:
        """Return a refusal if the operation would add to the state, which is full.

        A session can still be opened: a client without one could not even clean up.
        """
        if self._context.header.version < versions.SPACE_IS_RECOVERABLE:
            adds = isinstance(operation, _ADDING_BEFORE_VERSION_4) or (isinstance(operation, Amend) and operation.data)
            return failed(TOO_MANY, "state_bytes", limits.STATE_BYTES_MAX) if adds else None
        if isinstance(operation, Allow):  # a quota can be set, or the client that filled the state would do it again
            adds = bool(operation.key or operation.grants) or operation.name not in self._access.rules
        else:
            adds = isinstance(operation, CreateNamespace) or self._growth(operation) > 0
        return failed(TOO_MANY, "state_full", limits.STATE_BYTES_MAX) if adds else None

    def refusal_over_quota(self, operation: object) -> Failed | None:
        """Return a refusal if the operation would exceed a byte quota."""
        context = self._context
        owner = context.owner
        if isinstance(operation, Amend) and (claim := self._claims.all.get(operation.claim)) is not None:
            owner = claim.owner or owner  # a claim counts for the key that made it, whoever changes it
        if not context.bytes_max(owner):
            return None
        added = self._growth(operation)
        reserve = isinstance(operation, Claim) and not operation.data  # erasing a register takes a lease
        return context.over_bytes(owner, added, reserve=reserve) if added > 0 else None

    def _growth(self, operation: object) -> int:
        """Return at most how many bytes an operation adds to what its key has stored."""
        owner = self._context.owner
        match operation:
            case Claim(namespace, resources, holder, data):
                return record_bytes(
                    ClaimRecord(0, namespace, resources, holder, data, 0, False, 0, 0, 0, 0, owner=owner)
                )
            case Amend(number, new_data=True, data=data) if number in self._claims.all:
                return len(data) - len(self._claims.all[number].data)
            case PutRegister(namespace, path, _, _, data):
                register = RegisterRecord(0, namespace, path, 0, 0, data, owner)
                return _replacing(self._registers.table.of((namespace, path)), register)
            case CreateSemaphore(namespace, path, _, data) | UpdateSemaphore(namespace, path, data):
                semaphore = SemaphoreRecord(0, namespace, path, 0, data, owner)
                return _replacing(self._semaphores.table.of((namespace, path)), semaphore)
            case Pin(namespace, path, entity) if entity not in (entities := self._pins.of(namespace, path)):
                pin = PinRecord(0, namespace, path, (*entities, entity), owner)
                return _replacing(self._pins.table.of((namespace, path)), pin)
            case Transact(_, steps):
                return sum(max(0, self._growth(step)) for step in steps)
            case _:
                return 0


_Stored = RegisterRecord | SemaphoreRecord | PinRecord


def _replacing(old: _Stored | None, new: _Stored) -> int:
    """A record counts as a whole for the key that wrote it last."""
    return record_bytes(new) - (record_bytes(old) if old is not None and old.owner == new.owner else 0)
