"""Namespaces. Those that were created have their own config; all others exist while they are used (as nodes in YDB)."""

from .. import limits
from ..wire.commands import KEEP, AlterNamespace, CreateNamespace, NamespaceConfig
from ..wire.results import BAD_CONFIG, NAMESPACE_EXISTS, NO_SUCH_NAMESPACE, TOO_MANY, Done, Result
from .context import Context, failed
from .records import NamespaceRecord
from .table import Table

_PLAIN = NamespaceConfig()


class Namespaces:
    """The created namespaces, and how many claims each namespace has."""

    def __init__(self, context: Context) -> None:
        """Start empty."""
        self.table: Table[NamespaceRecord] = Table(context.size)
        self.claims: dict[str, int] = {}
        self._context = context

    def created(self, name: str) -> bool:
        """Return whether a namespace was created, not only used."""
        return self.table.of(name) is not None

    def config(self, name: str) -> NamespaceConfig:
        """Return the config of a namespace."""
        record = self.table.by_key.get(name)
        return record.config if record is not None else _PLAIN

    def count_claim(self, name: str, change: int) -> None:
        """Count a claim that was added or has ended."""
        left = self.claims.get(name, 0) + change
        if left:
            self.claims[name] = left
        else:
            self.claims.pop(name, None)

    def create(self, operation: CreateNamespace) -> Result:
        """Create a namespace."""
        if self.created(operation.name):
            return failed(NAMESPACE_EXISTS, "namespace_exists", name=(operation.name,))
        if len(self.table) >= limits.NAMESPACES_MAX:
            return failed(TOO_MANY, "namespaces", limits.NAMESPACES_MAX)
        record = NamespaceRecord(self._context.next_item(), operation.name, _changed(_PLAIN, operation.config))
        self.table.put(operation.name, record)
        self._context.emit("namespace_created", namespace=operation.name)
        return Done(changed=True)

    def alter(self, operation: AlterNamespace) -> Result:
        """Change the config of a namespace. Existing leases keep what they were promised."""
        record = self.table.of(operation.name)
        if record is None:
            return failed(NO_SUCH_NAMESPACE, "namespace_not_created", name=(operation.name,))
        config = _changed(record.config, operation.config)
        if 0 < config.ttl_max_ms < config.default_ttl_ms:
            return failed(BAD_CONFIG, "default_ttl")
        if config == record.config:
            return Done(changed=False)
        record.config = config
        self.table.put(operation.name, record)
        self._context.emit("namespace_altered", namespace=operation.name)
        return Done(changed=True)

    def drop(self, name: str) -> None:
        """Remove a namespace, which is empty."""
        if self.created(name):
            self.table.drop(name)
        self._context.emit("namespace_dropped", namespace=name)


def _changed(config: NamespaceConfig, change: NamespaceConfig) -> NamespaceConfig:
    def new(before: int, after: int) -> int:
        return before if after == KEEP else after

    return NamespaceConfig(
        default_ttl_ms=new(config.default_ttl_ms, change.default_ttl_ms),
        ttl_max_ms=new(config.ttl_max_ms, change.ttl_max_ms),
        session_grace_ms=new(config.session_grace_ms, change.session_grace_ms),
        lock_delay_ms=new(config.lock_delay_ms, change.lock_delay_ms),
        claims_max=new(config.claims_max, change.claims_max),
    )
