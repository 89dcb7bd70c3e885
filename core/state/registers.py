"""Fenced registers: a small value for each path, which only the holder of a covering grant can write (P5).

The version of a register is the revision of its last write, as in etcd's mod_revision. So no later register of the same
name ever has the same version again, although an erased register leaves nothing behind (P10).
"""

from .. import limits
from ..wire.commands import ANY_VERSION, EraseRegister, PurgeRegisters, PutRegister
from ..wire.resources import Mode
from ..wire.results import NOT_COVERED, TOO_MANY, Done, NotHeld, Purged, Register, Result, VersionDiffers
from .claims import Claims
from .context import Context, Key, failed
from .namespaces import Namespaces
from .records import RegisterRecord
from .table import Table


class Registers:
    """All registers: data of holders, for themselves and for later holders."""

    def __init__(self, context: Context, claims: Claims, namespaces: Namespaces) -> None:
        """Start empty."""
        self.table: Table[RegisterRecord] = Table(context.size)
        self._context = context
        self._claims = claims
        self._namespaces = namespaces

    def get(self, namespace: str, path: tuple[str, ...]) -> Register:
        """Return the contents of a register."""
        record = self.table.of((namespace, path))
        return Register(record.version, record.token, record.data) if record is not None else Register(0, 0, b"")

    def version(self, namespace: str, path: tuple[str, ...]) -> int:
        """Return the version of a register, 0 if there is none."""
        record = self.table.of((namespace, path))
        return record.version if record is not None else 0

    def refusal(self, operation: PutRegister | EraseRegister, added: int = 0) -> Result | None:
        """Return why this write is impossible now, or after this many registers were added."""
        namespace, path = operation.namespace, operation.path
        claim = self._claims.granted(operation.token)
        if claim is None:
            return NotHeld()
        if claim.namespace != namespace or not any(
            resource.mode == Mode.WRITE and path[: len(resource.path)] == resource.path for resource in claim.resources
        ):
            return failed(NOT_COVERED, "not_covered", operation.token, name=path)
        version = self.version(namespace, path)
        if operation.version not in (ANY_VERSION, version):
            return VersionDiffers(version)
        if not version and isinstance(operation, PutRegister) and len(self.table) + added >= limits.REGISTERS_MAX:
            return failed(TOO_MANY, "registers", limits.REGISTERS_MAX)
        return None

    def put(self, operation: PutRegister) -> Result:
        """Write a register. Its new version is larger than any that a register of this path had."""
        refusal = self.refusal(operation)
        if refusal is not None:
            return refusal
        key: Key = (operation.namespace, operation.path)
        record = self.table.of(key)
        if record is None:
            record = RegisterRecord(self._context.next_item(), *key, 0, 0, b"")
        self._emit("written", operation)
        record.version = self._context.header.revision
        record.token, record.data, record.owner = operation.token, operation.data, self._context.data_owner
        self.table.put(key, record)
        return Register(record.version, record.token, b"")

    def erase(self, operation: EraseRegister) -> Result:
        """Remove a register."""
        refusal = self.refusal(operation)
        if refusal is not None:
            return refusal
        key: Key = (operation.namespace, operation.path)
        if self.table.of(key) is None:
            return Done(changed=False)
        self.table.drop(key)
        self._emit("erased", operation)
        return Done(changed=True)

    def purge(self, operation: PurgeRegisters) -> Result:
        """Erase a register without a lease, or the next ones under a path."""
        namespace, path = operation.namespace, operation.path
        if operation.below:
            paths, upto = self._find_below(namespace, path, operation.after)
        else:
            version = self.version(namespace, path)
            if operation.version not in (ANY_VERSION, version):
                return VersionDiffers(version)
            paths, upto = [path] if version else [], 0
        for each in paths:
            self.table.drop((namespace, each))
            self._context.emit("erased", namespace=namespace, path=each)
        if paths:
            self._context.emit("registers_purged", namespace=namespace, path=path)
        return Purged(len(paths), upto)

    def _find_below(self, namespace: str, path: tuple[str, ...], after: int) -> tuple[list[tuple[str, ...]], int]:
        """Return the next paths with a register on or under a path, and the number to continue after (0: the end)."""
        found: list[tuple[str, ...]] = []
        # Only existing records count as examined: which deleted numbers a table remembers differs between nodes (P1).
        records = filter(None, map(self.table.record, self.table.numbers_after(after)))
        for examined, record in enumerate(records):
            if examined >= limits.PURGE_SEARCH_MAX or len(found) >= limits.PURGE_REGISTERS_MAX:
                return found, record.number - 1
            if record.namespace == namespace and record.path[: len(path)] == path:
                found.append(record.path)
        return found, 0

    def _emit(self, kind: str, operation: PutRegister | EraseRegister) -> None:
        claim = self._claims.granted(operation.token)
        holder = claim.holder if claim is not None else ""
        self._context.emit(
            kind, namespace=operation.namespace, path=operation.path, token=operation.token, holder=holder
        )
