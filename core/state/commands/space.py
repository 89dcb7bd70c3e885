"""Refuses operations beyond the state's size limit or a key's byte quota (P10 in docs/reference/guarantees.md).

Operations that do not grow the state must always succeed: releases and deletions free up space, and holders depend on
renewals. Each operation is checked as a whole before it runs, so a transaction never runs out of space halfway through.

A claim is a request for a lease. A register is a small value stored at a path. A pin keeps the leases on a path from
expiring, and its `entity` is its owner.
"""

from dataclasses import dataclass

from ... import limits
from ...errors import InvariantBroken
from ...wire import versions
from ...wire.access import Allow
from ...wire.commands import (
    Amend,
    Claim,
    ClaimAny,
    ClaimPermits,
    ClaimRequest,
    ClaimWithKey,
    Complete,
    CompleteLate,
    CreateNamespace,
    CreateSemaphore,
    Pin,
    PutRegister,
    Transact,
    UpdateSemaphore,
)
from ...wire.results import TOO_MANY, Failed
from ...wire.traits import TRAITS
from ..context import Context, failed
from ..quotas.reserves import LEASES, rank_operation
from ..quotas.size import record_bytes
from ..records import ClaimRecord, KeyRecord, PinRecord, PoolRecord, RegisterRecord, SemaphoreRecord
from ..tables.claims import Claims
from ..tables.pins import Pins
from ..tables.pools import choose_stand_ins
from ..tables.registers import Registers
from ..tables.tombstones import Tombstones
from ..waiters.permits import PermitWaiters
from .access import AccessControl
from .keyed_claims import KeyedClaims
from .semaphores import Semaphores


@dataclass(eq=False, repr=False)
class SpaceChecker:
    _context: Context
    _claims: Claims
    _permits: PermitWaiters
    _pins: Pins
    _registers: Registers
    _semaphores: Semaphores
    _access: AccessControl
    _tombstones: Tombstones
    _keyed: KeyedClaims

    def check_when_full(self, operation: object) -> Failed | None:
        """Return a refusal if the operation would grow a state that is already full.

        Sessions can still be opened, because a client needs one to clean up.
        """
        if self._context.header.version < versions.SPACE_RECLAMATION:
            grows = bool(operation.data) if isinstance(operation, Amend) else TRAITS[type(operation)].grows
            return failed(TOO_MANY, "state_bytes", limits.STATE_BYTES_MAX) if grows else None
        if isinstance(operation, Allow):  # accept quota changes, so an operator can rein in the offending client
            grows = bool(operation.key or operation.grants) or operation.name not in self._access.rules
        else:
            grows = isinstance(operation, CreateNamespace) or self._estimate_growth(operation) > 0
        return self._context.check_state_size(rank_operation(operation)) if grows else None

    def check_quota(self, operation: object) -> Failed | None:
        """Return a refusal if the operation would exceed a byte quota."""
        context = self._context
        owner = context.owner
        if isinstance(operation, Amend) and (claim := self._claims.by_number.get(operation.claim)) is not None:
            owner = claim.owner or owner  # a claim is charged to its creator's key, no matter who amends it
        if not context.bytes_max(owner):
            return None
        growth = self._estimate_growth(operation)
        if growth <= 0:
            return None
        rank = rank_operation(operation)
        self._tombstones.make_room(owner, growth, rank)
        # Claims without data may use a reserve beyond the quota: a client at its quota needs a lease in order to erase
        # its registers.
        reserve = isinstance(operation, ClaimRequest) and not operation.data and rank == LEASES
        return context.check_byte_quota(owner, growth, reserve=reserve, rank=rank)

    def _estimate_growth(self, operation: object) -> int:
        """Return an upper bound on the bytes that an operation adds to its key's usage."""
        owner = self._context.owner
        match operation:
            case Claim(namespace, resources, once=True) if self._claims.marks.find_blocker(namespace, resources):
                return 0  # a duplicate is recognized even at a full quota
            case Claim() | ClaimPermits() if operation.mark_ms and self._permits.is_throttled(operation):
                return 0
            case Claim(namespace, resources, holder, data) | ClaimPermits(namespace, resources, holder, data=data):
                # Under a byte quota, every lock passes here, and keywords would be slower.
                records = [(resource,) for resource in resources] if operation.mark_ms else [resources]
                return sum(
                    [
                        record_bytes(ClaimRecord(0, namespace, paths, holder, data, 0, False, 0, 0, 0, 0, owner=owner))
                        for paths in records
                    ]
                )
            case ClaimAny(namespace, names, holder, data):
                largest = choose_stand_ins(names, operation.count)
                size = record_bytes(ClaimRecord(0, namespace, largest, holder, data, 0, False, 0, 0, 0, 0, owner=owner))
                adds_pool = operation.wait_ms and self._claims.pools.find(namespace, names) is None
                return size + (record_bytes(PoolRecord(0, namespace, names, owner)) if adds_pool else 0)
            case ClaimWithKey(key, fingerprint, claim):
                size = record_bytes(KeyRecord(0, claim.namespace, key, fingerprint, 0, (), 0, 0, owner))
                return size + self._estimate_growth(claim) if self._keyed.may_add(operation) else 0
            case Amend(number, replace_data=True, data=data) if number in self._claims.by_number:
                return len(data) - len(self._claims.by_number[number].data)
            case PutRegister(namespace, path, _, _, data):
                register = RegisterRecord(
                    number=0, namespace=namespace, path=path, version=0, token=0, data=data, owner=owner
                )
                return _net_growth(self._registers.table.lookup((namespace, path)), register)
            case CreateSemaphore(namespace, path, _, data) | UpdateSemaphore(namespace, path, data):
                semaphore = SemaphoreRecord(number=0, namespace=namespace, path=path, limit=0, data=data, owner=owner)
                return _net_growth(self._semaphores.table.lookup((namespace, path)), semaphore)
            case Pin(namespace, path, entity) if entity not in (entities := self._pins.get_entities(namespace, path)):
                pin = PinRecord(0, namespace, path, (*entities, entity), owner)
                return _net_growth(self._pins.table.lookup((namespace, path)), pin)
            case Complete() | CompleteLate():  # `mark_results` drops a result that does not fit, and keeps the mark
                return self._estimate_growth(operation.to_plain())
            case Transact(_, steps):
                return sum(max(0, self._estimate_growth(step)) for step in steps)
            case Amend() | Pin() | CreateNamespace() | Allow():  # adds nothing, or nothing that is charged to a key
                return 0
            case _:
                if TRAITS[type(operation)].grows:
                    raise InvariantBroken(f"{type(operation).__name__} grows the state, but has no size estimate")
                return 0


_DataRecord = RegisterRecord | SemaphoreRecord | PinRecord


def _net_growth(old: _DataRecord | None, new: _DataRecord) -> int:
    """Return the growth in the writer's usage. The old record is credited only if it had the same owner."""
    return record_bytes(new) - (record_bytes(old) if old is not None and old.owner == new.owner else 0)
