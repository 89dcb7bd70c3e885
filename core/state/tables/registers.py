"""Fenced registers: a small value per path, writable only by the holder of a grant that covers the path (P5).

A register's version is the revision of its last write, like etcd's mod_revision. Versions therefore never repeat when a
register is erased and recreated, even though erasing it leaves nothing behind (P10).

Labels such as P5 refer to docs/reference/guarantees.md.
"""

from ... import limits
from ...wire.commands import ANY_VERSION, EraseRegister, PurgeRegisters, PutRegister
from ...wire.events import EventKind
from ...wire.resources import Mode
from ...wire.results import NOT_COVERED, TOO_MANY, Done, Purged, Register, Result, VersionMismatch
from ..context import Context, Key, failed
from ..records import ClaimRecord, RegisterRecord
from .claims import Claims
from .key_registers import KeyRegisters
from .table import Table


class Registers:
    """All registers. A register outlives the lease that wrote it, so holders can pass data to their successors."""

    def __init__(self, context: Context, claims: Claims) -> None:
        self.table: Table[RegisterRecord] = Table(context.size)
        self.keys = KeyRegisters(context, self.table, claims)
        self._context = context
        self._claims = claims

    def get(self, namespace: str, path: tuple[str, ...]) -> Register:
        """Return a register's contents. A missing register is empty and has version 0."""
        record = self.table.lookup((namespace, path))
        if record is None:
            return Register(version=0, token=0, data=b"")
        return Register(record.version, record.token, record.data)

    def version(self, namespace: str, path: tuple[str, ...]) -> int:
        """Return a register's version, or 0 if it does not exist."""
        record = self.table.lookup((namespace, path))
        return record.version if record is not None else 0

    def check_write(self, operation: PutRegister | EraseRegister, pending: int = 0) -> Result | None:
        """Return a refusal if the write is not allowed. `pending` counts earlier puts in the same transaction.

        The token is checked in the same log entry that performs the write, so the lease cannot end in between (P5).
        """
        namespace, path = operation.namespace, operation.path
        claim = self._claims.find_for_holder(operation)
        if not isinstance(claim, ClaimRecord):
            return claim
        if claim.namespace != namespace or not any(
            resource.mode == Mode.WRITE and path[: len(resource.path)] == resource.path for resource in claim.resources
        ):
            return failed(NOT_COVERED, "not_covered", operation.token, name=path)
        version = self.version(namespace, path)
        if operation.version not in (ANY_VERSION, version):
            return VersionMismatch(version)
        if isinstance(operation, PutRegister) and self.keys.is_superseded(namespace, path):
            return VersionMismatch(version)
        if not version and isinstance(operation, PutRegister) and len(self.table) + pending >= limits.REGISTERS_MAX:
            return failed(TOO_MANY, "registers", limits.REGISTERS_MAX)
        return None

    def put(self, operation: PutRegister) -> Result:
        """Write a register. Its new version is higher than any previous version at this path."""
        refusal = self.check_write(operation)
        if refusal is not None:
            return refusal
        key: Key = (operation.namespace, operation.path)
        record = self.table.lookup(key) or RegisterRecord(
            self._context.next_record_number(), *key, version=0, token=0, data=b""
        )
        self._emit("written", operation)
        record.version = self._context.header.revision
        record.token, record.data, record.owner = operation.token, operation.data, self._context.data_owner
        self.table.put(key, record)
        self.keys.on_written(record)
        return Register(record.version, record.token, b"")

    def erase(self, operation: EraseRegister) -> Result:
        refusal = self.check_write(operation)
        if refusal is not None:
            return refusal
        key: Key = (operation.namespace, operation.path)
        if self.table.lookup(key) is None:
            return Done(changed=False)
        self.table.drop(key)
        self._emit("erased", operation)
        return Done(changed=True)

    def purge(self, operation: PurgeRegisters) -> Result:
        """Erase a register, or the next batch of registers below a path, without requiring a lease."""
        namespace, path = operation.namespace, operation.path
        if operation.below:
            paths, cursor = self._find_below(namespace, path, operation.after)
        else:
            version = self.version(namespace, path)
            if operation.version not in (ANY_VERSION, version):
                return VersionMismatch(version)
            paths, cursor = [path] if version else [], 0
        for register_path in paths:
            self.table.drop((namespace, register_path))
            self._context.emit("erased", namespace=namespace, path=register_path)
        if paths:
            self._context.emit("registers_purged", namespace=namespace, path=path)
        return Purged(len(paths), cursor)

    def _find_below(self, namespace: str, path: tuple[str, ...], after: int) -> tuple[list[tuple[str, ...]], int]:
        """Return the next batch of register paths at or below `path`, and the cursor to resume from (0 when done)."""
        matches: list[tuple[str, ...]] = []
        # Count only live records toward the scan limit: the deleted numbers left in the index vary by node (P1).
        records = filter(None, map(self.table.record, self.table.numbers_after(after)))
        for scanned, record in enumerate(records):
            if scanned >= limits.PURGE_SEARCH_MAX or len(matches) >= limits.PURGE_REGISTERS_MAX:
                return matches, record.number - 1
            if record.namespace == namespace and record.path[: len(path)] == path:
                matches.append(record.path)
        return matches, 0

    def _emit(self, kind: EventKind, operation: PutRegister | EraseRegister) -> None:
        claim = self._claims.find_grant(operation.token)
        holder = claim.holder if claim is not None else ""
        self._context.emit(
            kind, namespace=operation.namespace, path=operation.path, token=operation.token, holder=holder
        )
